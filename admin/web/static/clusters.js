// Several clusters: a list of addresses of nodes' pages, kept in this browser, with
// the health of each. All that this page asks of other hosts is a picture, /health.svg,
// of which a browser tells nothing but the size. Its width is the state.

import { h } from "./dom.js";
import { closeDialog, input, openDialog } from "./dialog.js";
import { icon } from "./icons.js";
import { redraw, store } from "./store.js";
import { button, callout, field, lamp } from "./ui.js";

const key = "codis-clusters";

function read() {
  try {
    const list = JSON.parse(localStorage.getItem(key) ?? "[]");
    return Array.isArray(list) ? list.filter((one) => typeof one?.name === "string" && safe(one.url)) : [];
  } catch {
    return [];
  }
}

function write(list) {
  try {
    localStorage.setItem(key, JSON.stringify(list));
  } catch {
    // Without storage the list can't be kept; the dialog shows it unchanged.
  }
  redraw();
  lookAtAll();
}

// safe returns the address as the browser opens it, or null if it is not a web
// address: a link must never run a script.
function safe(text) {
  try {
    const url = new URL(/^[a-z][a-z0-9+.-]*:/i.test(text) && text.includes("//") ? text : `http://${text}`);
    return ["http:", "https:"].includes(url.protocol) && !url.username ? url.origin + "/" : null;
  } catch {
    return null;
  }
}

// The first width stands for the first state. Zero is for a node that does not answer.
const firstWidth = 90;
const states = [["ok", "Healthy"], ["warning", "Degraded"], ["alarm", "Critical"], ["alarm", "Down"]];
const every = 5_000;
const seen = new Map(); // widths, by address

function look(url) {
  const picture = new Image();
  const tell = () => {
    if (seen.get(url) !== picture.naturalWidth) redraw();
    seen.set(url, picture.naturalWidth);
  };
  picture.onload = tell;
  picture.onerror = tell;
  picture.src = `${url}health.svg?${Date.now()}`;
}

function lookAtAll() {
  if (!document.hidden && store.route.view !== "login") read().forEach((one) => look(safe(one.url)));
}

setInterval(lookAtAll, every);

function health(url) {
  const width = seen.get(url);
  if (width === undefined) return null;
  return lamp(...(width === 0 ? ["alarm", "Unreachable"] : states[width - firstWidth] ?? ["idle", "Unknown"]));
}

// clusters draws the name of this node, and the links to other clusters.
export function clusters() {
  const o = store.data.overview;
  const list = read();
  return h("details", { class: "switcher", key: "switcher" },
    h("summary", {}, h("span", { class: "visually-hidden" }, "Cluster "), h("span", { class: "strong" }, o?.node_id ?? "…"), h("span", { class: "note" }, location.host), icon("more")),
    h("div", { class: "popover" },
      h("p", { class: "note" }, "Other clusters"),
      list.length === 0 && h("p", {}, "No clusters added yet."),
      h("ul", {}, list.map((one) => h("li", { key: one.url },
        h("a", { href: safe(one.url), rel: "noreferrer" }, one.name, h("span", { class: "note block" }, one.url)), health(safe(one.url)),
        h("button", { type: "button", class: "button quiet square", "aria-label": `Remove ${one.name} from the list`, on: { click: () => write(read().filter((other) => other.url !== one.url)) } }, icon("close"))))),
      button("Add a cluster…", { click: add, name: "plus" })));
}

// others draws links to the other nodes of this cluster, for when this node does
// not answer.
clusters.others = () => {
  const list = (store.data.nodes ?? []).filter((n) => !n.self && n.http_addr).slice(0, 4);
  return list.length > 0 && h("p", {}, "Other nodes: ", list.map((n) => [h("a", { href: `//${n.http_addr}/`, rel: "noreferrer", key: n.id }, n.id), " "]));
};

function add() {
  openDialog({
    title: "Add a cluster", submit: "Add to the list",
    values: { name: "", url: "" },
    ready: ({ values }) => values.name.trim() !== "" && safe(values.url.trim()) !== null,
    body: (form) => [
      field({ label: "Name", id: "f-name" }, input(form, "name", { autofocus: true })),
      field({ label: "Dashboard address of a node", id: "f-url", help: "host:port, as in --http-addr" }, input(form, "url", { help: true, spellcheck: "false", placeholder: "10.0.0.1:39000" })),
      callout("notice", h("p", {}, "The list is kept in this browser only.")),
    ],
    async run({ values }) {
      const url = safe(values.url.trim());
      write([...read().filter((one) => one.url !== url), { name: values.name.trim(), url }]);
      closeDialog();
    },
  });
}
