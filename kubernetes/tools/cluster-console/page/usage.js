// The plots of CPU and memory, against requests and capacity.

import { get } from "./api.js";
import { size } from "./bytes.js";
import { el } from "./dom.js";
import { cpu, visible } from "./format.js";
import { poll } from "./live.js";
import { plot } from "./plot.js";
import { update } from "./update.js";

/**
 * @typedef {import("./api.js").Usage} Usage
 * @typedef {{points: (Usage & {at: number})[], requests: ?Usage, capacity: ?Usage}} Samples
 */

/**
 * @param {string} title
 * @param {"cpu" | "memory"} field
 * @param {string} capacityName
 * @param {Samples} samples
 */
function against(title, field, capacityName, { points, requests, capacity }) {
  const [write, base] = field === "cpu" ? [cpu, 10] : [size, 1024];
  const [requested, available] = [requests?.[field], capacity?.[field]];
  // `plot` rounds its axis up, but not from 1. So values are given as shares of the capacity, or of what exceeds it.
  const top = available ? Math.max(available, requested ?? 0, ...points.map((point) => point[field])) : 1;
  const share = (value) => (value ? value / top : null);
  const percent = (value) => (available && value ? ` (${Math.round((100 * value) / available)} %)` : "");
  const lines = [["used", `Used${percent(points.at(-1)[field])}`], ["requested", `Requested${percent(requested)}`], ["available", capacityName]];
  const shares = points.map((point) => ({ at: point.at, used: point[field] / top, requested: share(requested), available: share(available) }));
  // Without the rounding, 1 GiB could come back as 1024 MiB.
  return plot(title, lines, (value) => write(Number((value * top).toPrecision(14))), shares, { base });
}

/**
 * @param {AbortSignal} signal
 * @param {string} subject for the titles
 * @param {{nodes?: boolean, namespace?: string, name?: string, labels?: string}} filter what is added up
 */
export function plots(signal, subject, filter) {
  const node = el("div", { class: "plots" });
  const message = (text) => el("section", { class: "card" }, el("h2", {}, "CPU and memory"), el("p", { class: "empty" }, text));
  poll(signal, node, 2000, async () => {
    let samples;
    try {
      samples = await get("usage", filter, signal);
    } catch (error) {
      update(node, message(`No metrics from metrics.k8s.io: ${visible(error.detail ?? error.message)}`));
      return;
    }
    if (samples.points.length === 0) {
      update(node, message("No samples yet. What runs is sampled every 10 seconds."));
      return;
    }
    const capacityName = filter.nodes ? "Allocatable" : "Limit";
    update(node, against(`CPU of ${subject}`, "cpu", capacityName, samples), against(`Memory of ${subject}`, "memory", capacityName, samples));
  });
  return node;
}
