// Charts of the last hour or day, drawn by uPlot from the figures that this node keeps.

import { get } from "./api.js";
import { h } from "./dom.js";
import { redraw, store } from "./store.js";

const ranges = { hour: 3_600_000, day: 86_400_000 };
const height = 132;
const dashes = [[], [6, 3], [2, 3], [9, 3, 2, 3]];
// The shortest span of a chart, in seconds.
const shortest = 600;
let timer = null;
let shown = {};

// follow asks for new figures while charts are visible: those of the nodes, or those of a group's servers.
export function follow(view, id) {
  clearTimeout(timer);
  shown = { view, id };
  if (view === "overview") refresh(shown, nodes);
  if (view === "groups" && id) refresh(shown, servers);
}

// pickRange changes the range of time of all charts.
export function pickRange(range) {
  store.range = range;
  store.series = undefined;
  store.servers = undefined;
  redraw();
  follow(shown.view, shown.id);
}

const every = 30_000;
const soon = 5_000; // while there is nothing to draw

async function refresh(wanted, ask) {
  let figures;
  try {
    figures = await ask(wanted, store.range);
  } catch {
    // The banner says that the node does not answer. The charts keep their figures.
  }
  if (wanted !== shown) return;
  redraw();
  timer = setTimeout(() => refresh(wanted, ask), figures?.at.length > 1 ? Math.max(every, figures.step_ms) : soon);
}

async function nodes(_, range) {
  const news = await get(`/series?range=${range}${since(store.series)}`);
  if (range === store.range) store.series = merge(store.series, news);
  return store.series;
}

async function servers({ id }, range) {
  const old = store.servers?.group === id ? store.servers : undefined;
  const news = await get(`/series/servers?group=${encodeURIComponent(id)}&range=${range}${since(old)}`);
  if (range === store.range && id === shown.id) store.servers = { ...merge(old, news), group: id };
  return store.servers;
}

const since = (figures) => (figures?.at.length > 0 ? `&since=${figures.at.at(-1)}` : "");

// merge returns figures with newer ones behind them, without those that are too old. Each
// list in them has one number for each time.
function merge(old, news) {
  if (!old || news.at.length === 0) return old ?? news;
  const drop = old.at.filter((at) => at <= news.at.at(-1) - ranges[store.range]).length;
  const join = (before, after) => {
    if (Array.isArray(after)) return [...(before ?? old.at.map(() => null)).slice(drop), ...after];
    return after && Object.fromEntries(Object.entries(after).map(([name, value]) => [name, join(before?.[name], value)]));
  };
  const { step_ms, ...lists } = news;
  return { step_ms, ...join(old, lists) };
}

const charts = new Map();

// chart describes a chart. Its lines are pairs of numbers and a label. marks has for each time what happened then: a new
// master, or slots on the move. The title also gives the latest and the highest value as text.
export function chart({ id, title, format, lines, at, steps, marks }) {
  const values = lines.map(([list]) => list ?? []);
  const spec = { id, format, lines, steps, values, at, marks: marks ?? [] };
  const top = Math.max(...values.flat().filter((value) => value !== null));
  charts.get(id)?.show(spec);
  return h("figure", { class: "chart", key: id },
    h("figcaption", {}, h("span", { class: "strong" }, title),
      Number.isFinite(top) && h("span", { class: "note" }, `peak ${format(top)}`),
      h("ul", { class: "legend note" }, lines.map(([, label], line) => h("li", {},
        h("svg", { class: "stroke", viewBox: "0 0 20 2", "aria-hidden": "true", style: { "--c": `var(--chart-${(line % 4) + 1})` } },
          h("path", { d: "M0 1h20", "stroke-dasharray": dashes[line % 4].join(" ") || null })),
        `${label}: ${format(values[line].at(-1))}`)))),
    !Number.isFinite(top) ? h("p", { class: "plot none" }, "No data yet") : h("div", { class: "plot", opaque: true, role: "img", "aria-label": `${title}: a chart of the last ${store.range}`, ref: (el) => charts.set(id, new Chart(el, spec)) }));
}

// restyle draws all charts again, in the colours of the current theme.
export function restyle() {
  for (const one of charts.values()) one.build();
}

