// Memory by key prefix.

import { h } from "../dom.js";
import { bytes, count, plural } from "../format.js";
import { table } from "../ui.js";

/**
 * @typedef {{key_prefix: string, keys: number, bytes: number, no_ttl_bytes: number}} Prefix
 * @typedef {{prefixes: Prefix[], keys: number, bytes: number, scanned: number, notes: string[]}} MemoryByPrefix
 */

/** @param {number} share */
const percent = (share) => `${Math.round(100 * share)}%`;

/** @param {MemoryByPrefix} memory */
export function prefixes(memory) {
  /** @type {{label: string, wide?: boolean, numeric?: boolean, cell: (p: Prefix) => unknown}[]} */
  const columns = [
    { label: "Prefix", wide: true, cell: (p) => (p.key_prefix ? h("code", {}, p.key_prefix) : "Other keys") },
    { label: "Memory", numeric: true, cell: (p) => bytes(p.bytes) },
    { label: "Share", numeric: true, cell: (p) => percent(p.bytes / memory.bytes) },
    { label: "Keys", numeric: true, cell: (p) => count(p.keys) },
    { label: "No TTL", numeric: true, cell: (p) => percent(p.no_ttl_bytes / p.bytes) },
  ];
  return [
    memory.prefixes.length > 0 && table({ caption: "Memory by prefix", rows: memory.prefixes, id: null, columns }),
    h("p", { class: "note" }, `${bytes(memory.bytes)} in ${plural(memory.keys, "key")}, of which ${count(memory.scanned)} were scanned. Sizes count keys and values, without the servers' buffers and overhead.`),
    memory.notes.map((note) => h("p", {}, note)),
  ];
}
