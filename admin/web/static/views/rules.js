// Co-location rules: a card on the Slots page, and its dialogs.

import { get, post, Problem, remove, segment } from "../api.js";
import { area, closeDialog, finished, input, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytes, count, plural, span } from "../format.js";
import { redraw } from "../store.js";
import { button, card, field, groupChip, lamp, problemBox, table } from "../ui.js";
import { separateOption } from "./suggestions.js";

// Sizes cost a scan on the servers, so the list is not polled. It is loaded when the cluster state changes, at most this often.
const reloadAfter = 5000;
let listed = null;
let listedEpoch = null;
let waiting = false;

async function load() {
  listed = await get("/colocation/rules").catch((problem) => problem);
  redraw();
}

async function follow(epoch) {
  if (epoch === listedEpoch || waiting) return;
  [listedEpoch, waiting] = [epoch, true];
  await load();
  setTimeout(() => {
    waiting = false;
    redraw();
  }, reloadAfter);
}

export function rulesCard(epoch) {
  follow(epoch);
  return card({
    title: "Co-location rules", note: "The keys of a rule share one slot, so transactions and scripts can use them together.",
    actions: [listed?.length !== 0 && button("Refresh", { click: load, kind: "quiet", of: "rules" }), button("Add rule…", { role: "operate", click: addRule })],
  }, listed instanceof Problem ? problemBox(listed) : listed?.length > 0 && table({
    caption: "Co-location rules", rows: listed, id: (r) => r.name,
    columns: [
      { label: "Name", cell: (r) => r.name },
      { label: "Database", cell: (r) => String(r.db ?? "all") },
      { label: "Prefixes", wide: true, cell: (r) => (r.prefixes.length > 0 ? h("code", {}, r.prefixes.join(" ")) : "all keys") },
      { label: "Added by", wide: true, cell: (r) => (r.automatic ? `automatic: ${[r.command, r.client].filter(Boolean).join(" from ")}` : "an operator") },
      { label: "Slot", numeric: true, cell: (r) => ({ object: r.separator ? `by ID before ${r.separator}` : "by ID", split: "split" })[r.kind] ?? String(r.slot) },
      { label: "Group", cell: (r) => groupChip(r.group) },
      { label: "Keys", numeric: true, cell: (r) => count(r.keys) },
      { label: "Memory", numeric: true, cell: (r) => bytes(r.bytes) },
      {
        label: "Actions",
        cell: (r) => (r.job
          ? h("a", { href: `#/jobs/${r.job}` }, lamp("busy", r.state))
          : button("Delete…", { role: "operate", click: () => deleteRule(r), kind: "quiet", of: `rule ${r.name}` })),
      },
    ],
  }));
}

function addRule() {
  ruleDialog({
    title: "Add a co-location rule", label: "Add the rule", values: { name: "", db: "", prefixes: "", separator: "" },
    body: (form) => [
      field({ label: "Name", id: "f-name" }, input(form, "name", { required: true, autofocus: true })),
      field({ label: "Key prefixes", id: "f-prefixes", help: "One per line. Leave empty for a whole database." }, area(form, "prefixes", { rows: 3, help: true })),
      field({ label: "Database", id: "f-db", help: "Leave empty for all databases." }, input(form, "db", { type: "number", min: 0, help: true })),
      field({ label: "Separator", id: "f-separator", help: "Keeps together only the keys with the same ID between the prefix and this character. Leave empty for one slot." },
        input(form, "separator", { maxlength: 1, help: true })),
    ],
    send: ({ name, db, prefixes, separator }, dry) => post("/colocation/rules", {
      name: name.trim(), separator: separator || undefined, db: db === "" ? undefined : Number(db), prefixes: prefixes.split("\n").map((p) => p.trim()).filter(Boolean), dry_run: dry,
    }),
  });
}

function deleteRule(rule) {
  ruleDialog({
    title: `Delete rule ${rule.name}`, label: "Delete the rule", danger: true,
    body: () => h("p", {}, "Its keys are distributed across the groups. Transactions and scripts that use several of them will fail."),
    send: ({ separate }, dry) => remove(`/colocation/rules/${segment(rule.name)}?dry_run=${dry}${separate ? "&separate=true" : ""}`),
  });
}

// ruleDialog shows a form, then its dry run, and then starts the job.
function ruleDialog({ label, body, send, ...dialog }) {
  const plan = (form) => form.planFor === JSON.stringify(form.values) && form.plan;
  const separates = (form) => form.values.separate !== undefined || form.plan?.checks.some((check) => check.name === "colocation" && check.result === "fail");
  openDialog({
    ...dialog,
    body: (form) => [body(form), plan(form) && planView(form.plan), separates(form) && separateOption(form)],
    submit: (form) => (plan(form).ready ? label : "Show the plan"),
    async run(form) {
      if (!plan(form).ready) {
        [form.planFor, form.plan] = [JSON.stringify(form.values), await send(form.values, true)];
        return null;
      }
      const { job } = await send(form.values, false);
      load();
      return finished(`Job ${job} started. Keys stay available while it runs.`, null,
        h("a", { class: "button", href: `#/jobs/${job}`, on: { click: closeDialog } }, "Watch the job"));
    },
  });
}

const planView = (plan) => h("div", { class: "plan", role: "status" },
  h("p", {}, `Rule: ${plural(plan.keys, "key")}, ${bytes(plan.bytes)}, ${plan.sharded ? "in all groups" : `in slot ${plan.slot} of group ${plan.group}`}`),
  plan.ready && h("p", {}, `To migrate: ${plural(plan.move_keys, "key")}, ${bytes(plan.move_bytes)}, ${span(plan.duration_s)}`),
  h("ul", { class: "checks" }, plan.checks.filter((check) => check.result !== "ok").map((check) =>
    h("li", {}, lamp(check.result === "fail" ? "alarm" : "warning", check.text)))));
