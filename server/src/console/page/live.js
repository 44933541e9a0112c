// Keeps the page current, and never lets old data pass for current: polls, their errors, and the heartbeat.
//
// Only the heartbeat has a timeout, because other requests may rightly be slow. While it fails, the view is hidden.

import { el, notice } from "./dom.js";
import { update } from "./update.js";

const HEARTBEAT_PAUSE_MS = 2000;
const HEARTBEAT_TIMEOUT_MS = 6000;

/** Aborts the requests in flight when the heartbeat fails. Their connections may be dead without an error. */
let inFlight = new AbortController();

/**
 * The signal for a request.
 * @param {AbortSignal} signal aborts when the caller has no more use for the response
 */
export const untilOutage = (signal) => AbortSignal.any([signal, inFlight.signal]);

/** @param {Error & {detail?: string, isExpected?: boolean}} error */
export const failure = ({ message, detail, isExpected }) =>
  notice(isExpected ? "warn" : "bad", message, detail && el("span", { class: "detail" }, detail));

/**
 * Resolves after a time, or at once when an outage ends.
 * @param {number} milliseconds
 */
export const pause = (milliseconds) => new Promise((resolve) => {
  const end = () => {
    removeEventListener("recovered", end);
    resolve();
  };
  addEventListener("recovered", end);
  setTimeout(end, milliseconds);
});

/**
 * Runs `work` now, and after each pause while the tab is visible. Its error replaces the content of `node`.
 * @param {AbortSignal} signal
 * @param {Element} node
 * @param {number} pauseMs
 * @param {() => Promise<void>} work
 */
export async function poll(signal, node, pauseMs, work) {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    if (isFirst || !document.hidden) {
      // The style sheet fades a node whose refresh takes long.
      node.toggleAttribute("data-refreshing", true);
      await work().catch((error) => signal.aborted || update(node, failure(error)));
      if (!signal.aborted) node.toggleAttribute("data-refreshing", false);
    }
    await pause(pauseMs);
  }
}

/**
 * Asks the server every few seconds, and hides the view while that fails.
 * @template T
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<T>} ask
 * @param {(result: T | Error) => void} report
 */
export async function heartbeat(signal, ask, report) {
  signal.addEventListener("abort", () => showOutage(null));
  while (!signal.aborted) {
    const late = new AbortController();
    const timer = setTimeout(() => late.abort(), HEARTBEAT_TIMEOUT_MS);
    const result = await ask(AbortSignal.any([signal, late.signal])).catch((error) => error);
    clearTimeout(timer);
    if (signal.aborted) return;
    if (result instanceof Error) {
      inFlight.abort();
      inFlight = new AbortController();
    }
    showOutage(result instanceof Error ? result : null);
    report(result);
    await pause(HEARTBEAT_PAUSE_MS);
  }
}

/** @param {?Error} error */
function showOutage(error) {
  const banner = document.querySelector("#outage");
  const hasEnded = banner.hasChildNodes() && !error;
  update(banner, error && failure(error));
  if (hasEnded) dispatchEvent(new Event("recovered"));
}
