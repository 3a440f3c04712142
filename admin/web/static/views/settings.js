// Settings of the cluster: their meaning, their values, and the buttons to change
// them.

import { editSetting, importTable } from "../actions/settings.js";
import { h } from "../dom.js";
import { button, card, Filter, page, table, withData } from "../ui.js";
import { byTopic } from "./topics.js";

const filter = new Filter();

export const settings = {
  title: "Settings",
  needs: ["settings", "groups"],
  enter: () => filter.reset(),
  render: () => page({
    title: "Settings", lead: "Settings apply to all nodes and take effect immediately.",
    actions: [
      h("a", { class: "button", href: "/api/v1/export", download: "codis.json" }, "Export the topology"),
      button("Import a topology…", { role: "admin", click: importTable }),
    ],
  }, withData(["settings"], (list) => {
    const rows = filter.keep(list, (row) => `${row.name} ${row.help}`);
    return [
      filter.box(rows, list, "settings"),
      h("div", { class: "actions", key: "topics" }, byTopic(rows).map(({ title, id }) =>
        button(title, { click: () => document.getElementById(id).scrollIntoView() }))),
      byTopic(rows).map((topic) => card(topic, table({
        caption: topic.title, rows: topic.rows, kind: "settings", id: (row) => row.name,
        columns: [
          { label: "Name", cell: (row) => h("code", {}, row.name) },
          { label: "Value", cell: value },
          { label: "Description", wide: true, cell: (row) => row.help },
          { label: "Actions", silent: true, cell: (row) => button("Edit…", { role: "admin", click: () => editSetting(row), of: row.name }) },
        ],
      }))),
    ];
  })),
};

function value(row) {
  if (row.secret) return h("span", { class: "note" }, "hidden");
  const changed = row.value !== row.default;
  return [
    h("span", { class: changed ? "strong" : "" }, row.value === "" ? "empty" : row.value),
    changed && h("span", { class: "note block" }, `default ${row.default === "" ? "empty" : row.default}`),
  ];
}
