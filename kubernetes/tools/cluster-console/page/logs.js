// The end of a container's log, which follows new lines.

import { get, poll, update } from "./api.js";
import { el, notice } from "./dom.js";
import { checkbox, select, visible } from "./format.js";

/**
 * @param {AbortSignal} signal
 * @param {import("./api.js").Reference} pod
 * @param {string[]} containers
 */
export function logs(signal, pod, containers) {
  const card = el("section", { class: "card" });
  const lines = el("pre", { class: "log", tabindex: 0 });
  const query = { ...pod, container: containers[0], previous: false };
  let loading = new AbortController();

  function change(changes) {
    Object.assign(query, changes);
    loading.abort();
    loading = new AbortController();
    const either = AbortSignal.any([signal, loading.signal]);
    card.replaceChildren();
    poll(either, card, 2000, async () => {
      const { text, isCut } = await get("logs", query, either);
      // New text would move the lines that are being read or copied.
      const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 20;
      if (lines.isConnected && (!isAtEnd || getSelection().type === "Range")) return;
      lines.textContent = visible(text) || "The log is empty.";
      update(card, isCut && notice("warn", "These lines are longer than 4 MiB, so the newest are missing. Use kubectl logs."), lines);
      lines.scrollTop = lines.scrollHeight;
    });
  }

  change({});
  return [el("div", { class: "filters" },
    select("Container", containers.map((name) => [name, name]), query.container, (container) => change({ container })),
    checkbox("Before the last restart", false, (previous) => change({ previous })),
    el("span", { class: "soft" }, "The last 1,000 lines. Scrolling up pauses them.")), card];
}
