// One key: its versions, and what each changed.

import { call, get } from "./api.js";
import { count, dump, fromBase64, shown, size, toBase64, toUrlBase64 } from "./bytes.js";
import { changedLines } from "./diff.js";
import { el, notice } from "./dom.js";
import { failure, poll } from "./live.js";
import { parameters, remember } from "./place.js";
import { link } from "./range.js";
import { update } from "./update.js";
import { readable } from "./value.js";

/**
 * @typedef {{revision: number, value: ?string, version: number, create_revision: number, lease: string}} Version
 *   The value is in base64, and null for a delete.
 * @typedef {{versions: Version[], more: boolean, compacted: number}} History The newest version comes first.
 */

const PAUSE_MS = 2000;

/** @param {import("./app.js").View} view */
export function key({ range: { start: name }, signal }) {
  const body = el("div");
  /** @type {?History} */
  let known = null;
  /** The revision of the key's last put, or undefined while it does not exist. */
  let modified;
  /** Zero stands for the newest version. */
  let chosen = Number(parameters().get("revision")) || 0;

  /** @type {(before: number) => Promise<History>} */
  const read = (before) => get("history", { key: toUrlBase64(name), before }, signal);

  async function readOlder() {
    const newer = known;
    const page = await read(newer.versions.at(-1).revision);
    // Another click, or a refresh, may have been faster.
    if (known === newer) known = { ...page, versions: [...newer.versions, ...page.versions] };
  }

  async function draw() {
    // The chosen version is compared with the one before it.
    while (known.more && known.versions.at(-1).revision >= (chosen || known.versions[0].revision)) await readOlder();
    update(body, versions(known, chosen, choose, () => readOlder().then(draw).catch(fail)));
  }

  /** @param {number} revision */
  function choose(revision) {
    chosen = revision;
    remember({ revision });
    draw().catch(fail);
  }

  /** @param {Error} error */
  function fail(error) {
    known = null;
    update(body, failure(error));
  }

  async function refresh() {
    const { kvs } = await call("kv/range", { key: toBase64(name), keys_only: true, serializable: true }, signal);
    if (known && modified === kvs?.[0].mod_revision) return;
    const page = await read(0);
    const joint = known?.versions.findIndex(({ revision }) => revision === page.versions.at(-1)?.revision) ?? -1;
    known = page.more && joint >= 0 ? { ...known, versions: [...page.versions, ...known.versions.slice(joint + 1)] } : page;
    modified = kvs?.[0].mod_revision;
    await draw();
  }

  poll(signal, body, PAUSE_MS, () => refresh().catch(fail));
  const folder = name.subarray(0, name.lastIndexOf(0x2f) + 1);
  return [el("p", { class: "crumbs" }, link("keys", folder, `Keys in ${shown(folder) || "all"}`)), el("h1", { class: "mono" }, shown(name)), body];
}

/**
 * @param {History} history
 * @param {number} chosen
 * @param {(revision: number) => void} choose
 * @param {() => void} showOlder
 */
function versions({ versions, more, compacted }, chosen, choose, showOlder) {
  if (versions.length === 0) return notice("warn", "There is no such key, and no history of it above the compacted revision.");
  const index = Math.max(0, versions.findIndex(({ revision }) => revision === chosen));
  const item = ({ revision, value, version }, i) => el("li", { "data-key": revision },
    el("button", { "aria-pressed": String(i === index), onclick: () => choose(revision) }, `Revision ${count(revision)}`,
      el("span", { class: "sub" }, value === null ? "deleted" : `version ${count(version)}, ${size(Math.floor((value.length * 3) / 4))}`)));
  return el("div", { class: "split" },
    el("section", { class: "card" },
      el("h2", {}, "History"),
      el("ul", { class: "versions" }, versions.map(item)),
      more && el("button", { class: "quiet", onclick: showOlder }, "Older"),
      compacted > 0 && !more && el("p", { class: "soft" }, `What was before revision ${count(compacted)} is compacted.`)),
    el("section", { class: "card", "aria-live": "polite" }, details(versions[index], versions[index + 1])));
}

/**
 * @param {Version} version
 * @param {Version} [before]
 */
function details(version, before) {
  const title = el("h2", {}, `Revision ${count(version.revision)}`);
  if (version.value === null) return [title, el("p", {}, "The key was deleted."), before && changes(before, version, [])];
  const { kind, facts, lines } = readable(fromBase64(version.value));
  const all = [["Format", kind], ...facts, ["Created at", count(version.create_revision)], ["Lease", version.lease === "0" ? "none" : version.lease]];
  return [
    title,
    el("dl", { class: "facts" }, all.map(([term, value]) => el("div", {}, el("dt", {}, term), el("dd", {}, value)))),
    before && changes(before, version, lines),
    el("h2", {}, "Value"),
    el("pre", { tabindex: "0", "aria-label": "Value" }, lines.join("\n")),
  ];
}

/**
 * @param {Version} before
 * @param {Version} version
 * @param {string[]} lines the value of `version`
 */
function changes(before, version, lines) {
  if (before.value === version.value) return el("p", { class: "soft" }, "The value is that of the revision before.");
  const old = fromBase64(before.value);
  const oldLines = before.value === null ? [] : readable(old).lines;
  // Values can differ in what is not shown, such as the spaces between the parts of JSON.
  const looksSame = oldLines.length === lines.length && oldLines.every((line, i) => line === lines[i]);
  return [
    el("h2", {}, `Changes since revision ${count(before.revision)}`),
    looksSame ? changedLines(dump(old), dump(fromBase64(version.value))) : changedLines(oldLines, lines),
    el("p"),
  ];
}
