// Machines: each node or host with the Redis servers on it.

import { addNode } from "../actions/join.js";
import { cancelTask, drain, restart, scale, undrain } from "../actions/machines.js";
import { h } from "../dom.js";
import { bytes, plural } from "../format.js";
import { Resource } from "../resource.js";
import { store } from "../store.js";
import { button, callout, card, groupChip, lamp, page, withData } from "../ui.js";
import { removeButton } from "./nodes.js";

/**
 * @typedef {{addr: string, group: number, role: ?string, state: string, error: ?string, external?: boolean}} Server
 * @typedef {{id: string, addr: string, zone: string, site?: string, up: ?boolean}} Member
 * @typedef {{node: string, up: boolean, capacity: number, memory_bytes: number, version: ?string, drain: ?string, drained: boolean,
 *   problem: ?string, servers: Server[]}} Managed
 * @typedef {{live: boolean, settled: boolean, groups: number, replicas: number, task: ?{kind: string, state: string, reason: ?string},
 *   activity: string[], blocked: string[], machines: Managed[]}} Fleet
 * @typedef {{host: string, node?: Member, managed?: Managed, servers: Server[]}} Machine
 */

/** @type {Resource<Fleet>} */
const fleet = new Resource("/servers");

export const machines = {
  title: "Machines",
  needs: ["nodes", "groups", "overview"],
  every: 2_000,
  poll: () => fleet.load(),
  render: () => page({ title: "Machines", lead: "Nodes and the Redis servers on them.", actions: actions(fleet.value) },
    fleet.render((f) => withData(["nodes", "groups"], (nodes, groups) =>
      [progress(f), h("div", { class: "machines", key: "machines" }, arrange(f, nodes, groups).map(machineCard))]))),
};

/** @param {Fleet} f */
const hasServers = (f) => f.machines.some((m) => m.servers.length > 0);

/** @param {Fleet | undefined} f */
function actions(f) {
  if (!f) return null;
  const disabled = !f.live || f.machines.length === 0 || f.task?.state === "running";
  const size = { groups: f.groups || f.machines.length, replicas: hasServers(f) ? f.replicas : Math.min(1, f.machines.length - 1) };
  return [
    button("Restart servers…", { role: "operate", click: restart, disabled: disabled || !hasServers(f) }),
    button("Add node…", { role: "admin", click: addNode, name: "plus" }),
    button("Scale…", { role: "operate", click: () => scale(size), kind: "primary", disabled }),
  ];
}

/** @param {Fleet} f */
function progress(f) {
  const { task } = f;
  const running = task?.state === "running";
  if (!f.live) return callout("warning", h("p", {}, "The leader did not reply, so the state of managed servers is unknown."));
  if (f.machines.length === 0) {
    return callout("notice", h("p", {}, "To scale and drain from here, start the nodes with --servers."));
  }
  return h("div", { class: "health", key: "progress", role: "status" },
    f.settled && hasServers(f) && lamp("ok", `In sync: ${plural(f.groups, "group")}, ${plural(f.replicas, "replica")} each`),
    task?.state === "failed" && callout("warning", h("p", {}, `The last ${task.kind} failed: ${task.reason}`)),
    f.blocked.length > 0 && callout("warning", f.blocked.map((text) => h("p", {}, text))),
    (running || f.activity.length > 0) && callout("notice",
      running && h("p", { class: "strong" }, `A ${task.kind} is running.`),
      f.activity.map((text) => h("p", {}, text)),
      running && button("Stop…", { role: "operate", click: () => cancelTask(task.kind), of: `the ${task.kind}` })));
}

/** @param {string} addr */
const hostOf = (addr) => addr.replace(/:\d+$/, "");

/**
 * Lists an external server under the only node on its host, or else under the host.
 * @param {Fleet} f
 * @param {Member[]} nodes
 * @param {{id: number, servers: Server[]}[]} groups
 * @returns {Machine[]}
 */
function arrange(f, nodes, groups) {
  /** @type {Machine[]} */
  const list = nodes.map((node) => {
    const managed = f.machines.find((m) => m.node === node.id);
    return { host: hostOf(node.addr), node, managed, servers: [...managed?.servers ?? []] };
  });
  const listed = new Set(list.flatMap((m) => m.servers.map((s) => s.addr)));
  for (const g of groups) {
    for (const server of g.servers.filter((s) => !listed.has(s.addr))) {
      const host = hostOf(server.addr);
      const sameHost = list.filter((m) => m.host === host);
      let machine = sameHost.length === 1 ? sameHost[0] : sameHost.find((m) => !m.node);
      if (!machine) list.push(machine = { host, servers: [] });
      machine.servers.push({ ...server, group: g.id, external: true });
    }
  }
  return list;
}

/** @param {Machine} machine */
function machineCard({ host, node, managed, servers }) {
  return card({
    title: node?.id ?? host, id: node ? `machine-${node.id}` : `host-${host}`, kind: "machine",
    note: node ? [node.addr, node.site && `, site ${node.site}`, node.zone && `, zone ${node.zone}`] : "External servers", actions: node && nodeState(node, managed),
  },
  managed?.up && h("p", { class: "note" },
    [`${managed.servers.length} of ${plural(managed.capacity, "server")}`, `${bytes(managed.memory_bytes)} RAM`, managed.version].filter(Boolean).join(", ")),
  managed?.problem && callout("alarm", h("p", {}, managed.problem)),
  servers.length === 0 ? h("p", { class: "note" }, "No servers") : h("ul", {}, servers.toSorted((a, b) => a.group - b.group).map(serverRow)),
  node && h("div", { class: "actions" },
    managed && !managed.drain && button("Drain…", { role: "operate", click: () => drain(node.id), of: node.id }),
    managed?.drain && button("End drain…", { role: "operate", click: () => undrain(node.id), of: node.id }),
    removeButton(node)));
}

/**
 * @param {Member} node
 * @param {Managed} [managed]
 */
function nodeState(node, managed) {
  if (node.up === false) return lamp("alarm", "Unreachable");
  if (!managed?.drain) return node.up ? lamp("ok", "Up") : lamp("idle", "Unknown");
  return managed.drained ? lamp("notice", managed.drain === "all" ? "Ready to remove" : "Ready to reboot") : lamp("busy", "Draining");
}

/** @type {Record<string, string>} */
const levels = { ready: "ok", up: "ok", starting: "busy", started: "busy", syncing: "busy", removing: "idle", unknown: "idle", unavailable: "alarm", down: "alarm" };

/**
 * Returns the most severe problem of a server, which may respond and replicate nevertheless.
 * @param {Server} s
 */
function problemOf(s) {
  /** @type {import("./problems.js").Warning[]} */
  const warnings = store.data.overview?.warnings ?? [];
  return warnings.find((w) => w.level !== "notice"
    && (w.subject?.id === s.addr || (w.code === "refused" && w.group === s.group && s.role === "master")));
}

/** @param {Server} s */
function serverRow(s) {
  const problem = levels[s.state] === "ok" && problemOf(s);
  return h("li", {},
    h("div", {}, h("a", { href: `#/groups/${s.group}` }, groupChip(s.group)), " ", h("span", { class: s.role === "master" ? "strong" : null }, s.role),
      h("span", { class: "note block" }, s.addr, s.external && ", external")),
    problem ? lamp(problem.level === "degraded" ? "warning" : "alarm", "sick") : lamp(levels[s.state] ?? "warning", s.state),
    problem && h("p", { class: "note" }, problem.cause),
    s.error && h("p", { class: "note" }, s.error));
}
