// An object's versions, each as a diff against the one before.

import { failure, get, update } from "./api.js";
import { diff, shortened } from "./diff.js";
import { el, notice } from "./dom.js";
import { checkbox, visible } from "./format.js";

/** @typedef {{revision: number, time: ?string, manager: ?string, changed: ?string[], before: ?string, yaml: string}} Version */

const CLASSES = { "+": "added", "-": "removed", "…": "gap" };
const FIELDS_SHOWN = 2;

/** @param {Version} version */
const isStatusOnly = ({ changed }) => changed?.every((field) => field.split(".")[0] === "status") ?? false;

/** @param {Version} version */
const origin = ({ revision, time, manager }) => [time ? new Date(time).toLocaleString() : `version ${revision}`, manager && ` by ${visible(manager)}`];

/** @param {Version} version */
function changes({ before, yaml }) {
  const lines = (text) => visible(text).trimEnd().split("\n");
  if (before === null) return el("pre", {}, visible(yaml));
  return el("pre", { class: "diff" }, shortened(diff(lines(before), lines(yaml))).map(([mark, line]) => el("span", { class: CLASSES[mark] }, `${mark} ${line}`)));
}

/**
 * @param {import("./api.js").View} view
 * @param {import("./api.js").Reference & {reveal: boolean}} object
 */
export function versions({ session, signal }, object) {
  const node = el("div", {}, el("p", { class: "empty" }, "Loading…"));
  const ends = {
    limit: "Older versions are left out. On a server, rudder history shows all.",
    compacted: session.hasArchive
      ? "This is as far back as the backups go."
      : "The store keeps versions for 5 to 10 minutes. On a server, rudder console --backups also shows older ones.",
  };

  /** @param {{versions: Version[], end: string, archiveError: ?string}} history */
  function draw({ versions, end, archiveError }) {
    const detail = el("section", { class: "card" });
    const what = ({ changed }) => {
      if (changed === null) return end === "created" ? "created" : "oldest known version";
      const more = changed.length > FIELDS_SHOWN ? [`${changed.length - FIELDS_SHOWN} more`] : [];
      return visible([...changed.slice(0, FIELDS_SHOWN), ...more].join(", "));
    };
    const choose = (index) => {
      buttons.forEach((button, i) => button.setAttribute("aria-pressed", i === index));
      update(detail, el("h2", {}, `Resource version ${versions[index].revision}`), changes(versions[index]));
    };
    const buttons = versions.map((version, index) => el("button", { onclick: () => choose(index) },
      what(version), el("span", { class: "sub" }, origin(version))));
    const items = buttons.map((button) => el("li", {}, button));
    const hideStatus = (isHidden) => items.forEach((item, i) => item.toggleAttribute("hidden", isHidden && isStatusOnly(versions[i])));
    choose(0);
    update(node, archiveError && notice("warn", `The backups cannot be read: ${archiveError}`), el("div", { class: "split" },
      el("section", { class: "card" }, el("h2", {}, "Versions"),
        versions.some(isStatusOnly) && el("div", { class: "filters" }, checkbox("Hide changes of the status", false, hideStatus)),
        el("ul", { class: "versions" }, items),
        !archiveError && ends[end] && el("p", { class: "sub" }, ends[end])),
      detail));
  }

  get("history", object, signal).then(draw, (error) => update(node, failure(error)));
  return node;
}
