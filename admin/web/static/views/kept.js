// Kept copies: the data that servers had before they were overwritten.

import { remove, segment } from "../api.js";
import { finished, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytes, count, when } from "../format.js";
import { Resource } from "../resource.js";
import { button, card, table } from "../ui.js";

/**
 * @typedef {{id: string, node: string, group: number, server: string, at: number, keys: number | null, bytes: number,
 *   path: string, reason: string}} Copy
 */

/** @type {Resource<Copy[]>} */
export const kept = new Resource("/kept");

/**
 * Draws nothing if there are no copies.
 * @param {string | null} group Null for all groups.
 */
export function keptCopies(group) {
  const rows = (kept.value ?? []).filter((c) => group === null || String(c.group) === group);
  return rows.length > 0 && card({
    title: "Kept copies", note: "Data that a server had before it was overwritten. To get keys back, see codis docs kept.",
  }, table({ caption: "Kept copies", rows, id: (c) => c.id, columns }));
}

/** @type {{label: string, wide?: boolean, numeric?: boolean, silent?: boolean, cell: (c: Copy) => unknown}[]} */
const columns = [
  { label: "Copy", wide: true, cell: (c) => [h("code", {}, c.id), h("span", { class: "note block" }, when(c.at))] },
  { label: "Group", cell: (c) => [count(c.group || null), h("span", { class: "note block" }, c.server)] },
  { label: "Reason", wide: true, cell: (c) => c.reason },
  { label: "Keys", numeric: true, cell: (c) => count(c.keys) },
  { label: "Size", numeric: true, cell: (c) => bytes(c.bytes) },
  { label: "Location", wide: true, cell: (c) => [`${c.node}: `, h("code", {}, c.path)] },
  { label: "Actions", silent: true, cell: (c) => button("Delete…", { role: "operate", click: () => deleteCopy(c), kind: "quiet", of: c.id }) },
];

/** @param {Copy} copy */
function deleteCopy({ id }) {
  openDialog({
    title: `Delete the kept copy ${id}`, submit: "Delete copy", danger: true,
    body: () => h("p", {}, "Permanently deletes its files. Keys that exist only in this copy are lost."),
    async run() {
      await remove(`/kept/${segment(id)}`);
      await kept.load();
      return finished(`The kept copy ${id} is deleted.`);
    },
  });
}
