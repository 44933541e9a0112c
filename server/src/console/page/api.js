// The server, and who asks it. The token is in this module's memory only: it goes with the page.

import { untilOutage } from "./live.js";

const LOGIN_TIMEOUT_MS = 30_000;
const FOR_LOGIN = /user name is empty|invalid auth token|revision of auth store is old/;

let token = null;
let name = null;

/** What the server refused, in its words. */
export class Refused extends Error {}

/**
 * Also fires the event `signedout` if another log-in would help.
 * @param {string} message
 */
export function refused(message) {
  if (FOR_LOGIN.test(message)) dispatchEvent(new Event("signedout"));
  return new Refused(message);
}

/** @param {string} text the body of an error response */
function messageOf(text) {
  try {
    const answer = JSON.parse(text);
    return answer.error?.message ?? answer.message ?? text;
  } catch {
    return text;
  }
}

/**
 * @template T
 * @param {string} path
 * @param {?object} message what is posted
 * @param {AbortSignal} signal
 * @param {(response: Response) => Promise<T>} read
 */
async function request(path, message, signal, read) {
  const options = { headers: token ? { Authorization: token } : {}, credentials: "omit", referrerPolicy: "no-referrer", signal: untilOutage(signal) };
  try {
    const response = await fetch(path, message ? { ...options, method: "POST", body: JSON.stringify(message) } : options);
    if (!response.ok) throw refused(messageOf(await response.text()) || `status ${response.status}`);
    return await read(response);
  } catch (error) {
    throw error instanceof Refused ? error : new Error("This member does not answer.", { cause: error });
  }
}

/**
 * The console's own data.
 * @param {string} what
 * @param {Record<string, string | number>} parameters
 * @param {AbortSignal} signal
 */
export const get = (what, parameters, signal) =>
  request(`/console/api/${what}?${new URLSearchParams(parameters)}`, null, signal, (response) => response.json());

/**
 * A call of the API.
 * @param {string} path
 * @param {object} message
 * @param {AbortSignal} signal
 */
export const call = (path, message, signal) => request(`/v3/${path}`, message, signal, (response) => response.json());

/**
 * A call with many answers; returns when they end.
 * @param {string} path
 * @param {object} message
 * @param {AbortSignal} signal
 * @param {(answer: object) => void} onAnswer
 */
export const stream = (path, message, signal, onAnswer) => request(`/v3/${path}`, message, signal, async (response) => {
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const lines = (rest + decoder.decode(value, { stream: true })).split("\n");
    rest = lines.pop();
    for (const line of lines.filter((line) => line.trim())) {
      const answer = JSON.parse(line);
      if (answer.error) throw refused(answer.error.message);
      onAnswer(answer.result);
    }
  }
});

export const user = () => name;

export async function logIn(user, password) {
  const answer = await call("auth/authenticate", { name: user, password }, AbortSignal.timeout(LOGIN_TIMEOUT_MS));
  token = answer.token;
  name = user;
}

export function logOut() {
  token = null;
  name = null;
}
