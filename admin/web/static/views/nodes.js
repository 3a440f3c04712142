// Nodes: the proxies of this cluster, which of them leads, and which serve.

import { addNode } from "../actions/join.js";
import { post, remove, segment } from "../api.js";
import { checkbox, finished, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { brief, bytes, count, dash, micros, millis, span } from "../format.js";
import { store } from "../store.js";
import { certificate } from "./certificate.js";
import { button, callout, card, fact, lamp, page, table, withData } from "../ui.js";

export const nodes = {
  title: "Nodes",
  needs: ["nodes", "overview", "groups"],
  render: () => page({ title: "Nodes", lead: "Clients can connect to any node. Up to five nodes are Raft voters, and one is the leader.",
    actions: button("Add node…", { role: "admin", click: addNode, name: "plus" }) },
    withData(["nodes", "overview"], (list, o) => [h("section", { class: "card flush", "aria-label": "Nodes", key: "nodes" }, table({
      caption: "Cluster nodes", rows: list, id: (n) => n.id, columns,
    })), o.raft && raft(o)])),
};

// raft is how the node of this page stands in the consensus.
function raft({ node_id: id, epoch, raft: r, on_quorum_loss: loss }) {
  return card({ title: `Raft on ${id}` }, h("dl", { class: "facts" },
    fact("Role", r.role), fact("Term", count(r.term)), fact("Committed", count(r.commit_index)), fact("Applied", count(r.applied_index)),
    fact("Last leader contact", r.last_contact_ms === null ? dash : `${span(r.last_contact_ms / 1000)} ago`), fact("Topology epoch", count(epoch)),
    fact("On quorum loss", loss)));
}

const columns = [
  { label: "Node", cell: name },
  { label: "Role", cell: (n) => (n.role === "leader" ? h("span", { class: "tag" }, "leader") : n.role) },
  { label: "State", cell: (n) => [state(n), n.lease_left_ms > 0 && h("span", { class: "note block" }, `lease ${millis(n.lease_left_ms)}`)] },
  { label: "Client address", wide: true, cell: (n) => [h("code", {}, n.addr),
    h("span", { class: "note block" }, [n.site && `site ${n.site}`, n.zone && `zone ${n.zone}`, n.version && `version ${n.version}`].filter(Boolean).join(", ")), certificate(n)] },
  { label: "Ops/s", numeric: true, cell: (n) => brief(n.ops_per_second) },
  { label: "p99", numeric: true, cell: (n) => micros(n.p99_us) },
  { label: "Clients", numeric: true, cell: (n) => count(n.clients) },
  { label: "Memory", numeric: true, cell: (n) => bytes(n.memory_bytes) },
  { label: "Uptime", numeric: true, cell: (n) => span(n.uptime_s) },
  { label: "Actions", silent: true, cell: actions },
];

// name links to the node's own page.
function name(n) {
  if (n.self || !n.http_addr) return [h("strong", {}, n.id), n.self && h("span", { class: "note block" }, "this node")];
  return h("a", { class: "strong", href: `//${n.http_addr}/`, rel: "noreferrer", title: `Open the dashboard of ${n.id}` }, n.id);
}

function state(n) {
  if (n.up === false) return lamp("alarm", "Unreachable");
  if (n.ready === false) return lamp("warning", "Not ready");
  if (n.ready === true) return lamp("ok", "Ready");
  return n.up ? lamp("ok", "Up") : lamp("idle", "Unknown");
}

function actions(n) {
  return [
    n.voter && n.role !== "leader" && n.up !== false && button("Make leader…", { role: "operate", click: () => transfer(n), of: n.id }),
    removeButton(n),
  ];
}

// removeButton is absent for the last node, and for one whose managed servers respond, which must be drained first.
export function removeButton(n) {
  const running = store.data.groups?.some((g) => g.servers.some((s) => s.node === n.id && s.state !== "down"));
  return running === false && store.data.nodes?.length > 1 && button("Remove…", { role: "operate", click: () => removeNode(n), kind: "quiet", of: n.id });
}

function transfer(n) {
  openDialog({
    title: `Make ${n.id} the leader`, submit: "Transfer leadership",
    body: () => h("ul", { class: "consequences" },
      h("li", {}, `Transfers leadership to ${n.id}. Client requests are not paused.`),
      h("li", {}, "Jobs continue under the new leader.")),
    run: async () => finished(`${n.id} is now the leader.`, await post(`/nodes/${segment(n.id)}/transfer`)),
  });
}

function removeNode(n) {
  openDialog({
    title: `Remove node ${n.id}`, danger: true, submit: "Remove",
    body: (form) => [
      h("ul", { class: "consequences" },
        h("li", {}, "The node leaves the cluster and stops serving when its lease expires. Its clients must reconnect to another node."),
        h("li", {}, "Its managed servers are replaced on other nodes. To let it rejoin, run codis node reset on its machine.")),
      n.up !== false && callout("warning", h("p", {}, "This node is running. Stop it first, or force its removal.")),
      checkbox(form, "force", "Remove it even if it may still be running",
        "Waits for its lease to expire, so that it cannot keep serving."),
    ],
    run: async ({ values }) => finished(`${n.id} is removed.`, await remove(`/nodes/${segment(n.id)}${values.force ? "?force=true" : ""}`)),
  });
}
