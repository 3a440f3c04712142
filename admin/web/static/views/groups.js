// Groups: the redis-servers, their state, and the buttons to change them.

import { addGroup, attachServer, deleteGroup, detachServer, promoteServer, replaceMaster, setAuth, setZone } from "../actions/groups.js";
import { importTable, setReads } from "../actions/settings.js";
import { chart, pickRange } from "../charts.js";
import { h } from "../dom.js";
import { brief, bytes, count, dash, plural, span } from "../format.js";
import { icon } from "../icons.js";
import { moveCount } from "../plan.js";
import { setting, store } from "../store.js";
import { certificate } from "./certificate.js";
import { journal, journalWindow } from "./journal.js";
import { kept, keptCopies } from "./kept.js";
import { tens, twos } from "./overview.js";
import { button, callout, card, choice, empty, Filter, groupClass, lamp, may, page, rangeChoice, table, withData } from "../ui.js";

export const groups = {
  title: "Groups",
  needs: ["groups", "settings"],
  enter: () => filter.reset(),
  every: 5_000,
  poll: () => Promise.all([kept.load(), journal.load()]),
  render: () => page({
    title: "Groups", lead: "A group is a master and its replicas. Each slot belongs to one group.",
    actions: button("Add group…", { role: "operate", click: addGroup, kind: "primary", name: "plus" }),
  }, withData(["groups"], (list) => (store.route.id ? one(list, store.route.id) : list.length === 0
    ? empty({ name: "groups", title: "There are no groups yet", text: "A group needs one Redis server, or at least two for high availability." },
      button("Add the first group…", { role: "operate", click: addGroup, kind: "primary" }), button("Import a topology…", { role: "admin", click: importTable }))
    : draw(list))), journalWindow(store.route.id), keptCopies(store.route.id)),
};

// Up to this many groups need no filter.
const few = 6;
const filter = new Filter();

function draw(list) {
  const shown = filter.keep(list, (g) => [`group ${g.id}`, g.failover?.why, ...g.servers.flatMap((s) => [s.addr, s.state, s.zone, s.site])].join(" "));
  return [reads(), list.length > few && filter.box(shown, list, "groups"), shown.map((g) => group(g, list))];
}

// one is a single group with its figures over time.
function one(list, id) {
  const g = list.find((other) => String(other.id) === id);
  const back = h("p", { key: "back" }, h("a", { href: "#/groups" }, "All groups"));
  return g ? [back, group(g, list), load(g)] : [back, empty({ name: "groups", title: `Group ${id} does not exist`, text: "It may have been deleted." })];
}

const percent = (value) => (known(value) ? `${(100 * value).toFixed(value < 0.1 ? 1 : 0)} %` : dash);

const charted = [
  { name: "ops_per_second", title: "Operations per second", format: brief, steps: tens },
  { name: "memory_bytes", title: "Memory", format: bytes, steps: twos, limit: "maxmemory_bytes" },
  { name: "cpu", title: "CPU usage (of one core)", format: percent },
  { name: "hit_rate", title: "Hit rate", format: percent },
  { name: "evicted_per_second", title: "Evictions per second", format: brief, steps: tens },
  { name: "lag_bytes", title: "Replication lag", format: bytes, steps: twos, replicas: true },
  { name: "clients", title: "Connections", format: brief, steps: tens },
];

// load draws the figures of a group's servers, each with a line.
function load(g) {
  const series = store.servers?.group === String(g.id) ? store.servers : { at: [], servers: {} };
  const { at } = series;
  const all = Object.entries(series.servers);
  const marks = at.map((_, i) => (all.some(([, s]) => i > 0 && s.master[i] >= 0.5 && s.master[i - 1] !== null && s.master[i - 1] < 0.5) ? "master" : all.some(([, s]) => s.slots_moving[i] > 0) ? "moving" : null));
  return card({ title: "Load", id: "load", note: "Lines mark promotions, and shaded areas mark migrations.", actions: rangeChoice(store.range, pickRange) },
    h("div", { class: "charts" }, charted.map(({ name, limit, replicas, ...spec }) => {
      const lines = all.filter(([, s]) => !replicas || !(s.master.at(-1) >= 0.5)).map(([addr, s]) => [s[name], addr]);
      const most = limit && all.find(([, s]) => s.master.at(-1) >= 0.5 && s[limit].at(-1) > 0);
      if (most) lines.push([most[1][limit], "maxmemory"]);
      return chart({ ...spec, id: `group-${name}`, at, marks, lines });
    })));
}

const known = (value) => value !== null && value !== undefined;

function reads() {
  const value = setting("read-from");
  if (value === undefined || !may("admin")) return null;
  return h("div", { class: "strip", key: "reads" },
    choice({
      legend: "Read from", name: "reads", value, pick: setReads,
      options: [{ value: "master", label: "Masters only" }, { value: "replica", label: "Replicas" }, { value: "nearest", label: "Nearest" }],
    }),
    h("p", { class: "note" }, value === "master"
      ? "Replicas are used only for failover."
      : "Replicas can lag, so reads may be stale."));
}

