// History: who changed what, and when.

import { h } from "../dom.js";
import { count, when } from "../format.js";
import { Resource } from "../resource.js";
import { empty, Filter, page, table, withData } from "../ui.js";

const filter = new Filter();

// The event stream carries only the newest entries.
const all = new Resource("/history?count=500");

export const history = {
  title: "History",
  needs: ["history"],
  enter: () => filter.reset(),
  every: 60_000,
  poll: () => all.load(),
  render: () => page({ title: "History", lead: "Cluster changes and problems, newest first." },
    withData(["history"], (newest) => {
      const list = [...newest, ...(all.value ?? []).filter((row) => row.epoch < newest.at(-1)?.epoch)];
      if (list.length === 0) return empty({ name: "history", title: "No changes yet", text: "Every change is kept here with its author." });
      const rows = filter.keep([...list].sort((a, b) => b.epoch - a.epoch), (row) => `${row.who} ${row.what}`);
      return [
        filter.box(rows, list, "changes"),
        h("section", { class: "card flush", "aria-label": "Changes", key: "list" }, table({
          caption: "Changes", rows, id: (row) => row.epoch,
          columns: [
            { label: "Time", cell: (row) => when(row.at) },
            { label: "Change", wide: true, cell: (row) => row.what },
            { label: "Author", cell: (row) => row.who },
            { label: "Epoch", numeric: true, cell: (row) => count(row.epoch) },
          ],
        })),
      ];
    })),
};
