// Elements from data. Text is always text: nothing here, or in any other file, makes HTML of a string.

/** @typedef {Node | string | number | false | null | undefined | Content[]} Content */

const SVG = "http://www.w3.org/2000/svg";

/**
 * @param {Content[]} content
 * @returns {Node[]}
 */
export const nodes = (content) => content.flat(Infinity).filter((child) => child || child === 0)
  .map((child) => (child instanceof Node ? child : new Text(child)));

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) node[name] = value;
    else node.setAttribute(name, value === true ? "" : value);
  }
  for (const child of nodes(children)) node.append(child);
  return node;
}

export const el = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

/** A table; columns are [heading, class], cells are nodes or text. A row is known by its first link. */
export function table(caption, columns, rows) {
  const cell = (content, i) => el("td", { "data-label": columns[i][0], class: columns[i][1] }, el("span", {}, content));
  const row = (cells) => {
    const node = el("tr", {}, cells.map(cell));
    node.dataset.key = node.querySelector("a")?.hash ?? "";
    return node;
  };
  return el("table", {},
    el("caption", {}, caption),
    el("thead", {}, el("tr", {}, columns.map(([name, kind]) => el("th", { scope: "col", class: kind }, name)))),
    el("tbody", {}, rows.map(row)));
}

export const notice = (kind, ...text) => el("p", { class: `notice ${kind}`, role: "alert" }, text);