function group(g, all) {
  const spare = all.length > 1;
  return card({
    title: `Group ${g.id}`, id: `group-${g.id}`, kind: store.route.id === null ? "group many" : "group",
    note: h("span", { class: "summary" }, h("span", { class: `swatch ${groupClass(g.id)}`, "aria-hidden": "true" }),
      [plural(g.slots, "slot"), known(g.keys) && `${brief(g.keys)} ${g.keys === 1 ? "key" : "keys"}`, known(g.memory_bytes) && bytes(g.memory_bytes)].filter(Boolean).join(", ")),
    actions: [
      store.route.id === null && h("a", { class: "button quiet", href: `#/groups/${g.id}`, "aria-label": `Load of group ${g.id}` }, "Load"),
      !g.managed && button("Attach server…", { role: "operate", click: () => attachServer(g), of: `to group ${g.id}` }),
      g.slots > 0 && button("Migrate slots…", { role: "operate", click: () => moveCount({ from: g.id }), disabled: !spare, of: `from group ${g.id}` }),
      !g.managed && button("Password…", { role: "admin", click: () => setAuth(g), kind: "quiet", of: `of group ${g.id}` }),
      g.slots === 0 && button("Delete…", { role: "operate", click: () => deleteGroup(g), kind: "quiet", of: `group ${g.id}` }),
    ],
  },
  g.turn && callout("warning", h("p", {}, `${turns[g.turn.kind] ?? g.turn.kind} from ${g.turn.from} to ${g.turn.to} in progress. Requests for this group are paused.`),
    g.turn.reason && h("p", { class: "note" }, g.turn.reason)),
  g.lost && h("p", { class: "note" }, `Data loss in ${g.lost}`),
  g.unverified && h("p", { class: "note" }, `It is unknown whether writes were lost in ${g.unverified}`),
  failover(g), servers(g), troubles(g));
}

// troubles lists why servers can't be used.
function troubles(g) {
  return g.servers.filter((s) => s.error).map((s) => h("div", { class: "callout alarm", key: `trouble-${s.addr}` },
    icon("alarm"), h("div", {}, h("p", {}, s.node || s.state === "diverged" ? `${s.addr}: ${s.error}` : s.error))));
}

const turns = { failover: "Failover", switchover: "Switchover", replace: "Master replacement" };

function failover(g) {
  if (!g.failover) return null;
  return h("p", { class: "failover" }, lamp(g.failover.possible ? "ok" : "warning", g.failover.possible ? "Failover ready" : "Failover not possible"),
    g.failover.why && h("span", { class: "note" }, g.failover.why));
}

const states = {
  up: ["ok", "Up"], syncing: ["warning", "Syncing"], busy: ["warning", "Busy with a script"], suspect: ["warning", "Suspect"], loading: ["warning", "Loading"], down: ["alarm", "Down"],
  diverged: ["alarm", "Diverged"], denied: ["alarm", "Access denied"], unknown: ["idle", "Not probed yet"],
};

function servers(g) {
  return table({
    caption: `Servers of group ${g.id}`, rows: g.servers, id: (s) => s.addr, kind: "servers",
    columns: [
      { label: "Server", wide: true, cell: (s) => [h("code", {}, s.addr), s.version && h("span", { class: "note block" }, `version ${s.version}`), certificate(s)] },
      { label: "Role", cell: (s) => (s.role === "master" ? h("strong", {}, "master") : s.role) },
      { label: "State", cell: state },
      { label: "Link", cell: (s) => (s.role === "master" || !s.link ? dash : lamp(s.link === "up" ? "ok" : "alarm", s.link)) },
      { label: "Lag", numeric: true, cell: (s) => (s.role === "master" ? dash : bytes(s.lag_bytes)) },
      { label: "Offset", numeric: true, cell: (s) => count(s.offset) },
      { label: "Memory", numeric: true, cell: (s) => bytes(s.memory_bytes) },
      { label: "Keys", numeric: true, cell: (s) => brief(s.keys) },
      ...(g.servers[0]?.site ? [{ label: "Site", cell: (s) => s.site }] : []),
      { label: "Zone", cell: (s) => zone(g, s) },
      { label: "Actions", silent: true, cell: (s) => serverActions(g, s) },
    ],
  });
}

// zone is editable unless a managed server inherits it from its node.
function zone(g, s) {
  const name = s.zone || "none";
  if (s.node || !may("operate")) return name;
  return h("button", { type: "button", class: "link", "aria-label": `Zone of ${s.addr}: ${name}. Change it`, on: { click: () => setZone(g, s) } }, name);
}

function state(s) {
  const [level, words] = states[s.state] ?? ["idle", s.state ?? dash];
  return [lamp(level, words), s.sync_bytes !== null && h("span", { class: "note block" }, copied(s)), s.state !== "up" && s.age_ms > 2_000 && h("span", { class: "note block" }, `seen ${span(s.age_ms / 1000)} ago`)];
}

// copied is the progress of a replica's copy. Its total size is known only if the
// master writes the copy to a file first.
function copied(s) {
  return s.sync_total_bytes === null ? bytes(s.sync_bytes) : `${bytes(s.sync_bytes)} of ${bytes(s.sync_total_bytes)}`;
}

function serverActions(g, s) {
  if (g.turn) return null;
  if (s.role === "master") return s.state !== "up" && !g.managed && button("Replace…", { role: "operate", click: () => replaceMaster(g), kind: "quiet", of: s.addr });
  return [
    ["up", "diverged"].includes(s.state) && button("Promote…", { role: "operate", click: () => promoteServer(g, s), of: s.addr }),
    button("Detach…", { role: "operate", click: () => detachServer(g, s), kind: "quiet", of: s.addr }),
  ];
}
