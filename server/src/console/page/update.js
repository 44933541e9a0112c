// Changes the page to new content in place, so that a refresh keeps the selection, the focus and scroll positions.

import { diff } from "./diff.js";
import { nodes } from "./dom.js";

/** The events that the pages' elements listen to. */
const HANDLERS = ["onclick", "onchange", "onsubmit"];

/**
 * Nodes with the same identity stand for each other. `data-key` tells apart the rows of a list.
 * @param {Node} node
 */
const identity = (node) => `${node.nodeName} ${node.getAttribute?.("class") ?? ""} ${node.dataset?.key ?? ""}`;

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function patch(old, fresh) {
  if (old instanceof Text) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    // The content security policy forbids setting this attribute.
    else if (name === "style") old.style.cssText = fresh.style.cssText;
    else old.setAttribute(name, value);
  }
  for (const handler of HANDLERS) old[handler] = fresh[handler];
  patchChildren(old, [...fresh.childNodes]);
}

/**
 * @param {Element} parent
 * @param {Node[]} fresh
 */
function patchChildren(parent, fresh) {
  let old = parent.firstChild;
  let index = 0;
  for (const [mark] of diff([...parent.childNodes].map(identity), fresh.map(identity))) {
    if (mark === "+") {
      parent.insertBefore(fresh[index++], old);
      continue;
    }
    const next = old.nextSibling;
    if (mark === "-") old.remove();
    else patch(old, fresh[index++]);
    old = next;
  }
}

/**
 * Makes the children of `node` equal to `content`. That must be newly made, since it may be copied and not inserted.
 * @param {Element} node
 * @param {...import("./dom.js").Content} content
 */
export function update(node, ...content) {
  const focused = node.contains(document.activeElement) ? document.activeElement : null;
  patchChildren(node, nodes(content));
  // A row that has moved is a new node.
  if (focused?.href && !focused.isConnected) {
    [...node.querySelectorAll("a")].find((link) => link.href === focused.href)?.focus({ preventScroll: true });
  }
}
