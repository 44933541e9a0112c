// Tables of objects. The server filters, sorts and sends one page.

import { get } from "./api.js";
import { count, size } from "./bytes.js";
import { el, notice, table } from "./dom.js";
import { causes } from "./explanation.js";
import { age, checkbox, cpu, kindAndName, link, pill, select, shortKind, visible } from "./format.js";
import { poll } from "./live.js";
import { parameters as currentParameters, remember } from "./place.js";
import { update } from "./update.js";
import { plots } from "./usage.js";

/**
 * @typedef {import("./api.js").Row} Row
 * @typedef {import("./api.js").View} View
 * @typedef {[heading: string, style: string, cell: (row: Row) => any]} Column
 */

const WORKLOADS = "Deployment,StatefulSet,DaemonSet,Job,CronJob";
const SORTS = [["status", "Unhealthy first"], ["name", "By name"], ["age", "Newest first"]];
const USAGE_SORTS = [...SORTS, ["cpu", "Most CPU"], ["memory", "Most memory"]];

/** @type {(row: Row, heading: string) => string} */
const cell = (row, heading) => visible(row.cells.find(([other]) => other === heading)?.[1] ?? "");

/** @type {(heading: string, style?: string) => Column} */
const printed = (heading, style = "text") => [heading, style, (row) => {
  const text = cell(row, heading);
  // Addresses and ports stay on one line.
  return el("span", { class: text.length <= 24 && "id" }, text);
}];

/** @type {(heading: string, field: "cpu" | "memory", write: (value: number) => string) => Column} */
const usage = (heading, field, write) => [heading, "number", (row) => {
  if (!row.usage) return el("span", { class: "soft" }, "–");
  if (!row.allocatable?.[field]) return write(row.usage[field]);
  const percent = Math.round((100 * row.usage[field]) / row.allocatable[field]);
  const bar = el("span", { class: "bar" });
  bar.style.width = `${Math.min(100, percent)}%`;
  return [write(row.usage[field]), el("span", { class: "soft" }, ` ${percent} %`), el("span", { class: "track" }, bar)];
}];

/**
 * @param {string} kinds
 * @param {Row[]} rows
 * @param {(row: Row) => ?Element} cause
 * @returns {Column[]}
 */
function columns(kinds, rows, cause) {
  const namespace = (row) => row.namespace && el("span", { class: "sub" }, row.namespace);
  const name = ["Name", "name", (row) => [link(row), namespace(row)]];
  const status = ["Status", "", (row) => [row.status && pill(row), cause(row)]];
  const since = ["Age", "number", (row) => age(row.time)];
  const used = [usage("CPU", "cpu", cpu), usage("Memory", "memory", size)];
  switch (kinds) {
    case "Node":
      return [name, status, printed("Roles"), printed("Internal-IP"), printed("Version"), ...used, since];
    case "Pod": {
      const node = ["Node", "text", (row) => cell(row, "Node") && link({ kind: "Node", namespace: "", name: cell(row, "Node") })];
      return [name, status, printed("Ready", "number"), printed("Restarts", "number"), node, ...used, since];
    }
    case WORKLOADS:
      return [name, ["Kind", "", (row) => shortKind(row.kind)], status, printed("Images"), ...used, since];
    case "Event":
      return [["Last seen", "id", (row) => age(row.time)], ["Reason", "", pill],
        ["Object", "name", (row) => row.about?.name && [kindAndName(row.about), namespace(row.about)]], printed("Message"), printed("Count", "number")];
    default:
      return [name, ...(rows.some((row) => row.status) ? [status] : []), ...rows[0].cells.map(([heading]) => printed(heading)), since];
  }
}

/**
 * A card with a live table. `change` merges into the query. The page is kept in the address.
 * @param {AbortSignal} signal
 * @param {string} title
 * @param {Record<string, string | number | boolean>} query
 * @param {{withCauses?: boolean}} [options]
 */
export function liveTable(signal, title, query, { withCauses = true } = {}) {
  const body = el("div", {}, el("p", { class: "empty" }, "Loading…"));
  // An object's view has several tables, each with a title.
  const pageParameter = title ? `${title.toLowerCase()}Page` : "page";
  let list = null;
  let loading = new AbortController();
  const cause = withCauses ? causes(body, signal, draw) : () => null;

  function draw() {
    if (!list) return;
    const { rows, errors, total, page, pages } = list;
    const shown = rows.length > 0 && columns(query.kinds, rows, cause);
    const turn = (text, step, disabled) => el("button", { class: "quiet", disabled, onclick: () => change({ page: list.page + step }) }, text);
    update(body, errors.map((error) => notice("warn", error)),
      shown ? table("", shown, rows.map((row) => shown.map(([, , cell]) => cell(row)))) : el("p", { class: "empty" }, "None."),
      pages > 1 && el("p", { class: "pager" }, el("span", {}, `${count(total)} in all, page ${page + 1} of ${count(pages)}`),
        turn("Previous", -1, page === 0), turn("Next", 1, page === pages - 1)));
  }

  function change(changes) {
    query = { ...query, page: 0, ...changes };
    remember({ [pageParameter]: query.page > 0 ? query.page + 1 : null });
    loading.abort();
    loading = new AbortController();
    const either = AbortSignal.any([signal, loading.signal]);
    poll(either, body, 2000, async () => {
      try {
        list = await get("list", query, either);
      } catch (error) {
        if (!either.aborted) list = null;
        throw error;
      }
      draw();
    });
  }

  change({ page: Math.max(0, (Number.parseInt(currentParameters().get(pageParameter)) || 1) - 1) });
  return { card: el("section", { class: "card" }, title && el("h2", {}, title), body), change };
}

/**
 * A view with filters above a table. The filters are kept in the address, so that Back returns to them.
 * @param {View} view
 * @param {string} kinds
 * @param {string[][]} sorts the first is the default
 * @param {string[]} [choices] the kinds to choose from
 */
function filtered({ signal, namespace, parameters }, kinds, sorts, choices = undefined) {
  const query = { kinds, namespace, search: parameters.get("search") ?? "", sort: parameters.get("sort") ?? sorts[0][0], unhealthy: parameters.get("unhealthy") === "true" };
  const { card, change } = liveTable(signal, "", query);
  const set = (name) => (value) => {
    remember({ [name]: value });
    change({ [name]: value });
  };
  const search = el("input", { type: "search", "aria-label": "Filter", placeholder: "Filter by text, or by labels: app=web,tier!=db", value: query.search });
  search.addEventListener("input", () => set("search")(search.value));
  return [el("div", { class: "filters" },
    choices && select("Kind", choices.toSorted().map((kind) => [kind, kind]), kinds, set("kinds")),
    search,
    checkbox(kinds === "Event" ? "Only warnings" : "Only unhealthy", query.unhealthy, set("unhealthy")),
    sorts.length > 1 && select("Order", sorts, query.sort, set("sort"))), card];
}

/** @type {Record<string, (view: View) => any[]>} */
export const lists = {
  nodes: (view) => [el("h1", {}, "Nodes"), plots(view.signal, "all nodes", { nodes: true }), filtered(view, "Node", USAGE_SORTS)],
  workloads: (view) => [el("h1", {}, "Workloads"), filtered(view, WORKLOADS, USAGE_SORTS)],
  pods: (view) => [el("h1", {}, "Pods"), filtered(view, "Pod", USAGE_SORTS)],
  events: (view) => [el("h1", {}, "Events"), filtered(view, "Event", [["age", ""]])],
  objects: (view) => [el("h1", {}, "Objects"), filtered(view, view.parameters.get("kinds") ?? "Service", SORTS, view.session.kinds)],
};
