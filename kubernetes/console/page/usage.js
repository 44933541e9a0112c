// The plots of CPU and memory.

import { get, poll, update } from "./api.js";
import { size } from "./bytes.js";
import { el } from "./dom.js";
import { cpu } from "./format.js";
import { plot } from "./plot.js";

/**
 * @param {AbortSignal} signal
 * @param {string} subject for the titles
 * @param {{nodes?: boolean, namespace?: string, name?: string, labels?: string}} filter what is added up
 * @param {() => ?import("./api.js").Usage} [allocatable]
 */
export function plots(signal, subject, filter, allocatable = () => null) {
  const node = el("div", { class: "plots" });
  const message = (text) => el("section", { class: "card" }, el("h2", {}, "CPU and memory"), el("p", { class: "empty" }, text));
  poll(signal, node, 2000, async () => {
    let points;
    try {
      points = await get("usage", filter, signal);
    } catch (error) {
      update(node, message(`No metrics from metrics.k8s.io: ${error.message}`));
      return;
    }
    if (points.length === 0) {
      update(node, message("No samples yet. What runs is sampled every 10 seconds."));
      return;
    }
    const limit = allocatable();
    const of = (field, write, unit) => (limit?.[field] ? `, of ${write(limit[field])}${unit}` : "");
    update(node,
      plot(`CPU of ${subject}`, [["cpu", `Used${of("cpu", cpu, " cores")}:`]], cpu, points),
      plot(`Memory of ${subject}`, [["memory", `Used${of("memory", size, "")}:`]], size, points, { base: 1024 }));
  });
  return node;
}
