// The keys of a prefix or a range, page by page.

import { call } from "./api.js";
import { count, fromBase64, many, toUrlBase64 } from "./bytes.js";
import { el, table } from "./dom.js";
import { poll } from "./live.js";
import { addressWith, parameters } from "./place.js";
import { asRequested, failureWithChoices, link, prefixForm } from "./range.js";
import { update } from "./update.js";

const PAGE = 100;
const PAUSE_MS = 5000;
const COLUMNS = [["Key", "key"], ["Version", "number"], ["Modified at", "number"], ["Created at", "number"], ["Lease", "number"]];

/** @param {import("./app.js").View} view */
export function keys({ range, signal }) {
  const list = el("div");
  const from = parameters().get("from");
  // A serializable read needs no quorum. The key after the page's last is where the next page begins.
  const request = { ...asRequested(range), ...(from && { key: from }), limit: PAGE + 1, keys_only: true, serializable: true };
  poll(signal, list, PAUSE_MS, async () => {
    const shown = call("kv/range", request, signal).then((answer) => page(answer, Boolean(from)));
    update(list, await shown.catch((error) => failureWithChoices(error, "keys", signal)));
  });
  return [el("h1", {}, "Keys"), prefixForm("keys", range), list];
}

/**
 * @param {{kvs?: Record<string, string>[], count?: string}} answer
 * @param {boolean} isLater whether other pages come before this one
 */
function page({ kvs = [], count: left = 0 }, isLater) {
  const rows = kvs.slice(0, PAGE).map((kv) => [
    link("key", fromBase64(kv.key)), count(kv.version), count(kv.mod_revision), count(kv.create_revision),
    kv.lease && kv.lease !== "0" ? BigInt(kv.lease).toString(16) : "–",
  ]);
  const caption = isLater ? `${many(left, "key")} from here on` : many(left, "key");
  const turn = (from) => () => location.assign(addressWith({ from }));
  return [
    el("section", { class: "card" }, rows.length > 0 ? table(caption, COLUMNS, rows) : el("p", { class: "soft" }, "There is no such key.")),
    el("div", { class: "choices" },
      isLater && el("button", { class: "quiet", onclick: turn(null) }, "First page"),
      kvs.length > PAGE && el("button", { onclick: turn(toUrlBase64(fromBase64(kvs[PAGE].key))) }, "Next page")),
  ];
}
