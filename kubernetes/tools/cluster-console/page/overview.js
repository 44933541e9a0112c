// The view of the whole cluster, and the summary in the page's header.

import { count, many } from "./bytes.js";
import { el, notice } from "./dom.js";
import { prose } from "./explanation.js";
import { kindAndName, pill, visible } from "./format.js";
import { failure } from "./live.js";
import { update } from "./update.js";
import { plots } from "./usage.js";

/**
 * @typedef {import("./api.js").Reference} Reference
 * @typedef {Reference & {reason: string, cause: string, details: string[], nextStep: string, origin: ?Reference,
 *   affected: Reference[], affectedTotal: number}} Problem
 * @typedef {{time: number, healthy: boolean, total: number, warnings: number, checked: string[], notChecked: string[]}} Survey
 * @typedef {{failedChecks: string[], counts: Record<string, {total: number, unhealthy: number}>, problems: Problem[],
 *   survey: ?Survey, namespaces: string[], errors: string[]}} Overview
 */

const TILES = [
  ["nodes", "Nodes", "#/nodes"],
  ["workloads", "Workloads", "#/workloads"],
  ["pods", "Pods", "#/pods"],
  ["services", "Services", "#/objects?kinds=Service"],
  ["claims", "Volume claims", "#/objects?kinds=PersistentVolumeClaim"],
];

/** @param {?(Overview | Error)} overview */
export function summary(overview) {
  if (!overview) return { health: "plain", status: "Checking…" };
  if (overview instanceof Error) return { health: "bad", status: "Health unknown" };
  const { failedChecks, counts, survey, errors } = overview;
  if (failedChecks.length > 0) return { health: "bad", status: "API server not ready" };
  if (survey?.total > 0) return { health: counts.nodes?.unhealthy > 0 ? "bad" : "warn", status: many(survey.total, "problem") };
  if (errors.length > 0 || !counts.pods) return { health: "plain", status: "Health unknown" };
  if (!survey) return { health: "plain", status: "Checking…" };
  // The counts are newer than the survey.
  const unhealthy = Object.values(counts).reduce((sum, group) => sum + group.unhealthy, 0);
  if (unhealthy > 0) return { health: "warn", status: `${count(unhealthy)} unhealthy` };
  if (survey.warnings > 0) return { health: "plain", status: many(survey.warnings, "warning") };
  return survey.healthy ? { health: "good", status: "No findings" } : { health: "plain", status: "Partly checked" };
}

/**
 * @param {Overview} overview
 * @param {string} version
 */
function tiles({ counts, failedChecks, survey }, version) {
  const tile = (title, href, value, health, status) => el(href ? "a" : "div", { class: "card", href },
    el("h2", {}, title), el("b", {}, value), pill({ health, status }));
  return [
    tile("API server and store", null, version.split("+")[0], ...(failedChecks.length > 0 ? ["bad", "Not ready"] : ["good", "Ready"])),
    ...TILES.map(([group, title, href]) => {
      const { total, unhealthy } = counts[group] ?? {};
      if (total === undefined) return tile(title, href, "–", "plain", "Not readable");
      if (total === 0) return tile(title, href, "0", "plain", "None");
      if (unhealthy > 0) return tile(title, href, count(total), "warn", `${count(unhealthy)} unhealthy`);
      return tile(title, href, count(total), ...(survey ? ["good", "No findings"] : ["plain", "Not checked yet"]));
    }),
  ];
}

/** @param {Problem} problem */
function item(problem) {
  const { namespace, reason, cause, details, nextStep, origin, affected, affectedTotal } = problem;
  const more = affectedTotal - affected.length;
  return el("li", { "data-key": `${problem.kind} ${namespace} ${problem.name}` }, pill({ health: "warn", status: reason }), kindAndName(problem), namespace && el("span", { class: "soft" }, ` in ${namespace}`),
    el("p", {}, prose(cause)),
    details.length > 0 && el("pre", {}, visible(details.join("\n"))),
    nextStep && el("p", {}, el("b", {}, "Next step: "), prose(nextStep)),
    origin && el("p", { class: "chain" }, "Found at ", kindAndName(origin)),
    affected.length > 0 && el("p", { class: "chain" }, "Affects ", affected.map((object, i) => [i > 0 && ", ", kindAndName(object)]), more > 0 && ` and ${count(more)} more`));
}

/** @param {Overview} overview */
function coverage({ problems, survey, errors }) {
  const note = (text) => el("p", { class: "empty" }, prose(text));
  if (!survey) return [note(errors.length > 0 ? "Not checked." : "Checking…")];
  const none = survey.notChecked.length === 0 ? "None found." : "Unknown: not everything could be checked.";
  return [
    survey.total + survey.warnings === 0 && note(none),
    survey.warnings > 0 && el("p", { class: "empty" }, el("a", { href: "#/events?unhealthy=true" }, many(survey.warnings, "current warning"))),
    survey.total > problems.length && note(`These are the first ${problems.length} of ${count(survey.total)}. Select a namespace, or run \`rudder why\`.`),
    note(`Checked at ${new Date(survey.time * 1000).toLocaleTimeString()}: ${survey.checked.join(", ") || "nothing"}.`),
    ...survey.notChecked.map((what) => note(`Not checked: ${what}`)),
    note("The console only reads. `rudder why` also tries the pod network."),
  ];
}

/**
 * The header polls the overview for all views, and announces each with the event `overview`.
 * @param {import("./api.js").View} view
 * @param {() => ?(Overview | Error)} latest
 */
export function cluster({ session, namespace, signal }, latest) {
  const notices = el("div");
  const counts = el("div", { class: "tiles" });
  const items = el("ul", { class: "problems" });
  const notes = el("div", {}, el("p", { class: "empty" }, "Loading…"));
  const problems = el("section", { class: "card" }, el("h2", {}, "Problems"), items, notes);

  function draw() {
    const overview = latest();
    if (!overview) return;
    problems.hidden = overview instanceof Error;
    if (overview instanceof Error) {
      update(notices, failure(overview));
      update(counts);
      return;
    }
    update(notices, overview.failedChecks.map((check) => notice("bad", `API server: ${check}`)), overview.errors.map((error) => notice("bad", visible(error))));
    update(counts, tiles(overview, session.version));
    update(items, overview.problems.map(item));
    update(notes, coverage(overview));
  }

  addEventListener("overview", draw, { signal });
  draw();
  const usage = namespace
    ? plots(signal, `the pods in ${namespace}`, { namespace })
    : plots(signal, "all nodes", { nodes: true });
  return [el("h1", {}, "Cluster"), notices, counts, el("div", { class: "beside" }, problems, usage)];
}
