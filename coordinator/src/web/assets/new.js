// A new job with the model and data of an earlier one: change the recipe, see what it needs and where it fits, submit it.
import { ActionButton } from "./actions.js";
import { query } from "./address.js";
import { duration, number, size, sum } from "./format.js";
import { jobLink, kindOf } from "./job-names.js";
import { may, now, outage, useLive } from "./live.js";
import { estimatedFor, estimateTable, fitsKey, verdicts } from "./memory.js";
import { controlOf, html, useEffect, useState } from "./render.js";
import { asError, newRequestId, pause, post } from "./requests.js";
import { mount, page, section } from "./shell.js";
import { stackedTable } from "./tables.js";
import { prose, yaml } from "./text.js";

const OFFERED_MAX = 50;
/** Pauses in typing before the estimate, and after it before the coordinator reads the files. */
const [ESTIMATE_AFTER_MS, PREFLIGHT_AFTER_MS] = [250, 1500];
/** @type {Record<string, string | undefined>} */
const PROSPECTS = {
  awaits_permission: "Waits for an owner's permission",
  fits_no_gpu: "Fits no GPU of this fleet",
  above_priority_limit: "Priority above your limit",
};

/** @type {import("./tables.js").Column<JobLine>[]} */
const COLUMNS = [
  { title: "Job", cell: (job) => jobLink(job, `/new?from=${job.id}`) },
  { title: "Phase", classes: "inline", cell: (job) => job.status },
  { title: "User", classes: "inline", cell: (job) => job.user },
];

/** @param {JobList} list */
function earlierJobs({ jobs }) {
  const offered = jobs.filter((job) => kindOf(job).trains && !job.private).slice(0, OFFERED_MAX);
  return html`<div class="head"><div><h1>New job</h1><p class="muted">Choose a job whose model and data to use. <code>fleetune submit recipe.yaml</code> uploads others.</p></div></div>
    ${offered.length ? stackedTable("dense", COLUMNS, offered, (job) => job.id) : html`<p class="empty">No job yet.</p>`}`;
}

/** @param {Plan} plan */
function outlook({ prospect, gpus, expected_start_ms: start }) {
  if (prospect !== "queued") return PROSPECTS[prospect];
  if (gpus.some((gpu) => gpu.verdict === "fits")) return "Starts at once";
  return start ? `Starts in about ${duration(start - now())}` : "Waits for a GPU";
}

/**
 * A trial can have the weights of an early step, which a copy of its recipe does not state.
 * @param {JobReply} reply
 */
function keptStep({ job, scores, sweep_in_command }) {
  if (!job.sweep || !scores || !job.steps_total || scores.step >= job.steps_total) return false;
  const text = `Job ${job.id} has the weights of step ${number(scores.step)} of ${number(job.steps_total)}. The copy does not end there. It keeps its own best or last weights, by \`load_best_model_at_end\`. \`fleetune sweep best ${sweep_in_command}\` gives the best trial's recipe with its length.`;
  return html`<p class="reason wait" id="kept-step">${prose(text)}</p>`;
}

/**
 * Returns the plan of a submission, which follows the typing.
 * @param {{ recipe: string }} request
 */
function usePlan(request) {
  const [found, show] = useState(/** @type {import("./live.js").Live<Plan>} */ ({}));
  const isOut = outage.use() !== null;
  /** @param {AbortSignal} signal */
  async function plan(signal) {
    try {
      for (const readsFiles of [false, true]) {
        await pause(readsFiles ? PREFLIGHT_AFTER_MS : ESTIMATE_AFTER_MS);
        const headers = { "fleetune-skip-preflight": String(!readsFiles) };
        const data = await post("/api/plan", request, { id: newRequestId(), signal, headers });
        if (!signal.aborted) show({ data });
      }
    } catch (error) {
      if (!signal.aborted && !asError(error).isOutage) show({ error: asError(error) });
    }
  }
  useEffect(() => {
    const typing = new AbortController();
    if (!isOut) plan(typing.signal);
    return () => typing.abort();
  }, [request.recipe, isOut]);
  return found;
}

/** @param {Plan} plan */
function planDetails(plan) {
  const remarks = [plan.prospect !== "queued" && plan.summary, plan.hint, ...plan.warnings];
  return html`<section>${estimateTable(plan.estimate)}</section>${remarks.map((text) => text && html`<p class="reason wait">${prose(text)}</p>`)}
    ${section("where", "Where it fits", verdicts(plan), fitsKey())}`;
}

/** @param {{ reply: JobReply, written: string }} props */
function Copy({ reply, written }) {
  const [recipe, setRecipe] = useState(() => yaml(written));
  const request = { from: reply.job.id, recipe, as_written: true };
  const { data: plan, error } = usePlan(request);
  /** @type {import("./actions.js").Work} */
  const submit = async (send) => {
    const { id, warnings } = await send("/api/jobs", request, { addsTo: "" });
    return { text: `Job ${id} is submitted.`, warnings, next: `/jobs/${id}` };
  };
  const need =
    plan &&
    html`<p class="total" id="total">${size(sum(plan.estimate))}</p><p class="muted">${estimatedFor(plan.gpus[0]?.gpu.device)}</p>`;
  const button =
    may() &&
    html`<${ActionButton} id="submit" kind="primary" isDisabled=${!plan?.accepted} work=${submit}>Submit job<//>`;
  return html`<div class="head"><div><h1>Run job ${reply.job.id} again</h1><p class="muted">Memory and GPUs follow the recipe as you change it.</p></div></div>${keptStep(reply)}
    <div class="side even"><section><label for="recipe">Recipe (YAML)</label>
      <textarea id="recipe" spellcheck=${false} autocapitalize="off" value=${recipe} onInput=${(/** @type {Event} */ event) => setRecipe(controlOf(event).value)}></textarea></section>
    <div id="result" aria-live="polite"><div class="head"><div>${need}</div><div class="send">${button}<p class="muted">${plan && outlook(plan)}</p></div></div>
      ${error && html`<div class="reason"><h2 class="bad">The recipe cannot run</h2><p>${prose(error.message)}</p></div>`}${plan && planDetails(plan)}</div></div>`;
}

/** @param {JobReply} reply */
function copyOf(reply) {
  if (reply.written_recipe_json) return html`<${Copy} reply=${reply} written=${reply.written_recipe_json} />`;
  return html`<div class="head"><div><h1>Job ${reply.job.id} has no recipe</h1><p><a href="/new">Choose a training</a> to copy.</p></div></div>`;
}

const from = query.get("from");
mount("New job", () =>
  from
    ? page(useLive(`/api/jobs/${encodeURIComponent(from)}`, { isFixed: true }), copyOf)
    : page(useLive("/api/jobs?limit=200"), earlierJobs),
);
