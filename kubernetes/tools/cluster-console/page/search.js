// The results of the header's search.

import { get } from "./api.js";
import { count, many } from "./bytes.js";
import { el, notice, table } from "./dom.js";
import { link, pill, visible } from "./format.js";
import { poll } from "./live.js";
import { update } from "./update.js";

/** @typedef {{rows: import("./api.js").Row[], total: number, forbidden: string[], errors: string[]}} Results */

// The other kinds cost a list each, so they wait longer for the typing to end, and are refreshed less often.
const COMMON = { others: false, delayMs: 120, pauseMs: 2000 };
const OTHERS = { others: true, delayMs: 500, pauseMs: 30_000 };
const FORBIDDEN_NAMES_MAX = 8;

/**
 * @param {Results} results
 * @param {string} text
 * @param {boolean} others whether the rows have only metadata
 */
function found({ rows, total, forbidden, errors }, text, others) {
  const words = text.toLowerCase().split(/\s+/);
  const matched = (row) => row.cells.filter(([, value]) => words.some((word) => value.toLowerCase().includes(word)))
    .map(([heading, value]) => el("span", { class: "sub" }, `${heading}: ${visible(value)}`));
  const columns = [
    ["Name", "name", (row) => [link(row), matched(row)]],
    ["Kind", "text", (row) => row.kind],
    ["Namespace", "text", (row) => row.namespace],
    ...(others ? [] : [["Status", "", (row) => row.status && pill(row)]]),
  ];
  const note = (text) => el("p", { class: "empty" }, text);
  const unlisted = forbidden.length - FORBIDDEN_NAMES_MAX;
  return [
    ...errors.map((error) => notice("warn", `Not searched: ${visible(error)}`)),
    rows.length > 0 ? table("", columns, rows.map((row) => columns.map(([, , cell]) => cell(row)))) : note("None."),
    total > rows.length && note(`The best ${rows.length} of ${count(total)}. A further word, such as a kind, narrows the search.`),
    forbidden.length > 0 && note(`Not searched, since you may not list them: ${forbidden.slice(0, FORBIDDEN_NAMES_MAX).join(", ")}${
      unlisted > 0 ? ` and ${many(unlisted, "other kind")}` : ""}.`),
  ];
}

/** @param {import("./api.js").View} view */
export function search({ namespace, parameters, signal }) {
  const text = (parameters.get("text") ?? "").trim();
  const heading = el("h1", {}, "Search", namespace && el("span", { class: "soft" }, ` in ${namespace}`));
  if (!text) return [heading, el("p", { class: "empty" }, "Type part of a name, an image, an address or a host, or labels as app=web,tier!=db.")];
  const card = (title, { others, delayMs, pauseMs }) => {
    const body = el("div", {}, el("p", { class: "empty" }, "Searching…"));
    // No event says that the user has stopped typing. Each key leaves this view, which aborts the request.
    const refresh = async () => update(body, found(await get("search", { namespace, text, others }, signal), text, others));
    setTimeout(() => poll(signal, body, pauseMs, refresh), delayMs);
    return el("section", { class: "card results" }, el("h2", {}, title), body);
  };
  return [heading, card("Workloads, pods, services and nodes", COMMON), card("Other kinds, by name and label", OTHERS)];
}
