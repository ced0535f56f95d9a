// What follows from the kind of a job, and its name, status and place as every view shows them.
import { many } from "./format.js";
import { html } from "./render.js";
import { prose, visible } from "./text.js";

/**
 * As in `JobKind`.
 * @type {Record<string, { step?: string } & Partial<Record<"trains" | "hasAnswers" | "isScripted" | "makesRows" | "tests" | "serves", true>>>}
 */
const KINDS = {
  train: { trains: true, step: "Step", hasAnswers: true },
  loop: { trains: true, step: "Step", hasAnswers: true, isScripted: true },
  generate: { makesRows: true, step: "Prompts" },
  eval: { hasAnswers: true, tests: true },
  serve: { serves: true },
};

/** @type {Record<string, string | undefined>} */
const STATUS_COLOURS = {
  running: "good",
  stopping: "warn",
  stopped: "warn",
  failed: "bad",
  aborted: "bad",
  cancelled: "muted",
  pruned: "muted",
  skipped: "muted",
  waiting: "muted",
};

/** @param {JobFacts} job */
export const kindOf = (job) => KINDS[job.job_kind] ?? {};

/** @param {{ phase: string }} job */
export const hasEnded = ({ phase }) => ["succeeded", "failed", "cancelled", "pruned"].includes(phase);

/** @param {{ phase: string }} job */
export const isOnGpu = ({ phase }) => ["assigned", "running"].includes(phase);

/**
 * Shows the word for a job, a stage, a sweep or a pipeline, in its colour.
 * @param {{ status: string }} subject
 */
export const statusWord = ({ status }, text = status) =>
  html`<span class="status ${STATUS_COLOURS[status] ?? ""}">${text}</span>`;

/**
 * Returns the keys that `--set` gave a job. Trials have names of their own.
 * @param {JobFacts} job
 */
export const setKeys = ({ sweep, sweep_keys }) =>
  sweep
    ? ""
    : visible(
        Object.entries(sweep_keys)
          .map((pair) => pair.join("="))
          .join(" "),
      );

/**
 * Shows the number and the name of a job, as a link if the visitor may open it.
 * @param {JobFacts} job
 */
export function jobLink(job, href = `/jobs/${job.id}`) {
  const keys = setKeys(job) && html`${" "}<span class="small">${setKeys(job)}</span>`;
  const text = html`<span>${job.id}</span> <span class="name"><b>${job.name}</b>${keys}</span>`;
  return job.private ? html`<span class="job">${text}</span>` : html`<a class="job" href=${href}>${text}</a>`;
}

/** @param {number} id */
export const otherJob = (id, canRead = true) => (canRead ? html`<a href="/jobs/${id}">job ${id}</a>` : `job ${id}`);

/**
 * Returns the address of a sweep, a pipeline, an agent or a model.
 * @param {string} kind
 * @param {string} name
 */
export const addressOf = (kind, name) => `/${kind}/${encodeURIComponent(name)}`;

/** @param {{ name: string, device?: string }} gpu */
export const gpuName = ({ name, device }) =>
  `${name.replace("NVIDIA ", "").replace("GeForce ", "")}${device === "cpu" ? " (on CPU)" : ""}`;

/** @param {JobFacts} job */
export const agentNames = (job) => job.agents?.join(", ") || job.agent;

/** @param {JobFacts} job */
export function placement(job) {
  const isOnCpu = job.device === "cpu" && job.phase !== "queued" && (job.agent || job.started_ms);
  return [agentNames(job), isOnCpu && "(CPU)"].filter(Boolean).join(" ");
}

/**
 * Shows the warnings about a result where people choose among results.
 * @param {string[] | undefined} warnings
 */
export const resultWarnings = (warnings) =>
  warnings &&
  html`<details class="result-warnings small"><summary class="warn">${many(warnings.length, "warning")}</summary>
    ${warnings.map((text) => html`<p>${prose(text)}</p>`)}</details>`;
