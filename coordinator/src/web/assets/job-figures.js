// The figures at the top of a job's page.
import {
  clock,
  duration,
  HOUR,
  loss,
  measured,
  metricTitle,
  number,
  percent,
  size,
  sum,
  withoutEval,
} from "./format.js";
import { hasEnded, kindOf, placement } from "./job-names.js";
import { now } from "./live.js";
import { estimatedFor } from "./memory.js";
import { html } from "./render.js";
import { visible } from "./text.js";
import { ago } from "./times.js";

/**
 * The loss of a job that learns from rewards is near 0 and says little.
 * @param {WholeJob} job
 */
export function hasRewards(job) {
  if (!kindOf(job).trains) return false;
  const recipe = JSON.parse(job.recipe_json);
  return Boolean(job.rewards ?? recipe.rewards ?? recipe.environment_factory);
}

/** @param {Curves} curves */
export const lastStepOf = (curves) => curves.tokens_per_second?.at(-1)?.[0];

/**
 * @param {string} title
 * @param {Shown} value
 * @param {Shown} [note]
 * @param {string} [id]
 */
const figure = (title, value, note, id) =>
  html`<div key=${title} id=${id}><dt>${title}</dt><dd>${value}<small>${note}</small></dd></div>`;

/**
 * A job with a result shows the value of its kept weights, and any other job its last value.
 * @param {JobReply} reply
 * @param {string} name
 * @param {number | null} last
 * @param {number | null} best
 */
function heldOutFigure({ scores, curves }, name, last, best) {
  const value = scores ? (scores.metrics[`eval_${name}`] ?? null) : last;
  const [step, first] = curves[`eval_${name}`]?.[0] ?? [];
  const notes = [
    value === null ? "not evaluated" : scores && `result, step ${number(scores.step)}`,
    best !== null && `best ${loss(best)}`,
    step === 0 && `${loss(first)} at the start`,
  ];
  return figure(`Validation ${name}`, loss(value), notes.filter(Boolean).join("; "));
}

/** @param {JobReply} reply */
function rewardFigures(reply) {
  const {
    reward,
    reward_first = null,
    eval_reward = null,
    eval_reward_best = null,
    kl = null,
    completion_length = null,
  } = reply.job.rewards ?? {};
  return [
    figure("Reward", loss(reward), reward_first !== null && `first step ${loss(reward_first)}`),
    heldOutFigure(reply, "reward", eval_reward, eval_reward_best),
    kl !== null && figure("KL", loss(kl), "from the reference"),
    completion_length !== null && figure("Completion length", number(completion_length), "tokens on average"),
  ];
}

/**
 * The metrics of tools are no scores, and share one figure: of all completions, else of the validation, else of the
 * last step.
 * @param {JobReply} reply
 */
function toolFigure({ job, scores, evaluation, curves }) {
  /** @type {{ note: string, of: (name: string) => number | undefined }[]} */
  const sources = [
    { note: "", of: (name) => job.summary?.results?.[`tools/${name}`] },
    { note: "; validation", of: (name) => (scores?.metrics ?? evaluation)?.[`eval_tools/${name}`] },
    { note: "; last step", of: (name) => curves[`tools/${name}`]?.at(-1)?.[1] },
  ];
  const source = sources.find(({ of }) => Number.isFinite(of("call_frequency")));
  if (!source) return false;
  const [calls, failed, cut] = ["call_frequency", "failure_frequency", "unanswered_ratio"].map(
    (name) => source.of(name) ?? 0,
  );
  /** @type {(part: number, words: string) => string} */
  const share = (part, words) => (part > 0 ? `, ${number(100 * part, 1)} % ${words}` : "");
  const note = `per completion${share(failed, "failed")}${share(cut, "of completions ended by a limit")}${source.note}`;
  return figure("Tool calls", number(calls, 2), note, "tool-use");
}

/**
 * Returns the figures of the job's own scores. The coordinator names the main one, which comes first.
 * @param {JobReply} reply
 */
