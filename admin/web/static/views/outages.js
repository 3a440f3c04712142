// Combines the warnings that one failed machine causes into one alert.

import { h } from "../dom.js";
import { plural } from "../format.js";
import { callout } from "../ui.js";

/** @typedef {{level: string, code: string, text: string, machine?: string}} Warning */

/**
 * @param {Warning[]} warnings Most severe first.
 * @returns {Warning[][]} One list per alert, in the same order.
 */
export function byMachine(warnings) {
  const alerts = new Map();
  for (const w of warnings) alerts.set(w.machine ?? w, [...alerts.get(w.machine ?? w) ?? [], w]);
  return [...alerts.values()];
}

/** @param {Warning[]} warnings */
export function machineAlert(warnings) {
  const [{ machine }] = warnings;
  const servers = warnings.filter((w) => w.code === "server-down").length;
  const critical = warnings.filter((w) => w.level !== "degraded");
  const others = warnings.filter((w) => w.level === "degraded");
  const line = (/** @type {Warning} */ w) => h("p", {}, w.text);
  return h("div", { key: `machine ${machine}` }, callout(critical.length > 0 ? "alarm" : "warning",
    h("p", { class: "strong" }, `Machine ${machine} is unreachable`, servers > 0 && `, with ${plural(servers, "Redis server")}`),
    critical.map(line),
    h("p", {}, "Check that the machine, its processes and its network are up. ", h("a", { href: "#/machines" }, "Go to Machines")),
    others.length > 0 && h("details", { class: "more" }, h("summary", {}, "Details, and how to replace it"), others.map(line))));
}
