// Changes as they happen.

import { Refused, refused, stream } from "./api.js";
import { count, fromBase64, many } from "./bytes.js";
import { el, notice } from "./dom.js";
import { failure, pause } from "./live.js";
import { asRequested, failureWithChoices, link, prefixForm } from "./range.js";
import { update } from "./update.js";
import { readable } from "./value.js";

const SHOWN_MAX = 200;
const LINES_MAX = 6;
const RETRY_PAUSE_MS = 1000;

/** @param {import("./app.js").View} view */
export function watch({ range, signal: left, overview }) {
  const stop = new AbortController();
  const signal = AbortSignal.any([left, stop.signal]);
  const state = el("p", { class: "soft", role: "status" }, "Connecting…");
  const problem = el("div");
  const gap = el("div");
  const list = el("ul", { class: "events" });
  const button = el("button", { class: "quiet", onclick: () => stop.abort() }, "Stop");
  let seen = 0;
  /** The revision at which the next stream begins. Zero stands for the present. */
  let next = 0;
  let connection = new AbortController();

  /** @param {string} activity */
  function showState(activity) {
    const events = seen === 0 ? "Nothing has changed yet." : `${many(seen, "event")}.`;
    update(state, `${activity} ${events}${seen > SHOWN_MAX ? ` The newest ${SHOWN_MAX} are shown.` : ""}`);
  }

  /**
   * @param {number} revision
   * @param {string} reason
   */
  function skipTo(revision, reason) {
    next = revision;
    update(gap, notice("warn", `Changes before revision ${count(revision)} may be missing: ${reason}.`));
    connection.abort();
  }

  function receive({ header, created, canceled, cancel_reason: reason, compact_revision: compacted, events = [] }) {
    if (Number(compacted) > 0) return skipTo(Number(compacted), "they were compacted while the watch was interrupted");
    if (canceled) throw refused(reason || "The watch was cancelled.");
    const present = Number(header.revision);
    if (created && present + 1 < next) return skipTo(present + 1, "the member has gone back to an earlier revision");
    if (events.length > 0) next = Number(events.at(-1).kv.mod_revision) + 1;
    next ||= present + 1;
    seen += events.length;
    list.prepend(...events.slice(-SHOWN_MAX).reverse().map(shownEvent));
    while (list.children.length > SHOWN_MAX) list.lastChild.remove();
    update(problem);
    showState("Watching.");
  }

  async function follow() {
    while (!signal.aborted) {
      connection = new AbortController();
      const either = AbortSignal.any([signal, connection.signal]);
      const create = { create_request: { ...asRequested(range), start_revision: next } };
      const error = await stream("watch", create, either, receive).catch((error) => error);
      if (either.aborted) continue;
      if (error instanceof Refused && error.message.includes("permission denied")) {
        update(problem, await failureWithChoices(error, "watch", signal));
        break;
      }
      connection.abort();
      update(problem, error && failure(error));
      showState("Reconnecting…");
      await pause(RETRY_PAUSE_MS);
    }
    stop.abort();
    showState("Stopped.");
    button.disabled = true;
  }

  // As in etcd, a watch is authorized only when it is created.
  let authRevision = overview().auth_revision;
  addEventListener("overview", () => {
    if (authRevision !== overview().auth_revision) connection.abort();
    authRevision = overview().auth_revision;
  }, { signal });
  follow();
  return [el("h1", {}, "Watch"), prefixForm("watch", range), problem, gap, el("div", { class: "choices" }, button), state,
    el("section", { class: "card", "aria-label": "Events, newest first" }, list)];
}

function shownEvent({ type = "PUT", kv }) {
  const isDelete = type === "DELETE";
  const value = isDelete ? null : readable(fromBase64(kv.value));
  const lines = value?.lines ?? [];
  const rest = lines.length > LINES_MAX ? [`… ${many(lines.length - LINES_MAX, "more line")}`] : [];
  return el("li", {},
    el("span", { class: `pill ${isDelete ? "bad" : "plain"}` }, isDelete ? "Delete" : "Put"), " ",
    el("span", { class: "mono" }, link("key", fromBase64(kv.key))), " ",
    el("span", { class: "soft" }, `revision ${count(kv.mod_revision)}`),
    value && el("pre", {}, [...lines.slice(0, LINES_MAX), ...rest].join("\n")));
}
