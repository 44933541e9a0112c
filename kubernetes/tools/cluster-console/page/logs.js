// The end of a container's log, which follows new lines.

import { get } from "./api.js";
import { el, notice } from "./dom.js";
import { checkbox, lines, select } from "./format.js";
import { poll } from "./live.js";
import { parameters, remember } from "./place.js";
import { update } from "./update.js";

/**
 * @param {AbortSignal} signal
 * @param {import("./api.js").Reference} pod
 * @param {{containers: string[], defaultContainer: ?string}} details
 */
export function logs(signal, pod, { containers, defaultContainer }) {
  const card = el("section", { class: "card" });
  const container = [parameters().get("container"), defaultContainer].find((name) => containers.includes(name)) ?? containers[0];
  const query = { ...pod, container, previous: parameters().get("previous") === "true" };
  let loading = new AbortController();

  /** @param {{container?: string, previous?: boolean}} changes */
  function change(changes) {
    Object.assign(query, changes);
    remember(changes);
    loading.abort();
    loading = new AbortController();
    const either = AbortSignal.any([signal, loading.signal]);
    card.replaceChildren();
    poll(either, card, 2000, async () => {
      const { text, isCut } = await get("logs", query, either);
      // New text would move the lines that are being read.
      const old = card.querySelector(".log");
      if (old && old.scrollHeight - old.scrollTop - old.clientHeight >= 20) return;
      update(card, isCut && notice("warn", "These lines are longer than 4 MiB, so the newest are missing. Use kubectl logs."),
        el("pre", { class: "log", tabindex: 0 }, lines(text || "The log is empty.")));
      const log = card.querySelector(".log");
      log.scrollTop = log.scrollHeight;
    });
  }

  change({});
  return [el("div", { class: "filters" },
    select("Container", containers.map((name) => [name, name]), container, (container) => change({ container })),
    checkbox("Before the last restart", query.previous, (previous) => change({ previous })),
    el("span", { class: "soft" }, "The last 1,000 lines. Scrolling up pauses them.")), card];
}
