// Dialogs that change settings of the cluster.

import { edit, post, Problem } from "../api.js";
import { area, finished, input, openDialog, select } from "../dialog.js";
import { h } from "../dom.js";
import { toast } from "../toast.js";
import { redraw, store } from "../store.js";
import { callout, field } from "../ui.js";

// setReads chooses the servers that answer reads. It needs no dialog, since it
// takes effect at once and is as easy to undo.
export async function setReads(value) {
  try {
    await edit("/settings", { "read-from": value });
    toast(value === "master" ? "Masters serve all reads." : value === "replica" ? "Replicas serve reads." : "The nearest server serves reads.");
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    toast(`${problem.message} ${problem.hint}`, "alarm");
  }
  redraw();
}

// editSetting asks for a new value.
export function editSetting(row) {
  const fallback = row.default === "" ? "empty" : row.default;
  openDialog({
    title: row.name, submit: "Save",
    values: { value: row.secret ? "" : row.value },
    body: (form) => [
      h("p", {}, `${row.help[0].toUpperCase()}${row.help.slice(1)}.`),
      field({ label: "Value", id: "f-value", help: row.secret ? "The current value is never shown. Leave empty to clear it." : `Default: ${fallback}` }, control(form, row)),
      callout("notice", h("p", {}, "Takes effect on all nodes immediately.")),
    ],
    async run({ values }) {
      const value = String(values.value ?? "");
      return finished(row.secret ? "The new value is set." : `${row.name} is now ${value === "" ? "empty" : value}.`, await edit("/settings", { [row.name]: value }));
    },
  });
}

function control(form, row) {
  const choices = row.choices?.length ? row.choices : row.kind === "yes/no" ? ["yes", "no"] : null;
  if (choices) return select(form, "value", choices.map((value) => ({ value, label: value })), { autofocus: true, "aria-describedby": "f-value-help" });
  return input(form, "value", { type: row.secret ? "password" : "text", autocomplete: row.secret ? "new-password" : "off", autofocus: true, help: true, spellcheck: "false" });
}

// importTable makes groups, slots and settings from text. It first shows what that
// would do.
export function importTable() {
  const looked = (form) => form.notes && form.lookedAt === form.values.text;
  // Asked whenever the dialog is drawn: the list of groups may come while it is open.
  const fresh = () => store.data.groups?.length === 0;
  openDialog({
    title: "Import a topology", values: { text: "" },
    body: (form) => [
      h("ul", { class: "consequences" },
        h("li", {}, "Creates groups, slots and settings from an export. Servers keep their keys, and empty replicas start replicating from their master."),
        h("li", {}, "All servers are checked first. If one is unsuitable, nothing is changed."),
        h("li", {}, "Exports omit passwords. Set them in Settings, or add them to the JSON.")),
      store.data.groups?.length > 0 && callout("warning", h("p", {}, "This cluster already has groups. Import requires a cluster without groups.")),
      field({ label: "JSON", id: "f-text", help: "Output of codis export, or of codis-admin --config-dump (stop the Codis 3 proxies)." },
        area(form, "text", { help: true, autofocus: true, rows: 8, spellcheck: "false" })),
      field({ label: "Or a file", id: "f-file" }, h("input", {
        id: "f-file", type: "file", accept: ".json,application/json", on: { change: async (event) => form.set({ text: (await event.target.files[0]?.text()) ?? "" }) },
      })),
      looked(form) && form.notes.map((note) => callout("notice", h("p", {}, note))),
    ],
    submit: (form) => (looked(form) ? "Import" : "Preview"),
    ready: ({ values }) => fresh() && values.text.trim() !== "",
    async run(form) {
      const { text } = form.values;
      const table = parse(text);
      if (looked(form)) return finished("Topology imported.", await post("/import", table));
      form.notes = (await post("/import?dry_run=true", table)).notes;
      form.lookedAt = text;
      return null;
    },
  });
}

function parse(text) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Problem({ detail: `Invalid JSON: ${error.message}.` });
  }
}
