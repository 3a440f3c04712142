// Clients: the connections of all nodes. The nodes apply the filter, because the list is bounded.

import { get } from "../api.js";
import { h } from "../dom.js";
import { bytes, count, dash, plural, span } from "../format.js";
import { Resource } from "../resource.js";
import { callout, page, table } from "../ui.js";

/**
 * @typedef {{node: string, id: number, addr: string, name: string, user: string, library: string, db: number, command: string,
 *   age_s: number, idle_s: number, unsent_bytes: number}} Client
 */

/** @type {Resource<{total: number, clients: Client[], missing: string[]}>} */
const list = new Resource("/clients");
let filter = "";
let typing = 0;

const poll = () => list.load((path) => get(`${path}?filter=${encodeURIComponent(filter)}`));

/** @param {InputEvent & {target: HTMLInputElement}} event */
function input(event) {
  filter = event.target.value.trim();
  clearTimeout(typing);
  typing = window.setTimeout(poll, 250);
}

export const clients = {
  title: "Clients",
  needs: [],
  every: 5_000,
  poll,
  enter: () => { filter = ""; },
  render: () => page({ title: "Clients", lead: "Connections to all nodes. With the role read, you see only your own.", actions: null },
    h("div", { class: "strip", key: "client-filter" }, h("label", { for: "filter" }, "Filter"),
      h("input", { id: "filter", type: "search", autocomplete: "off", placeholder: "Address, name, user or node", on: { input } }),
      list.value && h("span", { class: "note", role: "status" }, `${count(list.value.clients.length)} of ${plural(list.value.total, "connection")}`)),
    list.render(({ clients: rows, missing }) => [
      missing.length > 0 && callout("warning", h("p", {}, `The list is incomplete: no reply from ${missing.join(", ")}.`)),
      rows.length > 0 && h("section", { class: "card flush", "aria-label": "Clients", key: "clients" },
        table({ caption: "Client connections", rows, id: (c) => `${c.node} ${c.id}`, columns })),
    ])),
};

/** @type {{label: string, wide?: boolean, numeric?: boolean, cell: (c: Client) => unknown}[]} */
const columns = [
  { label: "Address", wide: true, cell: (c) => h("code", {}, c.addr) },
  { label: "Name", wide: true, cell: (c) => [h("code", {}, c.name || dash), h("code", { class: "note block" }, c.library)] },
  { label: "Node", cell: (c) => c.node },
  { label: "User", cell: (c) => c.user },
  { label: "Last command", cell: (c) => c.command.replace("|", " ") || dash },
  { label: "Database", numeric: true, cell: (c) => c.db },
  { label: "Age", numeric: true, cell: (c) => span(c.age_s) },
  { label: "Idle", numeric: true, cell: (c) => span(c.idle_s) },
  { label: "Unsent output", numeric: true, cell: (c) => bytes(c.unsent_bytes) },
];
