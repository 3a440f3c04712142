// Problems with their evidence and remedies. Those that have one cause, such as a failed machine, are one alert.

import { command, commandLine } from "../command.js";
import { h } from "../dom.js";
import { plural } from "../format.js";
import { callout } from "../ui.js";

/**
 * @typedef {{condition: string, commands: string[][]}} Alternative
 * @typedef {{advice: string, commands?: string[][], alternatives?: Alternative[]}} Remedy
 * @typedef {{level: string, code: string, text: string, machine?: string, host?: string, subject?: {kind: string, id: string}, group?: number,
 *   cause?: string, evidence?: string[], remedy?: Remedy, caused_by?: {code: string, subject: {id: string}}}} Warning
 *   An older leader sends only the first four fields.
 */

/** @param {Warning[]} warnings Most severe first. */
export function problems(warnings) {
  /** @type {Map<string | Warning, Warning[]>} */
  const alerts = new Map();
  for (const w of warnings) {
    const cause = w.machine ?? warnings.find((c) => c.code === w.caused_by?.code && c.subject?.id === w.caused_by.subject.id) ?? w;
    alerts.set(cause, [...alerts.get(cause) ?? [], w]);
  }
  return [...alerts].map(([cause, list]) => {
    if (typeof cause !== "string") return problem(cause, list);
    return list.length > 1 ? machineAlert(list) : problem(list[0], list);
  });
}

/** @type {Record<string, string>} */
const levels = { down: "alarm", critical: "alarm", notice: "notice" };

/**
 * @param {Warning} w
 * @param {Warning[]} all The problem and its effects, most severe first.
 */
function problem(w, all) {
  const effects = all.filter((e) => e !== w);
  return h("div", {}, callout(levels[all[0].level] ?? "warning", h("p", { class: "strong" }, w.cause ?? w.text),
    effects.length > 0 && h("ul", { class: "consequences", "aria-label": "Effects" }, effects.map((e) => h("li", {}, e.cause))),
    details(w), link(w),
    effects.length > 0 && h("details", { class: "more" }, h("summary", {}, "Remedies for the effects"), effects.map(lines))));
}

/** @param {Warning} w */
const lines = (w) => [h("p", { class: "strong" }, w.cause ?? w.text), details(w)];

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
  return h("div", { key: `machine ${machine}` }, callout(levels[level] ?? "warning",
    h("p", { class: "strong" }, `Machine ${machine}${host ? ` at ${host}` : ""} is unreachable`, servers > 0 && `, with ${plural(servers, "Redis server")}`),
    urgent.map(lines),
    h("p", {}, "Check that the machine, its processes and its network are up. ", h("a", { href: "#/machines" }, "Go to Machines")),
    others.length > 0 && h("details", { class: "more" }, h("summary", {}, "Details, and how to replace it"), others.map(lines))));
}
