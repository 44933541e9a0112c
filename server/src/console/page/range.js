// The keys that a view is about: their place in the address and in requests, and which of them a user may read.

import { Refused, call, user } from "./api.js";
import { fromBase64, prefixEnd, read, shown, toBase64, toUrlBase64 } from "./bytes.js";
import { el, notice } from "./dom.js";
import { failure } from "./live.js";

/** @typedef {{start: Uint8Array, end: Uint8Array}} Range Without an end, the keys that begin with `start`. */

/**
 * @param {string} view
 * @param {Uint8Array} bytes a key or a prefix
 * @param {string} [text]
 */
export const link = (view, bytes, text = shown(bytes)) => el("a", { href: `#/${view}/${toUrlBase64(bytes)}` }, text);

/**
 * The fields of a request.
 * @param {Range} range
 */
export const asRequested = ({ start, end }) => ({
  key: toBase64(start.length > 0 ? start : [0]),
  range_end: toBase64(end.length > 0 ? end : prefixEnd(start)),
});

/** @param {Range} range with an end */
const described = ({ start, end }) => (end.join() === "0" ? `from ${shown(start)} on` : `from ${shown(start)} to before ${shown(end)}`);

/**
 * A field for a prefix; what is asked for goes into the address.
 * @param {string} view
 * @param {Range} range
 */
export function prefixForm(view, range) {
  const submit = (event) => {
    event.preventDefault();
    const hash = `#/${view}/${toUrlBase64(read(new FormData(event.target).get("prefix")))}`;
    if (hash === location.hash) dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = hash;
  };
  const isPrefix = range.end.length === 0;
  return [
    el("form", { class: "row", onsubmit: submit, role: "search" },
      el("label", {}, "Prefix", el("input", { name: "prefix", value: isPrefix && shown(range.start), autocomplete: "off", spellcheck: "false" })),
      el("button", {}, "Show")),
    !isPrefix && el("p", { class: "soft" }, `The keys ${described(range)}.`),
  ];
}

/**
 * @param {string} view
 * @param {{key?: string, range_end?: string}} permission
 */
function permitted(view, { key, range_end: rangeEnd }) {
  const range = { start: fromBase64(key), end: fromBase64(rangeEnd) };
  if (range.end.length === 0) return link("key", range.start);
  if (range.end.join() === prefixEnd(range.start).join()) return link(view, range.start);
  return el("a", { href: `#/${view}/${toUrlBase64(range.start)}?end=${toUrlBase64(range.end)}` }, described(range));
}

/**
 * An error, and with a denied permission the keys that the user may read.
 * @param {Error} error
 * @param {string} view
 * @param {AbortSignal} signal
 */
export async function failureWithChoices(error, view, signal) {
  if (!(error instanceof Refused && error.message.includes("permission denied"))) return failure(error);
  try {
    const { roles = [] } = await call("auth/user/get", { name: user() }, signal);
    const answers = await Promise.all(roles.map((role) => call("auth/role/get", { role }, signal)));
    const ranges = answers.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
    return [failure(error), ranges.length === 0 ? notice("warn", "Your roles may read no keys.") : el("div", { class: "card" },
      el("h2", {}, "What your roles may read"), el("div", { class: "choices" }, ranges.map((range) => permitted(view, range))))];
  } catch {
    // The choices are only a help.
    return failure(error);
  }
}
