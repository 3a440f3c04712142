// Requests: what clients ask for. Which commands take the time, which keys are hot, and
// which requests were slow.

import { findBig } from "../actions/requests.js";
import { h } from "../dom.js";
import { brief, bytes, dash, micros, plural, when } from "../format.js";
import { button, card, empty, page, table, withData } from "../ui.js";

export const requests = {
  title: "Requests",
  needs: ["requests"],
  // No event brings them, since all nodes are asked.
  every: 5_000,
  render: () => page({ title: "Requests", lead: "Client traffic across all nodes.", actions: button("Find big keys…", { click: findBig }) },
    withData(["requests"], ({ commands, keys, slow, cache, blockers, users, clients, prefixes, slots }) => (commands.length + keys.length + slow.length + blockers.length === 0
      ? empty({ name: "requests", title: "No recent requests", text: "Commands, hot keys and slow requests are shown here." })
      : [
        blockers.length > 0 && list({ title: "Requests that blocked a server", id: "blockers", note: "Last hour, longest first. All other requests to that server had to wait.", rows: blockers, few: 3, columns: [
          { label: "Time", cell: (b) => when(b.at) },
          { label: "Request", wide: true, cell: (b) => h("code", {}, b.args.join(" ")) },
          { label: "Blocked for", numeric: true, cell: (b) => micros(b.ran_us) },
          { label: "Server", cell: (b) => b.server },
          { label: "Sent by", cell: (b) => `${b.user || "(direct)"}@${b.client}${b.name ? ` (${b.name})` : ""}` },
        ] }),
        list({ title: "Load by user", id: "load-users", note: "Last few seconds. A server time of 100% keeps one server busy.", rows: users, row: (c) => c.user, columns: loadColumns }),
        list({ title: "Load by client", id: "load-clients", note: "By client name, or else by host.", rows: clients, row: (c) => `${c.user} ${c.client}`, columns: [
          { label: "Client", wide: true, cell: (c) => c.client || "(others)" }, ...loadColumns,
        ] }),
        list({ title: "Load by key prefix", id: "load-prefixes", note: "Sampled.", rows: prefixes, row: (p) => p.key, columns: [
          { label: "Prefix", wide: true, cell: (p) => h("code", {}, p.key) },
          { label: "Estimated ops/s", numeric: true, cell: (p) => rate(p.per_second) },
        ] }),
        list({ title: "Busiest slots", id: "load-slots", note: "The slot map shows all of them.", rows: slots.slice(0, 5), row: (s) => s.slot, columns: [
          { label: "Slot", cell: (s) => s.slot },
          { label: "Group", cell: (s) => s.group },
          { label: "Estimated ops/s", numeric: true, cell: (s) => rate(s.per_second) },
        ] }),
        list({ title: "Commands", id: "commands", note: "Last few seconds, sorted by time spent.", rows: commands, row: (c) => c.command, columns: [
          { label: "Command", cell: (c) => h("code", {}, c.command.replace("|", " ")) },
          { label: "Ops/s", numeric: true, cell: (c) => rate(c.per_second) },
          { label: "Mean latency", numeric: true, cell: (c) => micros(c.mean_us) },
          { label: "Errors per second", numeric: true, cell: (c) => rate(c.errors_per_second) },
        ] }),
        list({ title: "Hot keys", id: "hot-keys", note: `Sampled over the last minute.${cached(cache)}`, rows: keys, row: (k) => `${k.slot} ${k.key}`, columns: [
          { label: "Key", wide: true, cell: (k) => h("code", {}, k.key) },
          { label: "Slot", numeric: true, cell: (k) => k.slot },
          { label: "Estimated ops/s", numeric: true, cell: (k) => rate(k.per_second) },
        ] }),
        list({ title: "Slow requests", id: "slow", note: "Requests that exceeded slowlog-log-slower-than, newest first.", rows: slow, columns: [
          { label: "Time", cell: (q) => when(q.at) },
          { label: "Request", wide: true, cell: (q) => h("code", {}, q.args.join(" ")) },
          { label: "Duration", numeric: true, cell: (q) => micros(q.took_us) },
          { label: "Queued", numeric: true, cell: (q) => micros(q.queued_us) },
          { label: "Server", numeric: true, cell: (q) => micros(q.server_us) },
          { label: "Reply", numeric: true, cell: (q) => micros(q.reply_us) },
          { label: "Served by", cell: (q) => q.server || dash },
          { label: "Client", cell: (q) => `${q.client} at ${q.node}` },
        ] }),
      ]))),
};

const rate = (value) => (value > 0 && value < 10 ? value.toFixed(1) : brief(value));

const loadColumns = [
  { label: "User", cell: (c) => c.user },
  { label: "Connections", numeric: true, cell: (c) => c.connections },
  { label: "Ops/s", numeric: true, cell: (c) => rate(c.per_second) },
  { label: "In per second", numeric: true, cell: (c) => bytes(Math.round(c.bytes_in_per_second)) },
  { label: "Out per second", numeric: true, cell: (c) => bytes(Math.round(c.bytes_out_per_second)) },
  { label: "Server time", numeric: true, cell: (c) => `${c.server_percent.toFixed(1)}%` },
  { label: "Limited", cell: (c) => (c.throttled > 0 ? `by ${c.limit || "a user limit"}: ${rate(c.throttled)} connections wait on average` : "no") },
];

const cached = ({ keys, reads_per_second: reads, changes_per_second: changes }) => (keys === 0 ? ""
  : ` Node caches serve ${rate(reads)} reads per second from ${plural(keys, "key")}, with ${rate(changes)} changes per second.`);

function list({ title, id, note, rows, row, columns, few = 10 }) {
  const part = (some) => table({ caption: title, rows: some, id: row, columns });
  const more = rows.slice(few);
  return card({ title, id, note }, rows.length === 0 ? h("p", { class: "note" }, "None") : part(rows.slice(0, few)),
    more.length > 0 && h("details", { class: "more" }, h("summary", {}, `${more.length} more`), part(more)));
}
