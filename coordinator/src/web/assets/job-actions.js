// Buttons that copy, test, register, resume, stop and cancel a job.
import { ActionButton, ask } from "./actions.js";
import { askForTest } from "./evaluation.js";
import { number } from "./format.js";
import { addressOf, hasEnded, kindOf } from "./job-names.js";
import { may } from "./live.js";
import { html } from "./render.js";
import { warningLines } from "./text.js";

/** @param {WholeJob} job */
const keptOf = (job) => (kindOf(job).makesRows ? "rows" : "weights");

/** @param {WholeJob} job */
const canStop = (job) => Boolean(job.recipe_json && job.started_ms && !job.stopping);

/** @param {WholeJob} job */
function lossOfCancelling(job) {
  const advice = canStop(job) ? "; “Stop and keep” saves them" : "";
  if (job.checkpoint_step) {
    return `It ends now, without a result. The checkpoint of step ${number(job.checkpoint_step)} stays, and later steps are lost${advice}.`;
  }
  return advice ? `It ends now and keeps no ${keptOf(job)}${advice}.` : "It ends now.";
}

/** @param {WholeJob} job */
const cancel = (job) =>
  ask({
    title: `Cancel job ${job.id}?`,
    body: html`<p>${lossOfCancelling(job)}</p>`,
    submit: "Cancel job",
    isFinal: true,
    work: async (send) => {
      await send(`/api/jobs/${job.id}/cancel`);
      return { text: `Job ${job.id} has ended.` };
    },
  });

/** @param {JobReply} reply */
function stop({ job, eval_loss }) {
  const hasBest = (eval_loss ?? job.rewards?.eval_reward ?? null) !== null;
  const choice = html`<label class="pick"><input type="checkbox" name="latest" /> Keep the weights of the last step instead</label>`;
  ask({
    title: `Stop job ${job.id}?`,
    body: html`<p>It ends after this step, and its ${hasBest && "best "}${keptOf(job)} become its result.</p>${hasBest && choice}`,
    submit: "Stop job",
    isFinal: true,
    work: async (send, { latest }) => {
      await send(`/api/jobs/${job.id}/stop`, latest?.checked ? { keep: "latest" } : {});
      return { text: `Job ${job.id} stops after this step.` };
    },
  });
}

/**
 * @param {WholeJob} job
 * @returns {import("./actions.js").Work}
 */
const resuming = (job) => async (send) => {
  const { id, warnings } = await send(`/api/jobs/${job.id}/resume`, {}, { addsTo: "" });
  return { text: `Job ${id} resumes job ${job.id}.`, warnings, next: `/jobs/${id}` };
};

/** @param {WholeJob} job */
const register = (job) =>
  ask({
    title: `Register the result of job ${job.id}`,
    body: html`<p>It becomes the next version of a model. Every user of the fleet can then load it and its base, and read its prompt format, recipe, configuration and scores.</p>
      ${warningLines(job.check?.warnings ?? [])}
      <label>Name of the model<input name="model" required pattern="\\s*\\w\\S*\\s*" autocomplete="off" autocapitalize="none" /></label><label>Note<input name="note" autocomplete="off" /></label>`,
    submit: "Register",
    work: async (send, { model, note }) => {
      const name = model.value.trim();
      const [path, body] = [`/api${addressOf("registry", name)}/versions`, { job: job.id, note: note.value }];
      const { version, equal_to } = await send(path, body, { addsTo: "" });
      const warnings = equal_to === null ? [] : [`It has the same files as version ${equal_to}.`];
      return { text: `The result of job ${job.id} is version ${version}.`, warnings, next: addressOf("models", name) };
    },
  });

/** @param {WholeJob} job */
const test = (job) =>
  askForTest({
    title: `Test the result of job ${job.id}`,
    route: `/api/jobs/${job.id}/evaluations`,
    body: html`<p class="muted">An evaluation job scores it on these rows, with the prompt format of its training. Rows that it was trained on are left out.</p>`,
    outcome: ([id]) => ({ text: `Job ${id} tests job ${job.id}.`, next: `/jobs/${id}` }),
  });

/** @param {JobReply} reply */
export function jobActions(reply) {
  const { job, is_owner: isOwner } = reply;
  const [isOpen, { isScripted, trains }] = [!hasEnded(job), kindOf(job)];
  const hasWeights = job.artifact && (trains || job.job_kind === "merge");
  return (
    may() &&
    html`<div class="actions">${job.recipe_json && !isScripted && html`<a class="button" href="/new?from=${job.id}">Copy as new job</a>`}
      ${job.artifact && trains && html`<button id="test" onClick=${() => test(job)}>Test</button>`}
      ${isOwner && hasWeights && html`<button id="register" onClick=${() => register(job)}>Register</button>`}
      ${isOwner && !isOpen && job.checkpoint && !isScripted && html`<${ActionButton} id="resume" work=${resuming(job)}>Resume<//>`}
      ${isOwner && isOpen && canStop(job) && html`<button id="stop" onClick=${() => stop(reply)}>Stop and keep</button>`}
      ${isOwner && isOpen && html`<button id="cancel" class="danger" onClick=${() => cancel(job)}>Cancel job</button>`}</div>`
  );
}
