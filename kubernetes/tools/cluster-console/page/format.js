// Small pieces that all views show: links, statuses, times and quantities.

import { el } from "./dom.js";

/** @typedef {import("./api.js").Reference} Reference */

const COLORS = /\u001b\[[\d;]*m/g;
const INVISIBLE = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g;

/**
 * Drops terminal colors, and escapes control characters and those that reverse the direction of text.
 * @param {string} text
 */
export const visible = (text) => text.replace(COLORS, "").replaceAll("\r\n", "\n")
  .replace(INVISIBLE, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`);

/**
 * Text with a node for each line, so that `update` keeps a selection while other lines change.
 * @param {string} text
 */
export const lines = (text) => visible(text).split(/(?<=\n)/).map((line) => el("span", { "data-key": line }, line));

/** @param {string} kind `Kind` or `Kind.group` */
export const shortKind = (kind) => kind.split(".")[0];

/**
 * @param {Reference} object
 * @param {Record<string, string>} [more]
 */
export const address = ({ kind, namespace, name }, more = {}) => `#/object?${new URLSearchParams({ kind, namespace: namespace ?? "", name, ...more })}`;

/**
 * @param {Reference} object
 * @param {string} [text]
 */
export const link = (object, text = object.name) => el("a", { href: address(object) }, visible(text));

/** @param {Reference} object */
export const kindAndName = (object) => link(object, `${shortKind(object.kind)}/${object.name}`);

/** @param {{health: string, status: string}} row */
export const pill = ({ health, status }) => el("span", { class: `pill ${health}` }, visible(status));

/** @param {{health: string}} row */
export const isUnhealthy = ({ health }) => health === "bad" || health === "warn";

/** @param {number} time Unix seconds */
export function age(time) {
  const seconds = Math.max(0, Date.now() / 1000 - time);
  const [length, unit] = [[86_400, "d"], [3600, "h"], [60, "min"]].find(([length]) => seconds >= length) ?? [];
  return length ? `${Math.floor(seconds / length)} ${unit}` : "<1 min";
}

/** @param {number} cores */
export function cpu(cores) {
  if (cores === 0 || cores >= 1) return `${Number(cores.toFixed(2))}`;
  return `${Number((cores * 1000).toFixed(cores < 0.01 ? 1 : 0))}m`;
}

/** @param {[string, Node | string | Node[]][]} pairs Pairs with an empty value are left out. */
export const facts = (pairs) => el("dl", { class: "facts" },
  pairs.filter(([, value]) => value && value.length !== 0).map(([term, value]) => el("div", {}, el("dt", {}, term), el("dd", {}, value))));

/**
 * @param {string} label
 * @param {string[][]} options pairs of a value and its text
 * @param {string} chosen
 * @param {(value: string) => void} choose
 */
export const select = (label, options, chosen, choose) => el("select", { "aria-label": label, onchange: (event) => choose(event.target.value) },
  options.map(([value, text]) => el("option", { value, selected: value === chosen }, text)));

/**
 * @param {string} label
 * @param {boolean} checked
 * @param {(checked: boolean) => void} choose
 */
export const checkbox = (label, checked, choose) => el("label", {},
  el("input", { type: "checkbox", checked, onchange: (event) => choose(event.target.checked) }), label);
