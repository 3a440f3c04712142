// Keys: the metadata of one key, and the start of its value as text.

import { findBig, findPrefixes } from "../actions/requests.js";
import { post } from "../api.js";
import { h } from "../dom.js";
import { bytes, dash, plural, span } from "../format.js";
import { Resource } from "../resource.js";
import { store } from "../store.js";
import { button, callout, card, fact, field, groupChip, page, table } from "../ui.js";

/**
 * @typedef {{name: string, db: number, type: string, slot: number, group: number, master: string, rule: ?string, ttl_ms: ?number,
 *   memory_bytes: ?number, length: ?number, preview: string[][], truncated: boolean, notes: string[]}} Key
 */

/** @type {Resource<Key>} */
const inspected = new Resource("/keys/inspect");

export const keys = {
  title: "Keys",
  needs: [],
  enter: () => delete store.data[inspected.path],
  render: () => page({ title: "Keys", lead: "Inspect a key with your user's permissions.",
    actions: [button("Memory by prefix…", { click: findPrefixes }), button("Find big keys…", { click: findBig })] },
    h("form", { class: "lines", key: "inspect", on: { submit } },
      h("div", { class: "row key-form" },
        field({ label: "Key", id: "key" }, h("input", { id: "key", name: "key", type: "text", autocomplete: "off", spellcheck: "false", placeholder: "user:42" })),
        field({ label: "Database", id: "db" }, h("input", { id: "db", name: "db", type: "number", min: 0, value: 0 })),
        button("Inspect", { type: "submit", kind: "primary" })),
      h("label", { class: "check" }, h("input", { type: "checkbox", name: "escaped" }), "Interpret escapes such as \\xff")),
    store.data[inspected.path] && inspected.render((key) => [metadata(key), preview(key)])),
};

/** @param {SubmitEvent & {target: HTMLFormElement}} event */
function submit(event) {
  event.preventDefault();
  const form = new FormData(event.target);
  const [name, db] = [form.get("key"), Number(form.get("db"))];
  inspected.load(async (path) => ({ name, db, ...await post(path, { key: name, db, escaped: form.has("escaped") }) }));
}

/** @param {Key} key */
function metadata(key) {
  const exists = key.type !== "none";
  return [
    card({ title: exists ? "Details" : "The key does not exist", note: [h("code", { class: "value" }, key.name), ` in database ${key.db}`] },
      h("dl", { class: "facts" },
        exists && [
          fact("Type", key.type),
          fact("TTL", key.ttl_ms === -1 ? "No expiry" : span(key.ttl_ms && key.ttl_ms / 1000)),
          fact("Memory", bytes(key.memory_bytes)),
          fact("Length", key.length === null ? dash : plural(key.length, key.type === "string" ? "byte" : "element")),
        ],
        fact("Slot", key.slot), fact("Co-location rule", key.rule ?? "None"), fact("Group", groupChip(key.group)), fact("Master", h("code", {}, key.master)))),
    key.notes.length > 0 && callout("notice", key.notes.map((note) => h("p", {}, note))),
  ];
}

/** @type {Record<string, string[]>} */
const headings = { list: ["Element"], set: ["Member"], hash: ["Field", "Value"], zset: ["Member", "Score"], stream: ["ID", "Fields"] };

/** @param {Key} key */
function preview({ type, preview: rows, truncated }) {
  if (rows.length === 0) return null;
  const value = (/** @type {string} */ text) => h("code", { class: "value" }, text);
  const fields = (/** @type {string[]} */ row) => row.slice(1).map((text, at) => text + (at % 2 === 0 ? ": " : "\n")).join("");
  return card({ title: "Value", note: truncated && "Only part of the value is shown." }, type === "string" ? value(rows[0][0]) : table({
    caption: "Value", rows, id: null,
    columns: headings[type].map((label, at) => ({ label, wide: true, cell: (row) => value(type === "stream" && at > 0 ? fields(row) : row[at]) })),
  }));
}
