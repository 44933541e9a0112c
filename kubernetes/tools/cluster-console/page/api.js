// Requests to `rudder console`, and polling.

import { notice, repeat, replace } from "./dom.js";

/**
 * @typedef {{kind: string, namespace: string, name: string}} Reference
 * @typedef {{cpu: number, memory: number}} Usage
 * @typedef {Reference & {time: number, health: string, status: string, cause: ?string, cells: string[][], about: ?Reference,
 *   allocatable: ?Usage, usage?: ?Usage}} Row
 * @typedef {{user: string, version: string, expires: number, namespace: string, kinds: string[], showsSecrets: boolean,
 *   hasArchive: boolean}} Session
 * @typedef {{session: Session, namespace: string, parameters: URLSearchParams, signal: AbortSignal}} View
 *   What a view is given. The signal aborts when the view is left.
 */

// Each tab keeps its own copy, because a later console on the same port replaces the stored token.
let token = localStorage.getItem("token");

/** Moves the link's token out of the address bar, into storage that reloads and further tabs can read. */
export function takeToken() {
  const given = new URLSearchParams(location.hash.slice(1)).get("token");
  if (given === null) return false;
  token = given;
  localStorage.setItem("token", token);
  history.replaceState(null, "", "#/cluster");
  return true;
}

/** Forgets this tab's token, but not one that another tab has stored since. */
export function forgetToken() {
  if (localStorage.getItem("token") === token) localStorage.removeItem("token");
  token = null;
}

/**
 * An error has the response's `status`. A refused token also fires the event `signedout`.
 * @param {string} path
 * @param {Record<string, string | number | boolean>} [parameters]
 * @param {AbortSignal} [signal]
 */
export async function get(path, parameters = {}, signal = undefined) {
  const headers = { authorization: `Bearer ${token ?? ""}` };
  const response = await fetch(`api/${path}?${new URLSearchParams(parameters)}`, { headers, signal }).catch(() => {
    throw new Error("rudder console does not answer. If it has ended, run it again and open the new link.");
  });
  if (response.ok) return response.json();
  if (response.status === 401) dispatchEvent(new Event("signedout"));
  const isJson = response.headers.get("content-type") === "application/json";
  throw Object.assign(new Error(isJson ? (await response.json()).message : await response.text()), { status: response.status });
}

/**
 * Replaces a node's content if it differs, so that a poll keeps the selection and the focus.
 * @param {Element} node
 * @param {...(Node | false | null | undefined | Node[])} content
 */
export function update(node, ...content) {
  const fresh = content.flat().filter(Boolean);
  const isSame = fresh.length === node.childNodes.length && fresh.every((child, i) => child.isEqualNode(node.childNodes[i]));
  if (!isSame) replace(node, ...fresh);
}

/**
 * Runs `work` now, and after each pause while the tab is visible. Its error replaces the content of `node`.
 * @param {AbortSignal} signal
 * @param {Element} node
 * @param {number} pause
 * @param {() => Promise<void>} work
 */
export function poll(signal, node, pause, work) {
  if (signal.aborted) return;
  let isFirst = true;
  const turn = async () => {
    if (document.hidden && !isFirst) return;
    isFirst = false;
    try {
      await work();
    } catch (error) {
      if (!signal.aborted) update(node, failure(error));
    }
  };
  signal.addEventListener("abort", repeat(turn, pause));
}

/** @param {Error & {status?: number}} error */
export const failure = (error) => notice(error.status === 403 || error.status === 404 ? "warn" : "bad", error.message);
