// Slots: all 1024 on one map, the details of each, and the buttons to move them.

import { get, Problem } from "../api.js";
import { assignSlots, findLost } from "../actions/slots.js";
import { h } from "../dom.js";
import { count, dash, plural, range } from "../format.js";
import { icon } from "../icons.js";
import { moveCount, moveRange, rebalance } from "../plan.js";
import { Resource } from "../resource.js";
import { choose, forget, selection, slotMap } from "../slotmap.js";
import { redraw, store } from "../store.js";
import { button, callout, card, empty, groupChip, lamp, page, table, withData } from "../ui.js";
import { rulesCard } from "./rules.js";
import { suggestions, suggestionsCard } from "./suggestions.js";

let looked = null;

const traffic = new Resource("/requests");

export const slots = {
  title: "Slots",
  needs: ["slots", "groups"],
  every: 10_000,
  poll: () => Promise.all([suggestions.load(), traffic.load()]),
  render: () => page({
    title: "Slots", lead: "Each key hashes to one of 1,024 slots, and each slot belongs to one group.",
    actions: [
      button("Migrate slots…", { role: "operate", click: () => moveCount(), name: "arrow", disabled: !several() }),
      button("Rebalance…", { role: "operate", click: rebalance, kind: "primary", disabled: !several() }),
    ],
  }, withData(["slots", "groups"], draw)),
};

const several = () => (store.data.groups?.length ?? 0) > 1;

function draw(answer, groups) {
  if (groups.length === 0) {
    return empty({ name: "slots", title: "No slots are assigned yet", text: "Add a group of Redis servers, then assign slots to it." },
      h("a", { class: "button primary", href: "#/groups" }, "Go to Groups"));
  }
  const cells = spread(answer.ranges);
  addLoad(cells, traffic.value?.slots ?? []);
  const free = cells.filter((cell) => !cell.group).length;
  return [
    free > 0 && callout("warning",
      h("p", {}, `${plural(free, "slot")} ${free === 1 ? "has" : "have"} no group: requests for their keys fail.`),
      button("Assign them…", { role: "operate", click: assignSlots })),
    h("section", { class: "card", "aria-labelledby": "map-title", key: "map" },
      h("div", { class: "card-head" },
        h("div", {}, h("h2", { id: "map-title" }, "Map"), h("p", { class: "note" }, "Click or use the arrow keys; hold Shift to select a range. A dot marks a slot with at least 2% of the requests.")),
        legend(groups, cells)),
      slotMap(cells),
      chosen(cells)),
    lookup(),
    rulesCard(answer.epoch),
    suggestionsCard(),
    list(answer.ranges),
  ];
}

// spread returns one cell for each slot of the merged ranges.
function spread(ranges) {
  const cells = new Array(1024);
  for (const r of ranges) {
    for (let slot = r.start; slot <= r.end; slot++) cells[slot] = { ...r, slot };
  }
  return cells;
}

// addLoad gives each cell its request rate. Below 20 per second, a large share could be one sample.
function addLoad(cells, slots) {
  const total = slots.reduce((sum, s) => sum + s.per_second, 0);
  for (const { slot, per_second: rate } of slots) Object.assign(cells[slot], { rate, share: rate / total, hot: rate >= Math.max(20, total / 50) });
}

// named is how many groups the legend can show.
const named = 16;

function legend(groups, cells) {
  const moving = cells.filter((cell) => cell.target).length;
  return h("ul", { class: "legend", "aria-label": "Legend" },
    groups.slice(0, named).map((g) => h("li", { key: g.id }, groupChip(g.id, count(g.slots)))),
    groups.length > named && h("li", { key: "more" }, h("span", { class: "note" }, `and ${groups.length - named} more, identified by number on the map`)),
    moving > 0 && h("li", { key: "moving" }, h("span", { class: "chip" }, h("span", { class: "swatch moving", "aria-hidden": "true" }), "Migrating", h("span", { class: "note" }, count(moving)))));
}

// chosen describes the slot under the pointer or the focus, and has the buttons for
// the selected range.
function chosen(cells) {
  const { start, end, seen } = selection();
  const cell = cells[seen];
  const selected = end - start + 1;
  return h("div", { class: "map-foot" },
    h("p", { class: "slot-detail", id: "slot-detail" },
      h("strong", {}, `Slot ${cell.slot}`), groupChip(cell.group),
      cell.target && [h("span", { class: "note" }, "to"), groupChip(cell.target)],
      h("span", { class: "note" }, `${cell.down ? "unavailable" : cell.phase}${cell.master ? `, master ${cell.master}` : ""}`),
      cell.rate && h("span", { class: "note" }, `about ${count(Math.ceil(cell.rate))} ops/s, ${(100 * cell.share).toFixed(1)}% of all`),
      cell.job && h("a", { href: `#/jobs/${cell.job}` }, `job ${cell.job}`)),
    h("div", { class: "actions" },
      // Screen readers read out the focused cell by themselves, but not a range.
      h("span", { "aria-live": selected > 1 ? "polite" : "off" }, selected > 1 ? `${plural(selected, "slot")} selected: ${start}–${end}` : `Slot ${start} selected`),
      selected > 1 && button("Clear", { click: forget, kind: "quiet" }),
      button("Migrate range…", { role: "operate", click: () => moveRange({ start, end, owner: cells[start].group }), name: "arrow", disabled: !several() })));
}

function lookup() {
  return card({ title: "Locate a key" },
    h("form", { class: "inline-form", on: { submit: find } },
      h("label", { for: "key", class: "visually-hidden" }, "Key"),
      h("input", { id: "key", name: "key", type: "text", placeholder: "user:{42}:name", autocomplete: "off", spellcheck: "false" }),
      button("Look up", { type: "submit" })),
    h("p", { class: "note" }, "Keys on the wrong group are invisible to clients. ", h("button", { type: "button", class: "link", on: { click: findLost } }, "Find orphaned keys")),
    h("div", { role: "status" }, looked instanceof Problem
      ? lamp("alarm", looked.message)
      : looked && h("p", { class: "slot-detail" }, h("code", {}, looked.key), icon("arrow"), `slot ${looked.slot}`, groupChip(looked.group),
        h("span", { class: "note" }, looked.master ?? dash))));
}

async function find(event) {
  event.preventDefault();
  try {
    [looked] = await get(`/slots/lookup?key=${encodeURIComponent(event.target.elements.key.value)}`);
    choose(looked.slot);
  } catch (problem) {
    looked = problem;
  }
  redraw();
}

function list(ranges) {
  return card({ title: "Ranges", note: "The slot map as a table." }, table({
    caption: "Slot ranges by owner", rows: ranges, id: (r) => r.start,
    columns: [
      { label: "Slots", cell: (r) => range(r.start, r.end).replace(/^slots? /, "") },
      { label: "Count", numeric: true, cell: (r) => count(r.end - r.start + 1) },
      { label: "Group", cell: (r) => groupChip(r.group) },
      { label: "Phase", cell: (r) => (r.down ? lamp("alarm", "unavailable") : r.target ? lamp("busy", r.phase) : r.phase) },
      { label: "Target", cell: (r) => (r.target ? groupChip(r.target) : dash) },
      { label: "Master", cell: (r) => h("code", {}, r.master ?? dash) },
    ],
  }));
}
