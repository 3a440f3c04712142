// Jobs: moves of slots, their progress, and the buttons to control them.

import { edit, post, Problem } from "../api.js";
import { checkbox, finished, input, openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { ago, brief, bytes, count, dash, plural, span, when } from "../format.js";
import { toast } from "../toast.js";
import { store } from "../store.js";
import { button, callout, empty, field, groupChip, lamp, page, withData } from "../ui.js";

const ended = new Set(["done", "cancelled", "failed"]);

export const jobs = {
  title: "Jobs",
  needs: ["jobs"],
  render: () => page({ title: "Jobs", lead: "Slots stay available during a migration. Jobs survive leader changes." },
    withData(["jobs"], (list) => {
      const sorted = [...list].sort((a, b) => b.id - a.id);
      const running = sorted.filter((job) => !ended.has(job.state));
      const over = sorted.filter((job) => ended.has(job.state));
      if (list.length === 0) {
        return empty({ name: "jobs", title: "No migrations", text: "Jobs appear here when slots are migrated or the cluster is rebalanced." },
          h("a", { class: "button primary", href: "#/slots" }, "Go to Slots"));
      }
      return [
        h("section", { "aria-label": "Active jobs", key: "running" }, running.length > 0 ? running.map(jobCard) : h("p", { class: "lead" }, "No active jobs.")),
        over.length > 0 && h("section", { "aria-labelledby": "ended", key: "ended" }, h("h2", { id: "ended" }, "Finished"), over.map(jobCard)),
      ];
    })),
};

const lamps = {
  done: "ok", running: "busy", pending: "idle", paused: "warning", cancelling: "warning", cancelled: "idle", failed: "alarm",
};

function jobCard(job) {
  const share = job.progress;
  const live = !ended.has(job.state);
  return h("article", { class: `card job${String(job.id) === store.route.id ? " here" : ""}`, key: job.id, id: `job-${job.id}`, "aria-labelledby": `job-${job.id}-title` },
    h("div", { class: "card-head" },
      h("div", {},
        h(live ? "h2" : "h3", { id: `job-${job.id}-title` }, `${kinds[job.kind] ?? job.kind} ${job.id}`),
        h("p", { class: "note" }, `by ${job.who || "unknown"}, ${live ? `started ${ago(job.created_at)}` : `finished ${when(job.ended_at)}`}`)),
      job.blocked ? lamp("warning", "blocked") : lamp(lamps[job.state] ?? "busy", job.state)),
    h("div", { class: "progress-line" },
      h("progress", { max: job.slots_total || 1, value: share * (job.slots_total || 1), "aria-label": `Progress of job ${job.id}` }),
      h("span", { class: "number" }, `${Math.floor(share * 100)} %`)),
    h("dl", { class: "facts" },
      fact("Slots", `${count(job.slots_done)} of ${count(job.slots_total)}`),
      fact("Keys", brief(job.keys)), fact("Data", bytes(job.bytes)),
      live && fact("Rate", job.keys_per_second === null ? dash : `${brief(job.keys_per_second)} keys/s`),
      live && fact("Time left", job.eta_s === null ? dash : span(job.eta_s)),
      fact("Limits", limits(job.options))),
    job.reason && callout(live ? "warning" : "notice", h("p", {}, job.reason)),
    job.rule ? h("p", { class: "note" }, `Moves the keys of rule ${job.rule}. Slots keep their owners.`) : moves(job), live && actions(job));
}

const kinds = { migrate: "Migration", rebalance: "Rebalance", reverse: "Rollback", colocate: "Co-location", distribute: "Rule deletion" };

const fact = (label, value) => h("div", {}, h("dt", {}, label), h("dd", {}, value));

function limits(options) {
  const parts = [options?.keys_per_second && `${brief(options.keys_per_second)} keys/s`, options?.bytes_per_second && `${bytes(options.bytes_per_second)}/s`];
  return parts.filter(Boolean).join(", ") || "cluster defaults";
}

function moves(job) {
  return h("details", { class: "more" }, h("summary", {}, plural(job.moves.length, "move")),
    h("ul", { class: "moves" }, job.moves.map((move) =>
      h("li", {}, `${move.start}–${move.end} `, groupChip(move.from), h("span", { class: "note" }, " to "), groupChip(move.to)))));
}

function actions(job) {
  const verb = (word, then) => () => act(job, word, then);
  return h("div", { class: "actions end" },
    job.state === "paused"
      ? button("Resume", { role: "operate", click: verb("resume", "resumed"), kind: "primary", of: `job ${job.id}` })
      : button("Pause", { role: "operate", click: verb("pause", "will pause after the current batch"), of: `job ${job.id}` }),
    job.reason?.includes("FORCE") && button("Force…", { role: "operate", click: () => force(job), kind: "danger", of: `job ${job.id}` }),
    job.reason?.includes("SKIP-STANDBY") && button("Skip standby…", { role: "operate", click: () => skipStandby(job), kind: "danger", of: `job ${job.id}` }),
    button("Limits…", { role: "operate", click: () => throttle(job), of: `job ${job.id}` }),
    button("Cancel…", { role: "operate", click: () => cancel(job), kind: "quiet", of: `job ${job.id}` }));
}

async function act(job, verb, then) {
  try {
    await post(`/jobs/${job.id}/${verb}`);
    toast(`Job ${job.id} ${then}.`);
  } catch (problem) {
    if (!(problem instanceof Problem)) throw problem;
    toast(`Job ${job.id}: ${problem.message} ${problem.hint}`, "alarm");
  }
}

function cancel(job) {
  openDialog({
    title: `Cancel job ${job.id}`, danger: true, submit: "Cancel the job",
    body: () => h("ul", { class: "consequences" },
      h("li", {}, job.rule ? `A new job undoes the change of rule ${job.rule}.` : "Migrated slots stay on the target, and the rest stay on the source."),
      h("li", {}, "Slots in progress are completed or rolled back first. No key is lost.")),
    run: async () => finished(`Job ${job.id} is being cancelled.`, await post(`/jobs/${job.id}/cancel`)),
  });
}

// force is offered when the job's reason asks for it.
function force(job) {
  openDialog({
    title: `Force job ${job.id}`, danger: true, submit: "Force the job",
    ready: ({ values }) => values.sure,
    body: (form) => [
      callout("warning", h("p", {}, job.reason)),
      h("ul", { class: "consequences" },
        h("li", {}, "A server lost its record of migrated keys. Keys on the target count as migrated, and the rest are copied from the source again."),
        h("li", {}, "This applies only to the slots in progress. If it happens again, the job stops again.")),
      checkbox(form, "sure", "Continue anyway", "Keys deleted on the target since their migration may reappear."),
    ],
    run: async () => finished(`Job ${job.id} resumed.`, await post(`/jobs/${job.id}/force`)),
  });
}

/** @param {{id: number}} job */
function skipStandby(job) {
  openDialog({
    title: `Continue job ${job.id} without the standby`, danger: true, submit: "Skip standby",
    body: () => h("ul", { class: "consequences" },
      h("li", {}, "Migrated keys are deleted at their source, although the standby site may lack their copies."),
      h("li", {}, "If the primary site is lost before the standby catches up, every key of this job can be lost.")),
    run: async () => finished(`Job ${job.id} no longer waits for the standby.`, await post(`/jobs/${job.id}/skip-standby`)),
  });
}

function throttle(job) {
  openDialog({
    title: `Limits of job ${job.id}`, submit: "Save",
    values: { keys: job.options?.keys_per_second || "", mb: job.options?.bytes_per_second ? job.options.bytes_per_second / 1024 / 1024 : "" },
    body: (form) => [
      h("p", {}, "Jobs are throttled automatically when server latency rises. These limits apply in addition."),
      h("div", { class: "row" },
        field({ label: "Maximum keys per second", id: "f-keys", help: "Leave empty to use the cluster setting." }, input(form, "keys", { type: "number", min: 0, help: true, autofocus: true })),
        field({ label: "Maximum MB per second", id: "f-mb" }, input(form, "mb", { type: "number", min: 0, step: "any" }))),
    ],
    run: async ({ values }) => finished("The limits are set.", await edit(`/jobs/${job.id}`, {
      keys_per_second: Number(values.keys) || 0, bytes_per_second: Math.round((Number(values.mb) || 0) * 1024 * 1024),
    })),
  });
}
