// How many keys and bytes are below a prefix, and how often they are written.

import { get } from "./api.js";
import { count, fromBase64, many, size, toUrlBase64 } from "./bytes.js";
import { el, notice, table } from "./dom.js";
import { poll } from "./live.js";
import { addressWith, parameters } from "./place.js";
import { failureWithChoices, link, prefixForm } from "./range.js";
import { update } from "./update.js";

/**
 * @typedef {{keys: number, bytes: number, writes: number}} Amount
 * @typedef {{children: (Amount & {name: string})[], others: Amount, total: Amount, seconds: number, is_cut: boolean,
 *   store_bytes: number}} Sizes
 */

const PAUSE_MS = 5000;
const COLUMNS = [["Prefix or key", "key"], ["Keys", "number"], ["Bytes", "number"], ["Share"], ["Writes per second", "number"]];

/** @param {import("./app.js").View} view */
export function sizes({ range, signal }) {
  const list = el("div");
  const order = parameters().get("order") === "bytes" ? "bytes" : "writes";
  const isWholeStore = range.start.length + range.end.length === 0;
  poll(signal, list, PAUSE_MS, async () => {
    const asked = get("prefixes", { prefix: toUrlBase64(range.start), end: toUrlBase64(range.end) }, signal);
    const shown = asked.then((answer) => shownSizes(answer, order, isWholeStore));
    update(list, await shown.catch((error) => failureWithChoices(error, "sizes", signal)));
  });
  const choice = (other, text) => el("a", { href: addressWith({ order: other }), "aria-current": other === order && "true" }, text);
  return [el("h1", {}, "Sizes"), prefixForm("sizes", range), crumbs(range.start), el("nav", { class: "order", "aria-label": "Order" },
    choice("writes", "Busiest first"), choice("bytes", "Largest first")), list];
}

/** The prefixes that this one is in. */
function crumbs(prefix) {
  const parts = [el("a", { href: "#/sizes" }, "all")];
  for (let at = prefix.indexOf(0x2f, 1); at !== -1; at = prefix.indexOf(0x2f, at + 1)) parts.push(" › ", link("sizes", prefix.subarray(0, at + 1)));
  return el("nav", { class: "crumbs", "aria-label": "Prefixes above" }, parts);
}

/**
 * @param {Sizes} sizes
 * @param {"bytes" | "writes"} order
 * @param {boolean} isWholeStore
 */
function shownSizes({ children, others, total, seconds, is_cut: isCut, store_bytes: storeBytes }, order, isWholeStore) {
  const oldBytes = isWholeStore && !isCut ? Math.max(0, storeBytes - total.bytes) : 0;
  const share = (bytes) => bar(bytes / Math.max(1, total.bytes + oldBytes));
  const rate = (writes) => (writes / seconds).toFixed(1);
  const row = (name, { keys, bytes, writes }) => [name, count(keys), size(bytes), share(bytes), writes > 0 ? rate(writes) : "–"];
  const named = (name) => link(name.at(-1) === 0x2f ? "sizes" : "key", name);
  const rows = children.toSorted((a, b) => b[order] - a[order] || b.bytes - a.bytes).map((child) => row(named(fromBase64(child.name)), child));
  if (others.keys + others.writes > 0) rows.push(row(el("i", {}, "All others"), others));
  if (oldBytes > 0) rows.push([el("i", {}, "Old versions and overhead"), "–", size(oldBytes), share(oldBytes), "–"]);
  const writes = seconds > 0 ? `${rate(total.writes)} writes per second` : "writes not counted yet";
  return [
    isCut && notice("warn", "There is more than is read for one answer: the figures are lower bounds. A longer prefix shows all."),
    el("p", { class: "soft" }, `The whole store uses ${size(storeBytes)}. That includes old versions, until they are compacted.`),
    el("section", { class: "card" }, table(`${many(total.keys, "key")}, ${size(total.bytes)}, ${writes}`, COLUMNS, rows)),
  ];
}

function bar(share) {
  const filled = el("span", { class: "bar" });
  filled.style.width = `${(share * 100).toFixed(1)}%`;
  return el("span", { class: "track", "aria-hidden": "true" }, filled);
}
