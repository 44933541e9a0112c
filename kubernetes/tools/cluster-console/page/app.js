// The frame: the session, the header, and which view is shown. Addresses are `#/VIEW?PARAMETERS`.

import { forgetToken, get, takeToken } from "./api.js";
import { el } from "./dom.js";
import { select } from "./format.js";
import { lists } from "./list.js";
import { heartbeat, poll } from "./live.js";
import { object } from "./object.js";
import { cluster, summary } from "./overview.js";
import { addressWith, isRevisited, parameters as currentParameters, remember, restoreScroll } from "./place.js";
import { search } from "./search.js";
import { update } from "./update.js";

const [main, health, scope, user, searchBox] = ["main", "#health", "#scope", "#user", "#search"].map((selector) => document.querySelector(selector));
const VIEWS = { cluster: (view) => cluster(view, () => overview), object, search, ...lists };

/** @type {?import("./api.js").Session} */
let session = null;
/** @type {?(import("./overview.js").Overview | Error)} */
let overview = null;
let hasAnswer = true;
/** @type {?string} Empty for all namespaces, and null until a view is shown. */
let namespace = null;
let signedIn = new AbortController();
let header = new AbortController();
let shown = new AbortController();

function show() {
  if (!session) return;
  shown.abort();
  shown = new AbortController();
  // The parameter `scope` is the chosen namespace. A link has none, and stays in the present one.
  const chosen = currentParameters().get("scope") ?? (isRevisited() ? "" : namespace ?? session.namespace);
  if (chosen) remember({ scope: chosen });
  if (chosen !== namespace) enter(chosen);
  const path = location.hash.slice(2).split("?")[0];
  const name = Object.hasOwn(VIEWS, path) ? path : "cluster";
  const parameters = currentParameters();
  for (const link of document.querySelectorAll("header nav a")) link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
  const text = (name === "search" && parameters.get("text")) || "";
  if (searchBox.value !== text) searchBox.value = text;
  document.title = `${parameters.get("name") ?? name[0].toUpperCase() + name.slice(1)} · Rudder`;
  main.replaceChildren(el("div", {}, VIEWS[name]({ session, namespace, parameters, signal: shown.signal })));
  restoreScroll(main);
}

/** @param {string} chosen empty for all namespaces */
function enter(chosen) {
  namespace = chosen;
  overview = null;
  header.abort();
  header = new AbortController();
  const { signal } = header;
  drawHealth();
  if (scope.firstChild) scope.firstChild.value = namespace;
  poll(signal, health, 4000, async () => {
    const fresh = await get("overview", { namespace }, signal).catch((error) => error);
    if (signal.aborted) return;
    overview = fresh;
    drawHealth();
    if (!(overview instanceof Error)) drawScope(overview.namespaces);
    dispatchEvent(new Event("overview"));
  });
}

function drawHealth() {
  const pill = hasAnswer ? summary(overview) : { health: "bad", status: "No answer" };
  health.className = `pill ${pill.health}`;
  update(health, pill.status);
}

/** @param {string[]} namespaces */
function drawScope(namespaces) {
  if (scope.contains(document.activeElement)) return;
  const choose = (name) => location.assign(addressWith({ scope: name, page: null }));
  const names = [...new Set(["", ...namespaces, namespace])];
  // A user who may not list namespaces types the name.
  update(scope, namespaces.length > 0
    ? select("Namespace", names.map((name) => [name, name || "All namespaces"]), namespace, choose)
    : el("input", { "aria-label": "Namespace", placeholder: "All namespaces", onchange: (event) => choose(event.target.value.trim()) }));
  scope.firstChild.value = namespace;
}

function endSession() {
  session = null;
  namespace = null;
  for (const controller of [signedIn, header, shown]) controller.abort();
}

function signOut() {
  endSession();
  forgetToken();
  searchBox.hidden = true;
  for (const node of [health, scope, user]) node.replaceChildren();
  main.replaceChildren(el("section", { class: "card login" }, el("h1", {}, "Signed out"),
    el("p", {}, "The link is incomplete or has expired. Run ", el("code", {}, "rudder console"), " and open the link that it prints.")));
}

function start() {
  endSession();
  signedIn = new AbortController();
  const { signal } = signedIn;
  heartbeat(signal, (signal) => get("heartbeat", {}, signal), (result) => {
    hasAnswer = !(result instanceof Error);
    drawHealth();
  });
  const loading = el("div");
  main.replaceChildren(loading);
  poll(signal, loading, 2000, async () => {
    if (session) return;
    session = await get("session", {}, signal);
    searchBox.hidden = false;
    user.textContent = session.user;
    user.title = `The link expires at ${new Date(session.expires * 1000).toLocaleTimeString()}`;
    show();
  });
}

// The command exits at the expiry, so no response would report it.
setInterval(() => session && Date.now() >= session.expires * 1000 && signOut(), 1000);
addEventListener("signedout", signOut);
addEventListener("hashchange", () => {
  if (takeToken()) start();
  else show();
  main.focus({ preventScroll: true });
});
// A search is one entry of the browser's history. These calls fire no `hashchange`, so the box keeps the focus.
searchBox.addEventListener("input", () => {
  if (!location.hash.startsWith("#/search")) history.pushState(null, "", "#/search");
  remember({ text: searchBox.value });
  show();
});
searchBox.addEventListener("keydown", (event) => event.key === "Enter" && !event.isComposing && main.querySelector(".results a")?.click());
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, select")) return;
  event.preventDefault();
  searchBox.focus();
  searchBox.select();
});
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
takeToken();
start();
