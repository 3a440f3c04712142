// Dialogs to assign free slots, and to find misplaced keys.

import { get, post } from "../api.js";
import { finished, input, openDialog, select } from "../dialog.js";
import { h } from "../dom.js";
import { store } from "../store.js";
import { callout, choice, field, lamp } from "../ui.js";

// assignSlots asks which group gets the free slots.
export function assignSlots() {
  openDialog({
    title: "Assign slots",
    values: { how: "auto", start: 0, end: 1023, group: store.data.groups?.[0]?.id ?? "" },
    submit: "Assign",
    body: (form) => [
      callout("notice", h("p", {}, "Assigns only unassigned slots. No data is migrated.")),
      choice({
        legend: "Distribution", name: "how", value: form.values.how, pick: (how) => form.set({ how }),
        options: [{ value: "auto", label: "Evenly to all groups" }, { value: "range", label: "A range to one group" }],
      }),
      form.values.how === "range" && h("div", { class: "row" },
        field({ label: "First slot", id: "f-start" }, input(form, "start", { type: "number", min: 0, max: 1023 })),
        field({ label: "Last slot", id: "f-end" }, input(form, "end", { type: "number", min: 0, max: 1023 })),
        field({ label: "To", id: "f-group" }, select(form, "group", (store.data.groups ?? []).map((g) => ({ value: g.id, label: `Group ${g.id}` }))))),
    ],
    async run({ values }) {
      const request = values.how === "auto" ? { auto: true } : { start: Number(values.start), end: Number(values.end), group: Number(values.group) };
      return finished("Slots assigned.", await post("/slots/assign", request));
    },
  });
}

// findLost reads all keys of all masters, shows which are misplaced, and offers to
// repair that.
export function findLost() {
  openDialog({
    title: "Find orphaned keys",
    values: { orphans: "leave" },
    submit: (form) => (form.found ? "Repair" : "Scan"),
    ready: (form) => !form.found || form.found.length > 0,
    body: (form) => [
      h("ul", { class: "consequences" },
        h("li", {}, "Scans every key on all masters. The scan is read-only, but takes time and adds server load."),
        h("li", {}, "Repair deletes leftover migration metadata.")),
      form.found && findings(form.found),
      form.found?.some((row) => row.kind === "orphans" || row.kind === "rescue-unfinished") && choice({
        legend: "Keys on groups that do not own their slot", name: "orphans", value: form.values.orphans, pick: (orphans) => form.set({ orphans }),
        options: [{ value: "leave", label: "Keep" }, { value: "rescue", label: "Move to the owner" }, { value: "delete", label: "Delete" }],
      }),
      form.found && consequences[form.values.orphans],
    ],
    async run(form) {
      if (!form.found) {
        form.found = await get("/fsck");
        return null;
      }
      const rows = await post("/fsck/repair", { rescue: form.values.orphans === "rescue", orphans: form.values.orphans === "delete" });
      return { body: findings(rows) };
    },
  });
}

const consequences = {
  rescue: h("p", { class: "note" }, "If the key already exists on the owner, both copies are kept. Do not write to the servers directly during the repair."),
  delete: h("p", { class: "note" }, "Deletion is permanent. Make sure that these are not the only copies of keys you need."),
};

const findings = (rows) => (rows.length === 0
  ? callout("ok", h("p", {}, "No problems found."))
  : h("ul", { class: "checks" }, rows.map((row) => h("li", {}, lamp("warning", `${row.group ? `Group ${row.group}: ` : ""}${row.text}`)))));
