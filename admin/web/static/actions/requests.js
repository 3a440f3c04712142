// The dialogs that look for big keys and prefixes.

import { get } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytes } from "../format.js";
import { table } from "../ui.js";
import { prefixes } from "../views/prefixes.js";

// findPrefixes samples the memory by prefix.
export function findPrefixes() {
  openDialog({
    title: "Memory by prefix", submit: "Sample",
    body: () => h("ul", { class: "consequences" }, h("li", {}, "Scans the keys of all masters for up to three seconds, and extrapolates the rest.")),
    run: async () => ({ body: prefixes(await get("/keys/prefixes")) }),
  });
}

// findBig asks all masters for their biggest keys.
export function findBig() {
  openDialog({
    title: "Find big keys", submit: "Scan",
    body: () => h("ul", { class: "consequences" },
      h("li", {}, "Queries the memory usage of every key on all masters. This adds server load and takes about five seconds per million keys.")),
    async run() {
      const keys = await get("/keys/big");
      return { body: keys.length === 0 ? h("p", {}, "There are no keys.") : table({
        caption: "Big keys", rows: keys, id: (k) => `${k.db} ${k.key}`,
        columns: [
          { label: "Key", wide: true, cell: (k) => h("code", {}, k.key) },
          { label: "Type", cell: (k) => k.type },
          { label: "Memory", numeric: true, cell: (k) => bytes(k.bytes) },
          { label: "Slot", numeric: true, cell: (k) => k.slot },
          { label: "Database", numeric: true, cell: (k) => k.db },
        ],
      }) };
    },
  });
}
