// The frame: which view is shown, who is logged in, how the cluster is.

import { get, logIn, logOut, user } from "./api.js";
import { fromBase64 } from "./bytes.js";
import { cluster, health } from "./cluster.js";
import { el, notice } from "./dom.js";
import { key } from "./history.js";
import { keys } from "./keys.js";
import { failure, heartbeat } from "./live.js";
import { parameters, restoreScroll } from "./place.js";
import { sizes } from "./sizes.js";
import { update } from "./update.js";
import { watch } from "./watch.js";

/**
 * @typedef {{range: import("./range.js").Range, signal: AbortSignal, overview: () => import("./cluster.js").Overview}} View
 *   What a view is given. The signal aborts when the view is left. The event `overview` announces each new overview.
 */

const VIEWS = { cluster, keys, key, sizes, watch };
const TITLES = { cluster: "Cluster", keys: "Keys", key: "Key", sizes: "Sizes", watch: "Watch" };

const main = document.querySelector("main");
const pill = document.querySelector("#health");
const warning = document.querySelector("#warning");
/** @type {?import("./cluster.js").Overview} None before the first answer, and while the log-in form is shown. */
let overview = null;
let session = new AbortController();
let shown = new AbortController();

/** @param {?string} text base64 from the address */
function bytesOf(text) {
  try {
    return fromBase64(text);
  } catch {
    return new Uint8Array();
  }
}

/** Addresses are `#/VIEW/KEY?PARAMETERS`. */
function show() {
  const [, path, argument] = location.hash.split("?")[0].split("/");
  const view = Object.hasOwn(VIEWS, path) ? path : "cluster";
  const tab = view === "key" ? "keys" : view;
  for (const link of document.querySelectorAll("header nav a")) link.ariaCurrent = link.hash === `#/${tab}` ? "page" : null;
  document.title = `${TITLES[view]} · Pintle`;
  if (!overview) return;
  shown.abort();
  shown = new AbortController();
  const range = { start: bytesOf(argument), end: bytesOf(parameters().get("end")) };
  main.replaceChildren(el("div", {}, VIEWS[view]({ range, signal: shown.signal, overview: () => overview })));
  main.querySelector("h1").tabIndex = -1;
  restoreScroll(main);
}

/** @param {import("./cluster.js").Overview | Error} result */
function report(result) {
  const [kind, text] = result instanceof Error ? ["bad", "No answer"] : health(result);
  pill.className = `pill ${kind}`;
  update(pill, text);
  const own = result.members?.find(({ id }) => id === result.member);
  update(warning, own?.state?.leader === "" && notice("warn", "This member has no leader. Its keys may be out of date, and it sees no changes."));
  if (result instanceof Error) return;
  const isFirst = !overview;
  overview = result;
  if (isFirst) show();
  else dispatchEvent(new Event("overview"));
}

/** The overview needs no quorum, and its refusal tells that authentication is on. */
function start() {
  session = new AbortController();
  update(document.querySelector("#user"), user() && [el("span", {}, user()), el("button", { class: "quiet", onclick: signOut }, "Log out")]);
  heartbeat(session.signal, (signal) => get("overview", {}, signal), report);
}

function signOut() {
  session.abort();
  shown.abort();
  overview = null;
  logOut();
  for (const node of [pill, warning, document.querySelector("#user")]) node.replaceChildren();
  const problem = el("div");
  const submit = async (event) => {
    event.preventDefault();
    const { elements } = event.target;
    elements.send.disabled = true;
    try {
      await logIn(elements.user.value, elements.password.value);
      start();
    } catch (error) {
      update(problem, failure(error));
      elements.send.disabled = false;
      elements.password.select();
    }
  };
  const first = el("input", { name: "user", autocomplete: "username", required: true });
  main.replaceChildren(el("form", { class: "card login", onsubmit: submit },
    el("h1", {}, "Log in"),
    el("p", { class: "soft" }, "Authentication is on. You see what your roles may read."),
    problem,
    el("label", {}, "User", first),
    el("label", {}, "Password", el("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
    el("button", { name: "send" }, "Log in")));
  first.focus();
}

addEventListener("signedout", () => session.signal.aborted || signOut());
addEventListener("hashchange", () => {
  show();
  // A screen reader begins to read there.
  if (overview) main.querySelector("h1").focus({ preventScroll: true });
});
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
show();
start();
