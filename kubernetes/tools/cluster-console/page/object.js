// One object: its status, and tabs for its summary, logs, YAML and history.

import { get } from "./api.js";
import { el, table } from "./dom.js";
import { findings } from "./explanation.js";
import { address, age, facts, kindAndName, lines, link, pill, shortKind, visible } from "./format.js";
import { versions } from "./history.js";
import { liveTable } from "./list.js";
import { poll } from "./live.js";
import { logs } from "./logs.js";
import { update } from "./update.js";
import { plots } from "./usage.js";

/**
 * @typedef {import("./api.js").Reference} Reference
 * @typedef {import("./api.js").View} View
 * @typedef {{row: import("./api.js").Row, labels: Record<string, string>, selector: ?string, owners: Reference[],
 *   uid: string, staticUid: ?string, resourceVersion: string, containers: string[], defaultContainer: ?string,
 *   pod: ?{containers: string[][], volumes: string[][]}, yaml: string}} Details
 */

/** @param {Details} details */
function heading({ row, labels, owners }) {
  const value = (term, text) => (term === "Node" && text ? link({ kind: "Node", namespace: "", name: text }) : visible(text));
  return [
    el("h1", {}, el("span", { class: "soft" }, `${shortKind(row.kind)} `), visible(row.name), pill(row)),
    facts([["Namespace", row.namespace], ["Owner", owners.map((owner) => [kindAndName(owner), " "])],
      ...row.cells.map(([term, text]) => [term, value(term, text)]), ["Age", age(row.time)]]),
    el("p", { class: "labels" }, Object.entries(labels).map(([key, value]) => el("code", {}, `${key}=${value}`))),
  ];
}

/** @param {Details} details */
function podTables({ pod }) {
  const card = (title, headings, rows) => rows.length > 0 && el("section", { class: "card" }, el("h2", {}, title),
    table("", headings.map((heading) => [heading, "text"]), rows.map((cells) => cells.map(visible))));
  if (!pod) return [];
  return [
    card("Containers", ["Name", "Image", "State", "Restarts", "Ports"], pod.containers),
    card("Volumes", ["Name", "Source", "Mounted at"], pod.volumes),
  ];
}

/**
 * @param {AbortSignal} signal
 * @param {Reference} object
 * @param {Details} details
 * @param {Element} tables a pod's containers and volumes, which the caller keeps current
 */
function summary(signal, object, { row, selector, uid, staticUid }, tables) {
  const { kind, namespace, name } = row;
  const explanation = el("div");
  poll(signal, explanation, 5000, async () => update(explanation, findings(await get("explanation", object, signal))));
  const pods = (query) => liveTable(signal, "Pods", { kinds: "Pod", namespace, ...query }, { withCauses: kind === "Node" }).card;
  // The events of objects outside namespaces are in `default`.
  const events = { kinds: "Event", namespace: namespace || "default", about: `${shortKind(kind)}/${name}`, uids: `${uid},${staticUid ?? ""}`, sort: "age" };
  return [
    explanation,
    tables,
    kind === "Node" && [plots(signal, "the node", { nodes: true, name }), pods({ node: name })],
    kind === "Pod" && plots(signal, "the pod", { namespace, name }),
    selector && [plots(signal, "its pods", { namespace, labels: selector }), pods({ labels: selector })],
    liveTable(signal, "Events", events).card,
  ];
}

/** @param {View} view */
export function object(view) {
  const { session, parameters, signal } = view;
  const [kind, namespace, name] = ["kind", "namespace", "name"].map((field) => parameters.get(field) ?? "");
  const id = { kind, namespace, name };
  const tabs = { summary: "Summary", ...(kind === "Pod" ? { logs: "Logs" } : {}), yaml: "YAML", history: "History" };
  const tab = Object.hasOwn(tabs, parameters.get("tab")) ? parameters.get("tab") : "summary";
  const reveal = parameters.has("reveal") && session.showsSecrets;
  const head = el("div");
  const body = el("div");
  const tables = el("div");
  const yaml = el("pre", { tabindex: 0 });
  // Unlike the other tabs, the history is there without the object.
  const history = tab === "history" && versions(view, { ...id, reveal });
  const contents = {
    summary: (signal, details) => summary(signal, id, details, tables),
    logs: (signal, details) => logs(signal, id, details),
    yaml: () => el("section", { class: "card" }, yaml),
    history: () => null,
  };
  /** @type {?{uid: string, end: AbortController}} The object that the body is about. */
  let shown = null;

  /** @param {?Details} details */
  function drawBody(details) {
    if (shown?.uid === details?.uid) return;
    shown?.end.abort();
    shown = details && { uid: details.uid, end: new AbortController() };
    body.replaceChildren(el("div", {}, details && contents[tab](AbortSignal.any([signal, shown.end.signal]), details)));
  }

  poll(signal, head, 2000, async () => {
    try {
      const details = await get("object", { ...id, reveal }, signal);
      update(head, heading(details));
      update(tables, podTables(details));
      if (tab === "yaml") update(yaml, lines(details.yaml));
      drawBody(details);
      if (history) history.follow(details.resourceVersion);
    } catch (error) {
      drawBody(null);
      if (history) history.follow(error.status === 404 ? "deleted" : null);
      throw error;
    }
  });
  const links = Object.entries(tabs).map(([other, text]) => el("a", { href: address(id, { tab: other }), "aria-current": other === tab && "page" }, text));
  const secrecy = kind === "Secret" && tab !== "summary" && el("p", { class: "soft" }, session.showsSecrets
    ? el("a", { href: address(id, reveal ? { tab } : { tab, reveal: "" }) }, reveal ? "Hide the values" : "Show the values")
    : "The values are hidden. To see them, start rudder console with --show-secrets.");
  return [head, el("nav", { class: "tabs", "aria-label": "Parts of the object" }, links), secrecy, body, history && history.node];
}
