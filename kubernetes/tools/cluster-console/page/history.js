// An object's versions, each as a diff against the one before.

import { get } from "./api.js";
import { many } from "./bytes.js";
import { changedLines } from "./diff.js";
import { el, notice } from "./dom.js";
import { checkbox, visible } from "./format.js";
import { failure } from "./live.js";
import { remember } from "./place.js";
import { update } from "./update.js";

/**
 * @typedef {{revision: number, time: ?string, manager: ?string, changed: ?string[], isStatusOnly: boolean, before: ?string,
 *   yaml: string}} Version
 * @typedef {{versions: Version[], omitted: number, end: string, isDeleted: boolean, archiveError: ?string}} History
 * @typedef {{id: string, what: string, origin: string, title: string, content: () => Element}} Item A line of the list.
 */

const FIELDS_SHOWN = 2;
/** An open history grows to so many changes of the status, and as many others. */
const VERSIONS_MAX = 200;

/**
 * @param {Version} version
 * @param {boolean} isComplete whether the history goes back to the object's creation
 * @returns {Item}
 */
function item({ revision, time, manager, changed, before, yaml }, isComplete) {
  const when = time ? new Date(time).toLocaleString() : `version ${revision}`;
  const origin = manager ? `${when} by ${visible(manager)}` : `${when}, writer not recorded`;
  const shared = { id: String(revision), title: `Resource version ${revision}`, origin };
  if (changed === null) {
    const content = () => el("pre", {}, visible(yaml));
    if (isComplete) return { ...shared, what: "created", content };
    // Without the version before, the managed fields cannot tell whether they are of this write or of an earlier one.
    return { ...shared, what: "oldest known version", origin: manager ? `last recorded writer: ${visible(manager)}` : origin, content };
  }
  const more = changed.length > FIELDS_SHOWN ? [`${changed.length - FIELDS_SHOWN} more`] : [];
  const lines = (text) => visible(text).trimEnd().split("\n");
  const what = visible([...changed.slice(0, FIELDS_SHOWN), ...more].join(", ")) || "no field";
  return { ...shared, what, content: () => changedLines(lines(before), lines(yaml)) };
}

/** @type {(last: Version) => Item} */
const deletion = ({ revision, yaml }) => ({
  id: "deleted",
  what: "deleted",
  origin: `after version ${revision}`,
  title: "The last version",
  content: () => el("pre", {}, visible(yaml)),
});

/**
 * @param {History} newer ends at the newest version of `older`
 * @param {History} older
 * @returns {History}
 */
function joined(newer, older) {
  const all = [...newer.versions, ...older.versions];
  const statuses = all.filter((version) => version.isStatusOnly).slice(VERSIONS_MAX);
  const others = all.filter((version) => !version.isStatusOnly).slice(VERSIONS_MAX);
  return {
    ...older,
    versions: all.filter((version) => !statuses.includes(version) && !others.includes(version)),
    omitted: newer.omitted + older.omitted + statuses.length,
    end: others.length > 0 ? "limit" : older.end,
    isDeleted: newer.isDeleted,
  };
}

/**
 * The caller polls the object, and calls `follow` with its resource version, "deleted", or null if it cannot be read.
 * @param {import("./api.js").View} view
 * @param {import("./api.js").Reference & {reveal: boolean}} object
 */
export function versions({ session, parameters, signal }, object) {
  const node = el("div", {}, el("p", { class: "empty" }, "Loading…"));
  const ends = {
    limit: "Older versions are left out. On a server, rudder history shows all.",
    compacted: session.hasArchive
      ? "This is as far back as the backups go."
      : "The store keeps versions for 5 to 10 minutes. On a server, rudder console --backups also shows older ones.",
  };
  /** @type {?History} */
  let history = null;
  /** What `follow` was given when the history was read. */
  let readAt = null;
  let isReading = false;
  let chosen = parameters.get("version");
  let showsStatus = parameters.get("status") === "true";

  /** @param {string} id */
  function choose(id) {
    chosen = id;
    remember({ version: id });
    draw();
  }

  /** @param {boolean} isShown */
  function showStatus(isShown) {
    showsStatus = isShown;
    remember({ status: isShown });
    draw();
  }

  function draw() {
    const { versions, omitted, end, isDeleted, archiveError } = history;
    const problem = archiveError && notice("warn", `The backups cannot be read: ${archiveError}`);
    const note = (text) => text && el("p", { class: "sub" }, text);
    if (versions.length === 0) return update(node, problem, el("p", { class: "empty" }, "No version is known."), note(!archiveError && ends[end]));
    const items = versions.filter((version) => showsStatus || !version.isStatusOnly).map((version) => item(version, end === "created"));
    if (isDeleted) items.unshift(deletion(versions[0]));
    const current = items.find(({ id }) => id === chosen) ?? items[0];
    const statuses = omitted + versions.filter((version) => version.isStatusOnly).length;
    const line = ({ id, what, origin }) => el("li", { "data-key": id },
      el("button", { "aria-pressed": String(id === current.id), onclick: () => choose(id) }, what, el("span", { class: "sub" }, origin)));
    update(node, problem, el("div", { class: "split" },
      el("section", { class: "card" }, el("h2", {}, "Versions"),
        statuses > 0 && el("div", { class: "filters" }, checkbox(`Show ${many(statuses, "change")} of the status`, showsStatus, showStatus)),
        el("ul", { class: "versions" }, items.map(line)),
        note(showsStatus && omitted > 0 && `Left out: ${many(omitted, "older change")} of the status.`),
        note(!archiveError && ends[end])),
      current && el("section", { class: "card" }, el("h2", {}, current.title), current.content())));
  }

  /** @param {?string} state */
  async function follow(state) {
    if (state === null) {
      readAt = null;
      update(node);
    }
    if (state === readAt || isReading) return;
    isReading = true;
    try {
      const fresh = await get("history", { ...object, known: history?.versions[0]?.revision ?? 0 }, signal);
      history = fresh.end === "known" ? joined(fresh, history) : fresh;
      readAt = state;
      draw();
    } catch (error) {
      update(node, failure(error));
    }
    isReading = false;
  }

  return { node, follow };
}
