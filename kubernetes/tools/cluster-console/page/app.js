// The frame: the session, the header, and which view is shown. Addresses are `#/VIEW?PARAMETERS`.

import { failure, forgetToken, get, poll, takeToken, update } from "./api.js";
import { el } from "./dom.js";
import { select } from "./format.js";
import { lists } from "./list.js";
import { object } from "./object.js";
import { cluster, summary } from "./overview.js";
import { search } from "./search.js";

const [main, health, scope, user, searchBox] = ["main", "#health", "#scope", "#user", "#search"].map((selector) => document.querySelector(selector));
const VIEWS = { cluster: (view) => cluster(view, () => overview), object, search, ...lists };

/** @type {?import("./api.js").Session} */
let session = null;
/** @type {?(import("./overview.js").Overview | Error)} */
let overview = null;
let namespace = "";
let [header, shown] = [new AbortController(), new AbortController()];

function show() {
  if (!session) return;
  shown.abort();
  shown = new AbortController();
  const [path, query] = location.hash.slice(2).split("?");
  const name = Object.hasOwn(VIEWS, path) ? path : "cluster";
  const parameters = new URLSearchParams(query);
  for (const link of document.querySelectorAll("header nav a")) link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
  const text = (name === "search" && parameters.get("text")) || "";
  if (searchBox.value !== text) searchBox.value = text;
  document.title = `${parameters.get("name") ?? name[0].toUpperCase() + name.slice(1)} · Rudder`;
  main.replaceChildren(el("div", {}, VIEWS[name]({ session, namespace, parameters, signal: shown.signal })));
}

/** @param {string} chosen empty for all namespaces */
function enter(chosen) {
  [namespace, overview] = [chosen, null];
  sessionStorage.setItem("namespace", namespace);
  header.abort();
  header = new AbortController();
  const { signal } = header;
  poll(signal, health, 4000, async () => {
    const fresh = await get("overview", { namespace }, signal).catch((error) => error);
    if (signal.aborted) return;
    overview = fresh;
    drawHeader();
    dispatchEvent(new Event("overview"));
  });
  show();
}

function drawHeader() {
  const pill = summary(overview);
  health.className = `pill ${pill.health}`;
  update(health, new Text(pill.status));
  if (overview instanceof Error || scope.contains(document.activeElement)) return;
  const names = [...new Set(["", ...overview.namespaces, namespace])];
  // A user who may not list namespaces types the name.
  update(scope, overview.namespaces.length > 0
    ? select("Namespace", names.map((name) => [name, name || "All namespaces"]), namespace, enter)
    : el("input", { "aria-label": "Namespace", placeholder: "All namespaces", value: namespace, onchange: (event) => enter(event.target.value.trim()) }));
}

function signOut() {
  session = null;
  header.abort();
  shown.abort();
  forgetToken();
  searchBox.hidden = true;
  for (const node of [health, scope, user]) node.replaceChildren();
  main.replaceChildren(el("section", { class: "card login" }, el("h1", {}, "Signed out"),
    el("p", {}, "The link is incomplete or has expired. Run ", el("code", {}, "rudder console"), " and open the link that it prints.")));
}

async function start() {
  try {
    session = await get("session");
  } catch (error) {
    if (error.status !== 401) main.replaceChildren(failure(error), el("button", { onclick: start }, "Try again"));
    return;
  }
  searchBox.hidden = false;
  user.textContent = session.user;
  user.title = `The link expires at ${new Date(session.expires * 1000).toLocaleTimeString()}`;
  enter(sessionStorage.getItem("namespace") ?? session.namespace);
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
  const address = `#/search?${new URLSearchParams({ text: searchBox.value })}`;
  if (location.hash.startsWith("#/search")) history.replaceState(null, "", address);
  else history.pushState(null, "", address);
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