class Chart {
  constructor(el, spec) {
    this.el = el;
    this.spec = spec;
    this.size = new ResizeObserver(() => this.fit());
    this.size.observe(el);
    this.build();
  }

  build() {
    this.plot?.destroy();
    this.plot = null;
    if (!this.el.isConnected) {
      this.size.disconnect();
      if (charts.get(this.spec.id) === this) charts.delete(this.spec.id);
      return;
    }
    const style = getComputedStyle(this.el);
    const colour = (name) => style.getPropertyValue(name).trim();
    const axis = {
      stroke: colour("--ink-soft"), font: `12px ${style.fontFamily}`, ticks: { show: false },
      grid: { stroke: colour("--line"), width: 1 },
    };
    this.plot = new uPlot({
      width: Math.max(120, this.el.clientWidth), height,
      padding: [8, 4, 0, 0],
      legend: { show: false },
      cursor: { y: false, points: { size: 6 } },
      scales: {
        // A node that started recently has few figures. The missing minutes stay
        // empty.
        x: { range: (_, from, to) => [Math.min(from ?? 0, (to ?? 0) - shortest), to ?? 0] },
        y: { range: (_, low, high) => [0, Math.max(high * 1.1, 1)] },
      },
      axes: [
        { ...axis, grid: { show: false }, size: 24, space: 64, values: (_, list) => list.map(clock) },
        { ...axis, size: 64, space: 36, incrs: this.spec.steps, values: (_, list) => list.map((value) => this.spec.format(value)) },
      ],
      series: [{}, ...this.spec.lines.map(([, label], at) => ({
        label, stroke: colour(`--chart-${(at % 4) + 1}`), width: 1.5, dash: dashes[at % 4],
        fill: this.spec.lines.length === 1 ? colour("--chart-fill") : undefined, points: { show: false, size: 4, filter: isolated },
      }))],
      hooks: { setCursor: [(plot) => this.point(plot)], drawClear: [(plot) => this.mark(plot, { master: colour("--alarm"), moving: colour("--notice-soft") })] },
    }, this.data(), this.el);
    this.tip = this.el.appendChild(document.createElement("div"));
    this.tip.className = "tip";
    this.tip.hidden = true;
  }

  // mark shades the times at which slots were on the move, and draws a line where a group has got another master.
  mark(plot, colours) {
    const { ctx, bbox } = plot;
    const place = (at) => plot.valToPos(at / 1000, "x", true);
    this.spec.marks.forEach((kind, at) => {
      if (!kind) return;
      const from = place(this.spec.at[Math.max(0, at - 1)]);
      const to = place(this.spec.at[at]);
      ctx.fillStyle = colours[kind];
      ctx.fillRect(kind === "master" ? to : from, bbox.top, kind === "master" ? 2 * devicePixelRatio : Math.max(1, to - from), bbox.height);
    });
  }

  data() {
    return [this.spec.at.map((at) => at / 1000), ...this.spec.values];
  }

  show(spec) {
    const shape = this.spec.lines.length === spec.lines.length;
    this.spec = spec;
    if (!this.el.isConnected || !shape || !this.plot) this.build();
    else this.plot.setData(this.data());
  }

  fit() {
    if (this.plot && this.el.clientWidth > 0 && this.el.clientWidth !== this.plot.width) this.plot.setSize({ width: this.el.clientWidth, height });
  }

  // point shows the values under the pointer.
  point(plot) {
    const at = plot.cursor.idx;
    const seen = plot.cursor.left >= 0 && at !== null && at !== undefined;
    this.tip.hidden = !seen;
    if (!seen) return;
    this.tip.textContent = [new Date(this.spec.at[at]).toLocaleTimeString(), markNames[this.spec.marks[at]],
      ...this.spec.lines.map(([, label], line) => `${label} ${this.spec.format(this.spec.values[line][at])}`)].filter(Boolean).join(" · ");
  }
}

// isolated returns the samples between two gaps, which no line would show.
function isolated(plot, line) {
  const values = plot.data[line];
  return [...values.keys()].filter((at) => values[at] !== null && (values[at - 1] ?? values[at + 1] ?? null) === null);
}

const markNames = { master: "new master", moving: "migrating slots" };

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString(undefined, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
