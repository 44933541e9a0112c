// Members, alarms, and what this member did in the last minutes.

import { get } from "./api.js";
import { count, size } from "./bytes.js";
import { el, notice, table } from "./dom.js";
import { poll } from "./live.js";
import { plot } from "./plot.js";
import { update } from "./update.js";

/**
 * @typedef {{id: string, name: string, is_learner: boolean, client_urls: string[], error: ?string,
 *   state: ?({leader: string, problems: string[]} & Record<string, number | string>)}} Member
 * @typedef {{cluster: string, member: string, etcd: string, auth_revision: number, members: Member[],
 *   alarms: {member: string, kind: string}[]}} Overview `member` is the id of the one that answers.
 */

const KEPT = 900;
const perSecond = (value) => `${value >= 100 ? count(Math.round(value)) : Number(value.toFixed(1))}`;
const milliseconds = (value) => (value >= 1000 ? `${Number((value / 1000).toFixed(1))} s` : `${Number(value.toFixed(value < 10 ? 1 : 0))} ms`);

const PLOTS = [
  ["Requests per second", [["reads", "Reads"], ["writes", "Writes"]], perSecond],
  ["Read latency", [["read_p50", "p50"], ["read_p99", "p99"]], milliseconds],
  ["Write latency", [["write_p50", "p50"], ["write_p99", "p99"]], milliseconds],
  ["Disk, p99", [["sync_p99", "Log sync"], ["commit_p99", "Store write"]], milliseconds],
  ["Watch events and failed requests per second", [["events", "Events"], ["failed", "Failed"]], perSecond],
  ["Size of the store", [["size_bytes", "On disk"]], size, { base: 1024 }],
];

/** @param {import("./app.js").View} view */
export function cluster({ signal, overview }) {
  const head = el("div");
  const members = el("section", { class: "card" });
  const plots = el("div", { class: "plots" });
  const draw = () => {
    update(head, heading(overview()));
    update(members, memberTable(overview()));
  };
  addEventListener("overview", draw, { signal });
  draw();
  let points = [];
  poll(signal, plots, 1000, async () => {
    const fresh = await get("series", { since: points.at(-1)?.at ?? 0 }, signal);
    points = [...points, ...fresh].slice(-KEPT);
    update(plots, PLOTS.map(([title, lines, write, options]) => plot(title, lines, write, points, options)));
  });
  return [el("h1", {}, "Cluster"), head, members, plots];
}

/**
 * A learner has no vote, so one that was only just added is no loss. A member gets its name when it first starts.
 * @param {Member} member
 */
const isAwaited = ({ state, name, is_learner: isLearner }) => !state && !name && isLearner;

/**
 * The class and the text of the line in the page's head.
 * @param {Overview} overview
 */
export function health({ members, member: asked, alarms }) {
  const started = members.filter((member) => !isAwaited(member));
  const down = started.filter((member) => !member.state);
  const troubled = started.filter((member) => member.state?.problems.length > 0);
  const own = troubled.find((member) => member.id === asked);
  if (!members.some((member) => member.state?.leader)) return ["bad", "No leader"];
  if (alarms.length > 0) return ["bad", `Alarm ${alarms[0].kind}`];
  if (own) return ["bad", `This member: ${own.state.problems[0]}`];
  if (down.length > 0) return ["warn", `${down.length} of ${started.length} members down`];
  if (troubled.length > 0) return ["warn", `${troubled[0].name || troubled[0].id}: ${troubled[0].state.problems[0]}`];
  return ["good", "Healthy"];
}

function heading(overview) {
  const own = overview.members.find((member) => member.id === overview.member);
  const state = own?.state;
  const leader = overview.members.find((member) => member.id === state?.leader);
  const facts = [
    ["Cluster", overview.cluster],
    ["Asked", own?.name || overview.member],
    ["Leader", leader ? leader.name || leader.id : "none"],
    ["Term", state ? count(state.term) : "–"],
    ["Revision", state ? count(state.revision) : "–"],
    ["Compacted", state && state.compacted > 0 ? count(state.compacted) : "never"],
    ["Keys", state ? count(state.keys) : "–"],
    ["Version", `Pintle ${state?.pintle ?? "?"}, as etcd ${overview.etcd}`],
  ];
  const name = (id) => overview.members.find((member) => member.id === id)?.name || id;
  const alarms = overview.alarms.map((alarm) => notice("bad", `Alarm ${alarm.kind} of ${name(alarm.member)}. `,
    alarm.kind === "NOSPACE" ? "Writes are refused until there is room and the alarm is disarmed." : "The members' data differ."));
  return [...alarms, el("dl", { class: "facts" }, facts.map(([term, value]) => el("div", {}, el("dt", {}, term), el("dd", {}, value))))];
}

function memberTable({ members, member: asked }) {
  const newest = Math.max(0, ...members.map((member) => member.state?.committed_index ?? 0));
  const leader = members.find((member) => member.id === asked)?.state?.leader || members.find((member) => member.state?.leader)?.state.leader;
  const role = (member) => (member.id === leader ? "Leader" : member.is_learner ? "Learner" : "Follower");
  const named = (member) => [member.name || "not started", el("span", { class: "sub mono id" }, member.id)];
  const rows = [...members].sort((a, b) => (a.name || a.id).localeCompare(b.name || b.id)).map((member) => {
    const { state } = member;
    if (!state) {
      const pill = isAwaited(member) ? el("span", { class: "pill plain" }, "Not started") : el("span", { class: "pill bad" }, "Down");
      return [named(member), member.is_learner ? "Learner" : "–", [pill, el("span", { class: "sub" }, member.error)],
        "–", "–", "–", "–", "–", urls(member)];
    }
    const behind = newest - state.applied_index;
    return [
      named(member),
      role(member),
      state.problems.length > 0
        ? [el("span", { class: "pill bad" }, "Problem"), el("span", { class: "sub" }, state.problems.join(", "))]
        : el("span", { class: "pill good" }, "Healthy"),
      count(state.revision),
      count(state.committed_index),
      count(state.applied_index),
      behind > 0 ? count(behind) : "0",
      [size(state.size_bytes), quota(state)],
      urls(member),
    ];
  });
  return table("Members", [["Name"], ["Role"], ["Health"], ["Revision", "number"], ["Committed", "number"], ["Applied", "number"],
    ["Behind", "number"], ["Size", "number"], ["Client URLs"]], rows);
}

function quota({ size_in_use_bytes: used, quota_bytes: bytes }) {
  if (!(bytes > 0)) return null;
  return el("span", { class: "sub" }, `${Math.round((used / bytes) * 100)} % of ${size(bytes)}`);
}

const urls = (member) => el("span", { class: "mono" }, member.client_urls.join(" ") || "–");
