// The explanations of `rudder why`: one line beside an unhealthy row, and in full on an object's page.

import { get } from "./api.js";
import { el } from "./dom.js";
import { isUnhealthy, kindAndName, visible } from "./format.js";
import { poll } from "./live.js";

/**
 * @typedef {import("./api.js").Row} Row
 * @typedef {{reason: string, chain: import("./api.js").Reference[], cause: string, details?: string[], nextStep?: string}} Finding
 * @typedef {{healthy: boolean, summary: string, findings: Finding[], hints?: Finding[], notChecked?: string[]}} Explanation
 */

const REFRESH_MS = 8000;
// A slow explanation is an expensive one, so it is kept for this multiple of the time that it took.
const REFRESH_FACTOR = 15;

/** @param {string} text with commands in backquotes */
export const prose = (text) => visible(text).split("`").map((part, i) => (i % 2 === 1 ? el("code", {}, part) : part));

/**
 * The line below a badge. An explanation without a cause gets none, since its summary would contradict the badge.
 * @param {Explanation} explanation
 */
function firstCause({ findings, hints = [], notChecked = [] }) {
  if (findings.length > 0) return findings[0].cause;
  if (hints.length > 0) return `Hint: ${hints[0].cause}`;
  return notChecked.length > 0 ? `Not checked: ${notChecked[0]}` : "";
}

/**
 * Returns a function that gives the cause for a row. Causes are fetched one at a time and only for rows on the screen,
 * because each takes several API requests.
 * @param {Element} container holds the rows
 * @param {AbortSignal} signal
 * @param {() => void} redraw
 * @returns {(row: Row) => ?Element}
 */
export function causes(container, signal, redraw) {
  /** @type {Map<string, {expires: number, status: string, cause: string}>} */
  const known = new Map();
  const expiry = ({ dataset }) => (known.get(dataset.object)?.status === dataset.status ? known.get(dataset.object).expires : 0);
  addEventListener("recovered", () => known.clear(), { signal });
  const isOnScreen = (node) => node.getBoundingClientRect().top < innerHeight && node.getBoundingClientRect().bottom > 0;
  // The errors are shown in the rows, so the poll has no node on the page.
  poll(signal, el("div"), 100, async () => {
    const due = [...container.querySelectorAll(".cause[data-object]")].filter((node) => expiry(node) < Date.now() && isOnScreen(node));
    const next = due.sort((a, b) => expiry(a) - expiry(b))[0];
    if (!next) return;
    const { object, status } = next.dataset;
    const began = Date.now();
    const { cause } = await get("explanation", JSON.parse(object), signal).then(
      (explanation) => ({ cause: firstCause(explanation) }),
      (error) => ({ cause: `No explanation: ${error.detail ?? error.message}` }));
    known.set(object, { expires: Date.now() + Math.max(REFRESH_MS, REFRESH_FACTOR * (Date.now() - began)), status, cause });
    if (!signal.aborted) redraw();
  });
  return (row) => {
    if (!isUnhealthy(row)) return null;
    if (row.cause) return el("span", { class: "cause" }, prose(row.cause));
    const object = JSON.stringify({ kind: row.kind, namespace: row.namespace, name: row.name });
    return el("span", { class: "cause", "data-object": object, "data-status": row.status }, prose(known.get(object)?.cause ?? "…"));
  };
}

/** @param {Explanation} explanation */
export const findings = ({ findings, hints = [], notChecked = [] }) => [
  ...findings.map(({ chain, cause, details = [], nextStep }) => el("section", { class: "card finding" },
    el("h2", {}, prose(cause)),
    chain.length > 1 && el("p", { class: "chain" }, chain.map((object, i) => [i > 0 && " → ", kindAndName(object)])),
    details.length > 0 && el("pre", {}, visible(details.join("\n"))),
    nextStep && el("p", {}, el("b", {}, "Next step: "), prose(nextStep)))),
  ...hints.map(({ cause, details = [], nextStep = "" }) => el("section", { class: "soft" },
    el("p", {}, prose(`Hint: ${cause} ${nextStep}`)),
    details.length > 0 && el("pre", {}, visible(details.join("\n"))))),
  ...notChecked.map((what) => el("p", { class: "soft" }, `Not checked: ${visible(what)}`)),
];