function scoreFigures(reply) {
  const { job, scores, evaluation } = reply;
  const isRewarded = hasRewards(job);
  /** @type {Map<string, Shown>} */
  const figures = new Map();
  for (const [metric, value] of Object.entries(scores?.metrics ?? evaluation ?? {})) {
    const name = withoutEval(metric);
    if (name === metric || name === "loss" || (isRewarded && name !== job.main_score)) continue;
    figures.set(
      name,
      figure(metricTitle(metric), loss(value), `validation, step ${number(scores?.step ?? evaluation?.step ?? 0)}`),
    );
  }
  if (isRewarded) figures.set("reward", rewardFigures(reply));
  else if (kindOf(job).trains) figures.set("loss", heldOutFigure(reply, "loss", reply.eval_loss, reply.eval_loss_best));
  for (const [name, value] of Object.entries(job.summary?.results ?? {}))
    figures.set(name, figure(metricTitle(name), measured(value), job.score_mark && visible(job.score_mark)));
  const names = [...new Set([job.main_score ?? "", ...figures.keys()])];
  return names.filter((name) => !/^(eval_)?tools\//.test(name)).map((name) => figures.get(name));
}

/** @param {JobReply} reply */
const testFigures = ({ tests }) =>
  tests.map(
    ({ job, data, name, value, mark }) =>
      html`<div key=${job} class="tested"><dt>Test ${visible(name)}</dt><dd>${measured(value)}
        <small>on ${visible(data.join(", "))}, <a href="/jobs/${job}">job ${job}</a></small>${mark && html`<small class="warn">${visible(mark)}</small>`}</dd></div>`,
  );

/** @param {JobReply} reply */
function timeFigure({ job, expected_end_ms: end }) {
  if (job.phase === "running") {
    return (
      !kindOf(job).serves && figure("Time left", end ? duration(end - now()) : "–", end && `ends at ${clock(end)}`)
    );
  }
  return (
    job.ended_ms &&
    job.started_ms &&
    figure("Took", duration(job.ended_ms - job.started_ms), html`ended ${ago(job.ended_ms)}`)
  );
}

/** @param {JobReply} reply */
function gpusNote({ job, curves }) {
  if (kindOf(job).makesRows) return hasEnded(job) ? "have answered its prompts" : "answer its prompts now";
  const times = (curves.gpu_speedup ?? []).map(([, gain]) => 1 / gain);
  if (!times.length) return "no step yet";
  return `${hasEnded(job) ? "steps were" : "so far"} ${number(times.length / sum(times), 1)} times as fast as on one`;
}

/** @param {JobReply} reply */
function stepFigure({ job, curves }) {
  const [title, step] = [kindOf(job).step, job.latest?.step ?? job.summary?.steps ?? lastStepOf(curves)];
  if (!title || step === undefined) return false;
  const notes = [
    job.steps_total && `of ${number(job.steps_total)}, ${percent(step / job.steps_total)}`,
    job.phase === "running" && job.checkpoint_step && `checkpoint ${number(job.checkpoint_step)}`,
  ];
  return figure(title, number(step), notes.filter(Boolean).join("; "));
}

/** @param {Point[]} points */
function lossFigure(points) {
  const [first, last] = [points[0], points[points.length - 1]];
  const start = first === last ? "" : `; began at ${loss(first[1])}`;
  return figure("Training loss", loss(last[1]), `at step ${number(last[0])}${start}`);
}

/** @param {JobReply} reply */
export function figures(reply) {
  const { job, curves } = reply;
  const [peak, estimate, gpus] = [job.summary?.memory_bytes_peak, sum(job.estimate), job.agents?.length ?? 0];
  const lastRate = curves.tokens_per_second?.at(-1);
  return html`<dl class="figures" id="figures">${scoreFigures(reply)}${testFigures(reply)}${toolFigure(reply)}${timeFigure(reply)}
    ${gpus > 0 && figure("GPUs", gpus, gpusNote(reply), "gpus")}
    ${kindOf(job).makesRows && job.summary && figure("Rows written", number(job.summary.rows))}${stepFigure(reply)}
    ${curves.loss && kindOf(job).trains && !hasRewards(job) && lossFigure(curves.loss)}
    ${lastRate && figure("Tokens/s", number(job.summary?.tokens_per_second || lastRate[1]), job.agent && gpus < 2 && `on ${placement(job)}`)}
    ${figure(peak ? "Measured peak" : "Memory", size(peak || estimate), `${peak ? `${size(estimate)} ` : ""}${estimatedFor(job.device)}`)}
    ${job.gpu_ms > 0 && figure("GPU-hours", number(job.gpu_ms / HOUR, 3), job.device === "cpu" && "on a CPU")}</dl>`;
}
