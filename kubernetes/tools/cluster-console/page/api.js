// Requests to `rudder console`.

import { untilOutage } from "./live.js";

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

/** What an error response means, by its status. The server's own message becomes the detail. */
const MEANINGS = { 403: "You may not read this.", 404: "This does not exist.", 504: "The API server does not answer." };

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
 * @param {Record<string, string | number | boolean>} parameters
 * @param {AbortSignal} signal
 */
export async function get(path, parameters, signal) {
  const options = { headers: { authorization: `Bearer ${token ?? ""}` }, signal: untilOutage(signal) };
  const silence = () => {
    throw new Error("rudder console does not answer. If it has ended, run it again and open the new link.");
  };
  const response = await fetch(`api/${path}?${new URLSearchParams(parameters)}`, options).catch(silence);
  const text = await response.text().catch(silence);
  if (response.ok) return JSON.parse(text);
  const { status } = response;
  if (status === 401) dispatchEvent(new Event("signedout"));
  const detail = response.headers.get("content-type") === "application/json" ? JSON.parse(text).message : text;
  throw Object.assign(new Error(MEANINGS[status] ?? "This cannot be shown."), { status, detail, isExpected: status === 403 || status === 404 });
}
