// The journal: how far back each group can be rewound.

import { h } from "../dom.js";
import { bytes, dash, span, when } from "../format.js";
import { Resource } from "../resource.js";
import { card, table } from "../ui.js";

/**
 * @typedef {{group: number, removed: boolean, from: number | null, until: number | null, bytes: number,
 *   gaps: {from: number, until: number, reason: string}[]}} Group
 */

/** @type {Resource<{max_age_seconds: number, from: number | null, groups: Group[], gaps: Group["gaps"]}>} */
export const journal = new Resource("/journal");

/**
 * Draws nothing if no group has a journal.
 * @param {string | null} group Null for all groups.
 */
export function journalWindow(group) {
  const { max_age_seconds: maxAge = 0, from = null, groups = [], gaps = [] } = journal.value ?? {};
  const rows = groups.filter((g) => group === null || String(g.group) === group);
  const reach = from === null ? "The journal does not cover the whole cluster at any time." : `codis rewind can restore keys to any second since ${when(from)}${
    gaps.map((gap) => `, except from ${when(gap.from)} to ${when(gap.until)}`).join("")}.`;
  return rows.some((g) => g.from !== null) && card({
    title: "Journal", note: `${reach} ${maxAge > 0 ? `History is kept for ${span(maxAge)}.` : "No history is kept."}`,
  }, table({ caption: "Journal", rows, id: null, columns }));
}

/** @type {{label: string, wide?: boolean, numeric?: boolean, cell: (g: Group) => unknown}[]} */
const columns = [
  { label: "Group", cell: (g) => `${g.group}${g.removed ? " (removed)" : ""}` },
  { label: "From", cell: (g) => (g.from === null ? dash : when(g.from)) },
  { label: "Window", numeric: true, cell: (g) => (g.from === null ? dash : span(Math.max(0, g.until - g.from) / 1000)) },
  { label: "Gaps", wide: true, cell: (g) => (g.gaps.length === 0 ? "None" : g.gaps.map((gap) => h("span", { class: "block" }, `${when(gap.from)} to ${when(gap.until)}: ${gap.reason}`))) },
  { label: "Size", numeric: true, cell: (g) => bytes(g.bytes) },
];
