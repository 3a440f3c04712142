// Dialogs that scale, drain and restart managed servers.

import { post, remove, segment } from "../api.js";
import { checkbox, finished, input, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { choice, field } from "../ui.js";
import { separateOption } from "../views/suggestions.js";

/** @typedef {{values: Record<string, string | boolean>, set: (values: object) => void}} Form */

/** @param {{groups: number, replicas: number}} current */
export function scale({ groups, replicas }) {
  const number = (/** @type {string | boolean} */ text) => (text === "" ? undefined : Number(text));
  taskDialog({
    title: "Scale the cluster", label: "Scale", path: "/scale", values: { groups: String(groups), replicas: String(replicas) },
    body: (form) => [
      h("p", {}, "Starts or removes servers, and spreads them across the machines. Keys stay available."),
      h("div", { class: "row" },
        field({ label: "Groups", id: "f-groups", help: "Each gets an equal share of the slots. Leave empty to migrate none." },
          input(form, "groups", { type: "number", min: 1, autofocus: true, help: true })),
        field({ label: "Replicas per group", id: "f-replicas" }, input(form, "replicas", { type: "number", min: 0 }))),
      h("details", { class: "more" }, h("summary", {}, "Advanced options"),
        checkbox(form, "convert", "Convert external groups", "Migrates their slots to managed groups, then removes them from the cluster."),
        separateOption(form)),
    ],
    request: (values) => ({ ...values, groups: number(values.groups), replicas: number(values.replicas) }),
  });
}

/** @param {string} node */
export function drain(node) {
  taskDialog({
    title: `Drain ${node}`, label: "Drain", path: `/nodes/${segment(node)}/drain`, values: { scope: "masters" },
    body: (form) => [
      choice({
        legend: "Prepare for", name: "scope", value: form.values.scope, pick: (scope) => form.set({ scope }),
        options: [{ value: "masters", label: "Reboot" }, { value: "all", label: "Removal" }],
      }),
      h("p", {}, form.values.scope === "all"
        ? "Moves all of its servers to other nodes, and deletes their directories."
        : "Moves its masters to other nodes. The drain ends when the node restarts."),
    ],
    request: ({ scope }) => ({ all: scope === "all" }),
  });
}

export function restart() {
  taskDialog({
    title: "Restart all managed servers", label: "Restart", path: "/servers/restart", values: {},
    body: () => h("p", {}, "Restarts one server at a time with its node's current executable, and stops at the first failure."),
    request: () => ({}),
  });
}

/** @param {string} node */
export function undrain(node) {
  openDialog({
    title: `End the drain of ${node}`, submit: "End drain",
    body: () => h("p", {}, "The node can run masters and new servers again."),
    run: async () => finished("The drain has ended.", await remove(`/nodes/${segment(node)}/drain`)),
  });
}

/** @param {string} kind */
export function cancelTask(kind) {
  openDialog({
    title: `Stop the ${kind}`, submit: "Stop", danger: true,
    body: () => h("p", {}, "New groups and migrated slots stay. The previous number of replicas applies again."),
    run: async () => finished(`The ${kind} is cancelled.`, await post("/servers/cancel")),
  });
}

/**
 * Shows a form, then its dry run, and then starts the task. Editing the form invalidates the plan.
 * @param {{title: string, label: string, path: string, values: Form["values"], body: (form: Form) => unknown, request: (values: Form["values"]) => object}} spec
 */
function taskDialog({ title, label, path, values, body, request }) {
  /** @type {{input: string, steps: string[]}} */
  let plan;
  const planned = (/** @type {Form} */ form) => plan?.input === JSON.stringify(form.values);
  openDialog({
    title, values,
    body: (form) => [body(form), planned(form) && h("div", { class: "plan", role: "status" }, h("h3", {}, "Plan"),
      plan.steps.length === 0 ? h("p", {}, "No server needs to change.") : h("ul", { class: "consequences" }, plan.steps.map((step) => h("li", {}, step))))],
    submit: (form) => (planned(form) ? label : "Show the plan"),
    async run(form) {
      if (planned(form)) return finished("Started. The Machines view shows the progress.", await post(path, request(form.values)));
      plan = { input: JSON.stringify(form.values), ...await post(path, { ...request(form.values), dry_run: true }) };
      return null;
    },
  });
}
