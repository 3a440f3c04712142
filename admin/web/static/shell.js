// The frame around all views: the navigation, the health of the cluster, and a
// banner when the node does not answer.

import { h, patch } from "./dom.js";
import { span } from "./format.js";
import { brand, icon } from "./icons.js";
import { retry } from "./live.js";
import { change, store } from "./store.js";
import { theme, nextTheme } from "./theme.js";
import { clusters } from "./clusters.js";
import { button, lamp } from "./ui.js";

const entries = ["overview", "machines", "slots", "groups", "nodes", "sites", "requests", "clients", "keys", "jobs", "history", "users", "settings"];

// drawShell draws the frame. views are by name.
export function drawShell(views, logOut) {
  const guest = store.route.view === "login";
  document.body.classList.toggle("guest", guest);
  document.body.classList.toggle("stale", store.link.state === "lost");
  patch(document.getElementById("bar"), bar(guest, logOut));
  patch(document.getElementById("nav"), guest ? [] : navigation(views));
  patch(document.getElementById("banner"), banner());
}

function bar(guest, logOut) {
  const o = store.data.overview;
  return [
    !guest && h("button", {
      type: "button", class: "button quiet square menu-button", "aria-label": "Menu", "aria-expanded": String(store.menu), "aria-controls": "nav",
      on: { click: () => change({ menu: !store.menu }) },
    }, icon(store.menu ? "close" : "menu")),
    h("a", { class: "brand", href: "#/overview", "aria-label": "Codis, overview" }, brand(), h("span", {}, "Codis")),
    !guest && clusters(),
    h("div", { class: "bar-end" },
      !guest && o && lamp(...(store.link.state === "lost" ? ["alarm", "Unreachable"] : pills[o.health] ?? ["idle", o.health])),
      h("button", { type: "button", class: "button quiet square", "aria-label": `Theme: ${theme()}. Change`, title: `Theme: ${theme()}`, on: { click: nextTheme } },
        icon(theme() === "dark" ? "moon" : "sun")),
      store.session?.login_required && !guest && button("Log out", { click: logOut, kind: "quiet", name: "out" })),
  ];
}

const pills = { ok: ["ok", "Healthy"], degraded: ["warning", "Degraded"], critical: ["alarm", "Critical"], down: ["alarm", "Down"] };

function navigation(views) {
  const o = store.data.overview;
  const counts = { jobs: o?.counts.jobs_running, slots: o?.counts.slots_moving };
  return h("ul", { class: store.menu ? "open" : "" }, [...entries.filter((name) => !views[name].hidden?.()).map((name) =>
    h("li", { key: name }, h("a", {
      href: `#/${name}`, "aria-current": store.route.view === name ? "page" : null,
    }, icon(name), h("span", {}, views[name].title),
    counts[name] > 0 && h("span", { class: "count" }, counts[name], h("span", { class: "visually-hidden" }, name === "jobs" ? " running" : " migrating"))))),
  h("li", { key: "manual" }, h("a", { href: "/docs/" }, icon("info"), h("span", {}, "Manual")))]);
}

function banner() {
  const { state, since, tryAt, answers } = store.link;
  if (state === "lost") {
    const wait = Math.max(0, Math.ceil((tryAt - Date.now()) / 1000));
    const heard = store.at.overview;
    return h("div", { class: "banner alarm", key: "lost" }, icon("offline"),
      h("p", {}, h("strong", { role: "alert" }, answers ? "Live updates are unavailable." : "This node is not responding."), " ",
        heard ? `Last updated ${span((Date.now() - heard) / 1000)} ago. ` : "",
        wait > 0 ? `Retrying in ${wait} s.` : "Retrying…"),
      Date.now() - since > 3_000 && button("Retry now", { click: retry }),
      clusters.others());
  }
  const started = store.session?.node?.version;
  const running = store.data.overview?.version;
  if (started && running && started !== running) {
    return h("div", { class: "banner notice", key: "version" }, icon("info"), h("p", {}, `The node now runs version ${running}, but this page was loaded from ${started}.`),
      button("Reload", { click: () => location.reload() }));
  }
  return null;
}
