// Overview: are clients all right, what is wrong and where to mend it, what has just
// happened, and the figures behind that.

import { h } from "../dom.js";
import { chart, pickRange } from "../charts.js";
import { ago, brief, bytes, count, dash, micros, plural, when } from "../format.js";
import { card, callout, choice, fact, lamp, page, rangeChoice, tile, withData } from "../ui.js";
import { problems } from "./problems.js";
import { redraw, store } from "../store.js";

let scope = "cluster";

const healths = {
  ok: ["ok", "All slots are served"],
  degraded: ["warning", "Something needs attention"],
  critical: ["alarm", "Some keys are unavailable"],
  down: ["alarm", "All keys are unavailable"],
};

export const overview = {
  title: "Overview",
  needs: ["overview", "groups"],
  render: () => page({ title: "Overview" },
    withData(["overview"], (o) => [warnings(o), figures(o), headroom(o.headroom ?? {}), errors(o.totals?.errors ?? []), recent(o.recent ?? []), charts(), facts(o)])),
};

function warnings(o) {
  const [level, words] = healths[o.health] ?? ["idle", o.health];
  const fresh = store.data.groups?.length === 0;
  // A cluster without groups gets the next step to take instead of this warning.
  const urgent = o.warnings.filter((w) => (w.level !== "notice" || w.caused_by) && !(fresh && w.code === "slots-unassigned"));
  const notices = o.warnings.filter((w) => w.level === "notice" && !w.caused_by);
  return h("section", { class: "health", "aria-label": "Health", key: "health" },
    h("p", { class: `headline ${level}` }, lamp(level, words)),
    fresh && callout("notice",
      h("p", { class: "strong" }, "There are no servers yet."),
      h("p", {}, "Scale the cluster to let its nodes start Redis servers. ", h("a", { href: "#/machines" }, "Go to Machines")),
      h("p", {}, "Or add a group of your own servers, then assign slots to it. ", h("a", { href: "#/groups" }, "Go to Groups"))),
    problems(urgent),
    notices.length > 0 && h("details", { class: "more" },
      h("summary", {}, plural(notices.length, "notice")), problems(notices)));
}

// headroom shows the group and the node with the least room, and when they will be full.
function headroom({ memory, disk }) {
  const line = (name, r, before) => r && h("li", { key: name },
    `${name}: ${bytes(Math.max(0, r.size_bytes - r.used_bytes))} of ${bytes(r.size_bytes)} free`,
    r.full_in_seconds != null && [`. At this rate, it is full at ${when(Date.now() + 1000 * r.full_in_seconds)}. `,
      r.command ? [before, h("code", {}, r.command.join(" "))] : "Add a group, and rebalance."]);
  return (memory || disk) && card({ title: "Least headroom", id: "headroom" }, h("ul", { class: "lines" },
    line(`Memory of group ${memory?.group}`, memory, "Run "), line(`Disk of node ${disk?.node}`, disk, "Add a node, and run ")));
}

// errors lists what clients are refused, by code and by who refuses it.
function errors(list) {
  if (list.length === 0) return null;
  return card({ title: "Client errors", id: "errors" }, h("ul", { class: "lines" }, list.map((e) =>
    h("li", { key: `${e.code} ${e.group}` }, h("code", {}, e.code), ` ${e.per_second < 10 ? e.per_second.toFixed(1) : brief(e.per_second)} per second from `,
      e.group ? h("a", { href: `#/groups/${e.group}` }, `group ${e.group}`) : "the nodes"))));
}

// recent lists the last changes, and the last failover.
function recent(list) {
  if (list.length === 0) return null;
  return card({ title: "Recent events", id: "recent", actions: h("a", { href: "#/history" }, "All changes") },
    h("ul", { class: "lines" }, list.map((c) => h("li", { key: c.epoch }, h("time", { class: "note", title: when(c.at) }, ago(c.at)), " ", c.what))));
}

function figures(o) {
  // Without a leader there are no totals.
  const t = o.totals ?? {};
  return h("dl", { class: "tiles", key: "tiles" },
    tile("Ops/s", brief(t.ops_per_second)),
    tile("Latency p50", micros(t.p50_us)),
    tile("Latency p99", micros(t.p99_us)),
    tile("Errors/s", brief(t.errors_per_second)),
    tile("Clients", count(t.clients)),
    tile("Master memory", bytes(t.data_bytes)),
    tile("Keys", brief(t.keys)));
}

// Steps of the axes: round numbers, and powers of two for sizes.
export const tens = [1, 2, 5].flatMap((n) => Array.from({ length: 10 }, (_, power) => n * 10 ** power)).sort((a, b) => a - b);
export const twos = Array.from({ length: 40 }, (_, power) => 1024 * 2 ** power);

const charted = [
  { id: "ops", title: "Operations per second", format: brief, steps: tens, lines: [["ops_per_second", "Throughput"]] },
  { id: "latency", title: "Latency", format: micros, steps: tens, lines: [["p50_us", "p50"], ["p99_us", "p99"]] },
  { id: "clients", title: "Clients", format: brief, steps: tens, lines: [["clients", "Clients"]] },
  { id: "memory", title: "Node memory", format: bytes, steps: twos, lines: [["memory_bytes", "Memory"]] },
  { id: "errors", title: "Errors per second", format: brief, steps: tens, lines: [["errors_per_second", "Errors"]] },
];

function charts() {
  const { at = [], cluster, node } = store.series ?? {};
  const figuresOf = (cluster && scope === "cluster" ? cluster : node) ?? {};
  const marks = at.map((_, i) => (cluster?.promotions?.[i] > 0 ? "master" : cluster?.slots_moving?.[i] > 0 ? "moving" : null));
  return card({
    title: "Load", id: "charts", note: "Lines mark promotions, and shaded areas mark migrations.",
    actions: [rangeChoice(store.range, pickRange), choice({
      legend: "Metrics for", name: "scope", value: scope,
      options: [{ value: "cluster", label: "All nodes" }, { value: "node", label: "This node" }],
      pick: (value) => {
        scope = value;
        redraw();
      },
    })],
  }, h("div", { class: "charts" }, charted.map((spec) => chart({ ...spec, at, marks, lines: spec.lines.map(([name, label]) => [figuresOf[name], label]) }))));
}

function facts(o) {
  const c = o.counts;
  const leader = o.leader_id ?? dash;
  return card({ title: "Cluster" },
    h("dl", { class: "facts" },
      fact("Cluster", h("code", {}, o.cluster_id || dash), "wide"),
      fact("Leader", o.leader_id && o.leader_id !== o.node_id && o.leader_http
        ? h("a", { href: `//${o.leader_http}/`, rel: "noreferrer" }, leader) : leader),
      fact("This node", o.node_id),
      fact("Nodes", `${count(c.nodes)} (${plural(c.voters, "voter")})`),
      fact("Groups", `${count(c.groups)} with ${plural(c.servers, "server")}`),
      fact("Assigned slots", `${count(c.slots_assigned)} of 1,024`),
      fact("Migrating slots", count(c.slots_moving)),
      fact("Jobs running", count(c.jobs_running)),
      fact("Last backup", h("span", { title: o.backup?.location ?? "" }, ago(o.backup?.at))),
      fact("Next backup", when(o.next_backup)),
      fact("Version", o.version)));
}
