// Moves of slots. Each is first shown as a plan, and then becomes a job.

import { post } from "./api.js";
import { checkbox, closeDialog, finished, input, openDialog, select } from "./dialog.js";
import { h } from "./dom.js";
import { bytes, count, plural, span } from "./format.js";
import { store } from "./store.js";
import { bar, callout, choice, field, groupChip, lamp } from "./ui.js";
import { separateOption } from "./views/suggestions.js";

const groupOptions = () => (store.data.groups ?? []).map((g) => ({ value: g.id, label: `Group ${g.id} (${plural(g.slots, "slot")})` }));

// otherGroup returns another group than the given one, as the first choice.
const otherGroup = (id) => (store.data.groups ?? []).find((g) => g.id !== id)?.id ?? "";

// moveRange asks to which group a range of slots is to move.
export function moveRange({ start, end, owner }) {
  planDialog({
    title: "Migrate a range of slots",
    values: { start, end, group: otherGroup(owner) },
    path: "/migrations",
    body: (form) => [
      h("div", { class: "row" },
        field({ label: "First slot", id: "f-start" }, input(form, "start", { type: "number", min: 0, max: 1023, required: true })),
        field({ label: "Last slot", id: "f-end" }, input(form, "end", { type: "number", min: 0, max: 1023, required: true }))),
      field({ label: "To", id: "f-group" }, select(form, "group", groupOptions(), { autofocus: true })),
    ],
    request: ({ values }) => ({ start: Number(values.start), end: Number(values.end), group: Number(values.group) }),
  });
}

// moveCount asks how many slots are to move from one group to another.
export function moveCount({ from } = {}) {
  const owner = from ?? store.data.groups?.find((g) => g.slots > 0)?.id;
  const has = store.data.groups?.find((g) => g.id === owner)?.slots ?? 0;
  planDialog({
    title: "Migrate slots between groups",
    values: { from: owner, to: otherGroup(owner), count: from ? has : Math.min(16, has) },
    path: "/migrations",
    body: (form) => [
      h("div", { class: "row" },
        field({ label: "From", id: "f-from" }, select(form, "from", groupOptions())),
        field({ label: "To", id: "f-to" }, select(form, "to", groupOptions()))),
      field({ label: "Number of slots", id: "f-count" }, input(form, "count", { type: "number", min: 1, max: 1024, required: true, autofocus: true })),
    ],
    request: ({ values }) => ({ from: Number(values.from), to: Number(values.to), count: Number(values.count) }),
  });
}

// rebalance asks what to share out, and for the weights of the groups.
export function rebalance() {
  const groups = store.data.groups ?? [];
  planDialog({
    title: "Rebalance",
    values: { by: "slots", ...Object.fromEntries(groups.map((g) => [`weight-${g.id}`, "1"])) },
    path: "/rebalance",
    body: (form) => [
      choice({
        legend: "Balance by", name: "by", value: form.values.by, pick: (by) => form.set({ by, plan: null }),
        options: [{ value: "slots", label: "Slots" }, { value: "keys", label: "Keys" }, { value: "memory", label: "Memory" }, { value: "load", label: "Load" }],
      }),
      h("fieldset", {}, h("legend", {}, "Weights"),
        h("p", { class: "note" }, "A group with twice the weight gets twice the share. Weight 0 empties a group."),
        h("div", { class: "row" }, groups.map((g) =>
          field({ label: `Group ${g.id}`, id: `f-weight-${g.id}` }, input(form, `weight-${g.id}`, { type: "number", min: 0, step: 1 }))))),
    ],
    request: ({ values }) => ({
      by: values.by,
      weights: Object.fromEntries(groups.filter((g) => Number(values[`weight-${g.id}`]) !== 1).map((g) => [String(g.id), Number(values[`weight-${g.id}`])])),
    }),
  });
}

