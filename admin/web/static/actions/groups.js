// Dialogs that change groups and their servers. Each first says what will happen
// and what may be lost.

import { post, put, remove, segment } from "../api.js";
import { checkbox, finished, input, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { millis, plural, bytes } from "../format.js";
import { store } from "../store.js";
import { callout, field } from "../ui.js";

// happens lists what will happen, and what may be lost.
const happens = (lines, loss) => [
  h("ul", { class: "consequences" }, lines.filter(Boolean).map((line) => h("li", {}, line))),
  loss && callout("warning", h("p", {}, loss)),
];

const words = (text) => text.split(/[\s,]+/).filter(Boolean);

export function addGroup() {
  const taken = new Set((store.data.groups ?? []).map((g) => g.id));
  let next = 1;
  while (taken.has(next)) next++;
  openDialog({
    title: "Add a group",
    values: { id: next, servers: "" },
    submit: "Add group",
    ready: ({ values }) => words(values.servers).length > 0,
    body: (form) => [
      happens(["All servers are checked first. If one is unsuitable, nothing is changed.",
        "The first server is the master. The others become its replicas, which overwrites their data."]),
      field({ label: "Group ID", id: "f-id" }, input(form, "id", { type: "number", min: 1 })),
      field({ label: "Servers", id: "f-servers", help: "Space-separated host:port addresses, master first." },
        input(form, "servers", { help: true, autofocus: true, placeholder: "10.0.0.1:6379 10.0.0.2:6379", spellcheck: "false" })),
      h("details", { class: "more" }, h("summary", {}, "Advanced options"),
        field({ label: "User", id: "f-user", help: "Leave empty for the default user." }, input(form, "user", { help: true })),
        field({ label: "Password", id: "f-password", help: "Leave empty to use the backend-password setting." },
          input(form, "password", { type: "password", help: true, autocomplete: "new-password" })),
        checkbox(form, "force", "Add the group even if a check fails", "Overwrites replicas that hold keys or replicate from another master.")),
    ],
    async run({ values }) {
      const request = { id: Number(values.id), servers: words(values.servers) };
      if (values.force) request.force = true;
      if (values.password) request.auth = { user: values.user ?? "", password: values.password };
      return finished(`Group ${values.id} created. Assign slots to it, or rebalance.`, await post("/groups", request));
    },
  });
}

// latest returns what is known of a group now. It may change while a dialog is open.
const latest = (g) => store.data.groups?.find((one) => one.id === g.id) ?? g;

export function deleteGroup(g) {
  openDialog({
    title: `Delete group ${g.id}`, danger: true, submit: "Delete group",
    body: () => happens([`Removes the group and its ${plural(g.servers.length, "server")} from the cluster.`, "Managed servers are stopped. External servers keep running with their data and replication settings."]),
    run: async () => finished(`Group ${g.id} deleted.`, await remove(`/groups/${g.id}`)),
  });
}

export function setAuth(g) {
  openDialog({
    title: `Password of group ${g.id}`, submit: "Set password",
    values: { user: "", password: "" },
    body: (form) => [
      happens(["All nodes will authenticate to the group's servers with this password.", "It is tested first. If no server accepts it, nothing is changed."]),
      field({ label: "User", id: "f-user", help: "Leave empty for the default user." }, input(form, "user", { help: true })),
      field({ label: "Password", id: "f-password", help: "Leave empty to use the backend-password setting." },
        input(form, "password", { type: "password", help: true, autocomplete: "new-password", autofocus: true })),
    ],
    run: async ({ values }) => finished("The password is set.", await put(`/groups/${g.id}/auth`, { user: values.user, password: values.password })),
  });
}

export function attachServer(g) {
  openDialog({
    title: `Attach a server to group ${g.id}`, submit: "Attach",
    values: { addr: "" },
    ready: ({ values }) => values.addr.trim() !== "",
    body: (form) => [
      happens([`The server becomes a replica of ${g.master} and syncs its data.`, "Clients are not affected."],
        "The server's current data is overwritten."),
      field({ label: "Server", id: "f-addr", help: "host:port" }, input(form, "addr", { help: true, autofocus: true, placeholder: "10.0.0.3:6379", spellcheck: "false" })),
      checkbox(form, "force", "Attach it even if it holds keys, deleting them"),
    ],
    run: async ({ values }) => finished(`${values.addr.trim()} attached to group ${g.id}.`,
      await post(`/groups/${g.id}/servers`, { addr: values.addr.trim(), ...(values.force ? { force: true } : {}) })),
  });
}

export function detachServer(g, s) {
  const local = () => latest(g).servers.filter((one) => one.site === s.site);
  const last = () => local().length === 2 && local().some((one) => one.role === "master") && latest(g).slots > 0;
  const masterless = () => latest(g).servers.some((one) => one.role === "master" && one.state !== "up");
  openDialog({
    title: `Detach ${s.addr}`, danger: true, submit: "Detach",
    body: (form) => [
      happens(["Removes the server from the cluster. An external server keeps running with its data; a managed one is stopped and replaced."],
        last() ? `Group ${g.id} will have no replica: losing its master loses its keys.` : null),
      masterless() && callout("warning", h("p", {}, "The master is not up, so this replica may have the group's newest data.")),
      (last() || masterless()) && checkbox(form, "force", last() ? "Detach the last replica anyway" : "Detach it anyway"),
    ],
    run: async ({ values }) => finished(`${s.addr} is detached.`,
      await remove(`/groups/${g.id}/servers/${segment(s.addr)}${values.force ? "?force=true" : ""}`)),
  });
}

export function setZone(g, s) {
  openDialog({
    title: `Zone of ${s.addr}`, submit: "Set zone",
    values: { zone: s.zone ?? "" },
    body: (form) => [
      happens(["With read-from nearest, nodes prefer servers in their own zone."]),
      field({ label: "Zone", id: "f-zone" }, input(form, "zone", { autofocus: true })),
    ],
    run: async ({ values }) => finished("The zone is set.", await put(`/groups/${g.id}/servers/${segment(s.addr)}/zone`, { zone: values.zone.trim() })),
  });
}

export function promoteServer(g, s) {
  const master = g.servers.find((one) => one.role === "master");
  const dead = master?.state !== "up";
  openDialog({
    title: `Promote ${s.addr}`, submit: (form) => (form.values.force ? forceLabel(form, s.addr, "Promote") : "Promote"), danger: dead,
    body: (form) => [
      happens([
        `${s.addr} becomes the master of group ${g.id}; ${master?.addr ?? "the old master"} becomes its replica.`,
        `Requests for ${plural(g.slots, "slot")} are paused, usually for a fraction of a second.`,
        !dead && "The replica catches up first, so no acknowledged write is lost.",
      ], dead ? "The master is unreachable. Writes that this replica has not received are lost." : null),
      h("details", { class: "more", prop: { open: dead } }, h("summary", {}, "Force"),
        checkbox(form, "force", "Promote it even if a check fails", "Writes that this replica has not received are no longer served.")),
      form.values.force && preview(form, s.addr),
    ],
    run: async (form) => (form.values.force ? force(form, g, "promote", s.addr) : turned(g, s.addr, await post(`/groups/${g.id}/promote`, { addr: s.addr }))),
  });
}

// force shows what a forced change of the master would lose, and makes the change on the second submit.
async function force(form, g, action, addr) {
  const request = (dry) => post(`/groups/${g.id}/${action}`, { addr, force: true, dry_run: dry });
  if (previewed(form, addr)) return turned(g, addr, await request(false));
  form.set({ preview: { addr, notes: (await request(true)).notes } });
}

const previewed = ({ values }, addr) => values.preview?.addr === addr;
const preview = (form, addr) => previewed(form, addr) && h("div", { role: "status" }, happens(form.values.preview.notes));
const forceLabel = (form, addr, label) => (previewed(form, addr) ? label : "Show what is lost");

// turned describes the result of a change of the master.
function turned(g, addr, { pause_ms: pause, lost_bytes: lost, notes }) {
  const parts = [`${addr} is the master of group ${g.id}. Requests were paused for ${millis(pause)}.`, lost > 0 && `At least ${bytes(lost)} of writes are lost.`];
  // The first note repeats the pause.
  return finished(parts.filter(Boolean).join(" "), { notes: notes.slice(1) });
}

export function replaceMaster(g) {
  openDialog({
    title: `Replace the master of group ${g.id}`, submit: (form) => forceLabel(form, form.values.addr.trim(), "Replace"), danger: true,
    values: { addr: "" },
    ready: ({ values }) => values.addr.trim() !== "" && values.sure,
    body: (form) => [
      happens([`An empty or restored server replaces ${g.master}.`,
        "Promote a replica instead if there is one that still has the data."],
      `Any key in the group's ${plural(g.slots, "slot")} that is missing from the new server is lost.`),
      field({ label: "Server", id: "f-addr", help: "host:port" }, input(form, "addr", { help: true, autofocus: true, placeholder: "10.0.0.3:6379", spellcheck: "false" })),
      checkbox(form, "sure", "I accept losing the old master's data"),
      preview(form, form.values.addr.trim()),
    ],
    run: (form) => force(form, g, "replace", form.values.addr.trim()),
  });
}
