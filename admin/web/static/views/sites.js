// Sites: their roles, the standby's lag, and promotions.

import { post, segment } from "../api.js";
import { checkbox, finished, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, dash, plural, span } from "../format.js";
import { Resource } from "../resource.js";
import { store } from "../store.js";
import { button, callout, card, empty, fact, groupChip, lamp, page, table } from "../ui.js";

/**
 * @typedef {{group: number, addr: ?string, connected: boolean, lag_seconds: ?number}} Copy
 * @typedef {{name: string, role: string, nodes: number, nodes_up: ?number, voters: number, masters: number, lag_seconds: ?number,
 *   can_take_over: boolean, why: string[], former: string[], groups: Copy[]}} Site
 * @typedef {{live: boolean, sites: Site[], moving: string[], blocked: string[]}} Sites
 */

/** @type {Resource<Sites>} */
const resource = new Resource("/sites");

export const sites = {
  title: "Sites",
  needs: ["nodes"],
  every: 1_000,
  poll: () => resource.load(),
  hidden: () => store.route.view !== "sites" && !store.data.nodes?.some((/** @type {{site?: string}} */ n) => n.site),
  render: () => page({ title: "Sites", lead: "The standby site keeps a replica of every group. A disaster loses only writes that are newer than its lag.", actions: null },
    resource.render(draw)),
};

/** @param {Sites} all */
function draw(all) {
  if (all.sites.length === 0) return empty({ name: "sites", title: "No sites", text: "Start nodes with --site to add a second site." });
  return [
    !all.live && callout("warning", h("p", {}, "The leader is unreachable, so this is this node's view.")),
    all.moving.length > 0 && callout("notice", h("p", { class: "strong" }, "A promotion is in progress"), list(all.moving)),
    all.blocked.length > 0 && callout("alarm", h("p", { class: "strong" }, "Groups without a master at the primary site"), list(all.blocked)),
    ...all.sites.map((site) => siteCard(site, all)),
  ];
}

/** @param {string[]} lines */
const list = (lines) => h("ul", { class: "consequences" }, lines.map((line) => h("li", {}, line)));

/** @param {?number} seconds */
const lag = (seconds) => (seconds !== null && seconds < 60 ? `${seconds.toFixed(1)} s` : span(seconds));

/**
 * @param {Site} site
 * @param {Sites} all
 */
function siteCard(site, all) {
  const standby = site.role === "standby";
  const note = standby && (site.can_take_over ? lamp("ok", "Can take over") : lamp("warning", "Cannot take over"));
  return card({ title: `Site ${site.name}`, id: `site-${site.name}`, kind: "site", note, actions: actions(site, all) },
    h("dl", { class: "facts" },
      fact("Role", site.role), fact("Nodes", site.nodes_up === null ? count(site.nodes) : `${site.nodes_up} of ${site.nodes} up`),
      fact("Voters", count(site.voters)), fact("Masters", count(site.masters)), standby && fact("Lag", lag(site.lag_seconds))),
    standby && site.why.length > 0 && callout("warning", list(site.why)),
    site.former.length > 0 && callout("warning", h("p", {},
      `${plural(site.former.length, "node has", "nodes have")} not rejoined: ${site.former.join(", ")}`)),
    standby && site.groups.length > 0 && table({ caption: `Replicas at site ${site.name}`, rows: site.groups, id: (/** @type {Copy} */ c) => c.group, columns }));
}

/** @type {{label: string, wide?: boolean, numeric?: boolean, cell: (copy: Copy) => unknown}[]} */
const columns = [
  { label: "Group", cell: (c) => groupChip(c.group) },
  { label: "Replica", wide: true, cell: (c) => (c.addr ? h("code", {}, c.addr) : dash) },
  { label: "Link", cell: (c) => (c.connected ? lamp("ok", "up") : lamp("alarm", "down")) },
  { label: "Lag", numeric: true, cell: (c) => lag(c.lag_seconds) },
];

/**
 * @param {Site} site
 * @param {Sites} all
 */
function actions({ name, role, nodes, voters }, { live, sites }) {
  const of = `site ${name}`;
  const force = button("Force promotion…", { role: "admin", click: () => promote(name, { force: true }), kind: "danger", of });
  if (voters > 0 && sites.some((other) => other.name !== name && other.masters > 0 && other.nodes_up === 0)) return force;
  if (role === "primary" || nodes === 0) return null;
  if (role === "none") return live && button("Make standby…", { role: "admin", click: () => setStandby(name), of });
  return live
    ? [button("Promote…", { role: "admin", click: () => promote(name, { force: false }), of }),
      button("Turn off…", { role: "admin", click: () => setStandby("none"), kind: "quiet", of })]
    : force;
}

/** @param {string} name A site, or "none". */
function setStandby(name) {
  const off = name === "none";
  openDialog({
    title: off ? "Turn the standby off" : `Make site ${name} the standby`, danger: off, submit: off ? "Turn off" : "Make standby",
    body: () => list(off
      ? ["The standby's managed replicas are removed, so the cluster no longer survives the loss of its primary site."]
      : ["Each managed group gets one replica there. They synchronize one at a time.", "A previous standby loses its managed replicas."]),
    run: async () => finished(off ? "The cluster has no standby." : `Site ${name} is the standby.`, await post(`/sites/${segment(name)}/standby`)),
  });
}

/**
 * Opens a dialog that shows a dry run first. A forced promotion repeats it after a failure, because the losses may have changed.
 * @param {string} name
 * @param {{force: boolean}} options
 */
function promote(name, { force }) {
  const path = `/sites/${segment(name)}/promote`;
  /** @type {string[] | null} */
  let notes = null;
  const labels = force ? ["Show what will be lost", "Force promotion"] : ["Check", "Promote"];
  openDialog({
    title: force ? `Force the promotion of site ${name}` : `Promote site ${name}`, danger: force,
    submit: () => labels[notes ? 1 : 0],
    ready: ({ values }) => !force || !notes || values.sure,
    body: (form) => [
      list(force
        ? ["Use this only if the primary site is lost. Writes that have not arrived here are lost.", "The nodes restart and close their connections. You may have to log in again."]
        : ["The voters and masters move there without losing a write.", "The current primary site becomes the standby."]),
      notes && h("div", { role: "status" }, callout(force ? "warning" : "notice", list(notes))),
      notes && force && checkbox(form, "sure", "Accept these losses"),
    ],
    async run(form) {
      const checked = notes !== null;
      if (force) notes = null;
      form.values.sure = false;
      const reply = await post(path, { force, dry_run: !checked });
      if (checked) return finished(`Site ${name} is taking over.`, reply);
      notes = reply.notes;
      return null;
    },
  });
}
