// Problems with their evidence and remedies. Those that one failed machine causes are one alert.

import { command, commandLine } from "../command.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { callout } from "../ui.js";

/**
 * @typedef {{condition: string, commands: string[][]}} Alternative
 * @typedef {{advice: string, commands?: string[][], alternatives?: Alternative[]}} Remedy
 * @typedef {{level: string, code: string, text: string, machine?: string, host?: string, subject?: {kind: string, id: string}, group?: number,
 *   cause?: string, evidence?: string[], remedy?: Remedy}} Warning An older leader sends only the first four fields.
 */

/** @param {Warning[]} warnings Most severe first. */
export function problems(warnings) {
  /** @type {Map<string | Warning, Warning[]>} */
  const alerts = new Map();
  for (const w of warnings) alerts.set(w.machine ?? w, [...alerts.get(w.machine ?? w) ?? [], w]);
  return [...alerts.values()].map((list) => (list.length > 1 ? machineAlert(list) : problem(list[0])));
}

/** @type {Record<string, string>} */
const levels = { down: "alarm", critical: "alarm", notice: "notice" };

/** @param {Warning} w */
function problem(w) {
  return h("div", {}, callout(levels[w.level] ?? "warning", h("p", { class: "strong" }, w.cause ?? w.text), details(w), link(w)));
}

/** @param {Warning} w */
function details({ evidence, remedy }) {
  return remedy && [
    evidence?.length > 0 && h("ul", { class: "consequences" }, evidence.map((text) => h("li", {}, text))),
    step(remedy.advice, remedy.commands),
    remedy.alternatives?.map((a) => step(a.condition, a.commands)),
  ];
}

/**
 * @param {string} text
 * @param {string[][]} [commands]
 */
function step(text, commands = []) {
  return [text && h("p", {}, text, commands.length > 0 && ", run in redis-cli:"), commands.map((args) => command(commandLine(args)))];
}

/** @type {Record<string, string>} */
const viewsByKind = { node: "Nodes", job: "Jobs" };

/** @type {Record<string, string[]>} */
const viewsByCode = {
  Machines: ["automation-blocked", "automation-paused", "task-failed", "supervisor", "memory-overcommitted", "shared-host", "shared-zone"],
  Slots: ["slots-unassigned", "cross-slot", "script-keys", "colocation-skew", "colocation-full"],
  Nodes: ["voters-few", "voters-even", "nonvoters", "unconfirmed", "versions"],
  Sites: ["site-unreachable", "site-abandoned", "standby-incomplete", "standby-lag"],
  Groups: ["masters-down", "refused"],
};

/** @param {Warning} w */
function link({ code, group, subject }) {
  if (group) return h("a", { href: `#/groups/${group}` }, `Go to group ${group}`);
  const view = Object.keys(viewsByCode).find((name) => viewsByCode[name].includes(code)) ?? viewsByKind[subject?.kind];
  return view && h("a", { href: `#/${view.toLowerCase()}` }, `Go to ${view}`);
}

/** @param {Warning[]} warnings */
function machineAlert(warnings) {
  const [{ machine, host, level }] = warnings;
  const servers = warnings.filter((w) => w.code === "server-down").length;
  const urgent = warnings.filter((w) => w.level !== "degraded" || w.code === "node-awaited");
  const others = warnings.filter((w) => !urgent.includes(w));
  const lines = (/** @type {Warning} */ w) => [h("p", { class: "strong" }, w.cause ?? w.text), details(w)];
  return h("div", { key: `machine ${machine}` }, callout(levels[level] ?? "warning",
    h("p", { class: "strong" }, `Machine ${machine}${host ? ` at ${host}` : ""} is unreachable`, servers > 0 && `, with ${plural(servers, "Redis server")}`),
    urgent.map(lines),
    h("p", {}, "Check that the machine, its processes and its network are up. ", h("a", { href: "#/machines" }, "Go to Machines")),
    others.length > 0 && h("details", { class: "more" }, h("summary", {}, "Details, and how to replace it"), others.map(lines))));
}