// planDialog shows a form, then the plan that the node makes from it, and then the
// job.
function planDialog({ title, values, path, body, request }) {
  const asked = (form) => JSON.stringify(whole(form));
  const whole = (form) => ({
    ...request(form),
    consent: Boolean(form.values.consent),
    separate: Boolean(form.values.separate),
    keys_per_second: Number(form.values.keys) || 0,
    bytes_per_second: Math.round((Number(form.values.mb) || 0) * 1024 * 1024),
  });
  const planned = (form) => form.plan && form.planFor === asked(form);
  const separates = (form) => form.plan?.checks.some((check) => check.name === "colocation" && check.result === "fail");
  openDialog({
    title, values,
    body: (form) => [
      body(form),
      h("details", { class: "more" }, h("summary", {}, "Rate limits and checks"),
        h("div", { class: "row" },
          field({ label: "Maximum keys per second", id: "f-keys", help: "Leave empty for no job-specific limit." },
            input(form, "keys", { type: "number", min: 0, help: true })),
          field({ label: "Maximum MB per second", id: "f-mb" }, input(form, "mb", { type: "number", min: 0, step: "any" }))),
        checkbox(form, "consent", "Delete keys of these slots that already exist on the target",
          "Clients cannot reach these keys.")),
      planned(form) && planView(form.plan, form.values.by),
      (separates(form) || form.values.separate !== undefined) && separateOption(form),
      planned(form) && !separates(form) && !form.plan.ready && form.plan.slots > 0 && checkbox(form, "force", "Create the job even if a check fails",
        "The job waits until all checks pass. It reports what blocks it, and can be cancelled."),
    ],
    submit: (form) => (planned(form) ? `Migrate ${plural(form.plan.slots, "slot")}` : "Show the plan"),
    ready: (form) => !planned(form) || ((form.plan.ready || form.values.force) && !separates(form) && form.plan.slots > 0),
    async run(form) {
      if (!planned(form)) {
        form.planFor = asked(form);
        form.plan = await post(path, { ...whole(form), dry_run: true });
        return null;
      }
      const answer = await post(path, { ...whole(form), force: !form.plan.ready && Boolean(form.values.force) });
      if (!answer.job) return finished(answer.note ?? "Nothing to migrate.", answer);
      return finished(`Job ${answer.job} started. Keys stay available while it runs.`, answer,
        h("a", { class: "button", href: `#/jobs/${answer.job}`, on: { click: closeDialog } }, "Watch the job"));
    },
  });
}

// planView draws a plan: the shares before and after, the moves, and the results of
// the checks. by says what is shared out.
function planView(plan, by) {
  if (plan.slots === 0) return callout("ok", h("p", {}, "Nothing to migrate: the slots are already distributed as requested."));
  const bad = plan.checks.filter((check) => check.result !== "ok");
  return h("section", { class: "plan", "aria-labelledby": "plan-title", role: "group" },
    h("h3", { id: "plan-title" }, `Plan: ${plural(plan.slots, "slot")} in ${plural(plan.moves.length, "range")}`),
    (plan.ready || plan.keys > 0) && h("p", {}, `Estimate: ${plural(plan.keys, "key")}, ${bytes(plan.bytes)}, ${span(plan.duration_s)}`),
    shares(plan.groups, { keys: count, memory: bytes, load: (n) => `${count(n)} requests per minute` }[by]),
    h("ul", { class: "moves" }, plan.moves.slice(0, 12).map((move) =>
      h("li", {}, `${move.start}–${move.end} `, groupChip(move.from), h("span", { class: "note" }, " to "), groupChip(move.to)))),
    plan.moves.length > 12 && h("p", { class: "note" }, `and ${plural(plan.moves.length - 12, "more range")}.`),
    h("h3", {}, "Checks"),
    bad.length === 0
      ? callout("ok", h("p", {}, `All ${plan.checks.length} checks passed.`))
      : h("ul", { class: "checks" }, bad.map((check) => h("li", {}, lamp(check.result === "fail" ? "alarm" : "warning", check.text)))),
    !plan.ready && h("p", { class: "strong" }, "A check failed. Fix the problem before migrating."));
}

function shares(groups, loadText) {
  const loads = loadText && groups.some((g) => g.load_now !== null && g.load_now !== undefined);
  const size = (g, time) => (loads ? g[`load_${time}`] ?? 0 : g[`slots_${time}`]);
  const most = Math.max(1, ...groups.flatMap((g) => [size(g, "now"), size(g, "then")]));
  const text = (g, time) => plural(g[`slots_${time}`], "slot") + (loads ? `, ${loadText(g[`load_${time}`])}` : "");
  return h("dl", { class: "shares" }, groups.map((g) => [
    h("dt", {}, groupChip(g.id)),
    h("dd", {}, h("span", { class: "word" }, "now"), bar(size(g, "now") / most, "before"), h("span", { class: "number" }, text(g, "now"))),
    h("dd", {}, h("span", { class: "word" }, "then"), bar(size(g, "then") / most, "after"), h("span", { class: "number" }, text(g, "then"))),
  ]));
}
