// One job: whether it learns, when it ends, why it waits or failed.
import { parameters, pathName } from "./address.js";
import { ErrorAnalysis } from "./analysis.js";
import { annotation } from "./annotation.js";
import { zoomedSteps } from "./chart-view.js";
import { chartsOf } from "./charts.js";
import { clock, duration, loss, METRIC_TITLES, metricTitle, number, percent, withoutEval } from "./format.js";
import { GeneratedRows } from "./generated.js";
import { jobActions } from "./job-actions.js";
import { figures, hasRewards, lastStepOf } from "./job-figures.js";
import { downloads, fileAddress } from "./job-files.js";
import { addressOf, agentNames, hasEnded, isOnGpu, kindOf, otherJob, setKeys } from "./job-names.js";
import { may, now, useLive } from "./live.js";
import { estimatedFor, estimateTable, fitsKey, verdicts } from "./memory.js";
import { html, useLayoutEffect, useRef, useState } from "./render.js";
import { mount, page, remark, section, useTitle } from "./shell.js";
import { joined, prose, said, visible, yaml } from "./text.js";
import { ago } from "./times.js";

/** Time after a job's end in which its last steps and log lines may still arrive. */
const LATE_LINES_MS = 5000;

/**
 * Says what an evaluation or a generation has read, and which jobs have evaluated a result.
 * @param {JobReply} reply
 */
function origin({ evaluates, evaluated_by: others, job }) {
  if (evaluates) {
    const limit = job.max_new_tokens !== undefined && `, with completions of at most ${job.max_new_tokens} tokens`;
    return html`Evaluates ${evaluates.job ? otherJob(evaluates.job, evaluates.can_read) : "a model"} on <code>${evaluates.data.join(", ")}</code>${limit}.`;
  }
  if (kindOf(job).makesRows) {
    const { init_adapter, model_name_or_path, dataset_name } = JSON.parse(job.recipe_json);
    return html`<code>${init_adapter ?? model_name_or_path}</code> answers the prompts of <code>${[dataset_name].flat().join(", ")}</code>.`;
  }
  return others.length > 0 && html`Evaluated by ${joined(others.map((id) => otherJob(id)))}.`;
}

/** @param {JobReply} reply */
function head(reply) {
  const { job } = reply;
  const facts = [
    html`Submitted${job.user && ` by ${job.user}`} ${ago(job.submitted_ms)}`,
    job.attempt > 1 && `attempt ${job.attempt}`,
    job.pipeline && html`<a href=${addressOf("pipelines", job.pipeline)}>pipeline ${job.pipeline}</a>`,
    job.sweep && html`<a href=${addressOf("sweeps", job.sweep)}>sweep ${job.sweep}</a>`,
    job.resumed_from && html`resumes ${otherJob(job.resumed_from, reply.can_read_resumed)}`,
  ];
  const onCpu = job.device === "cpu" && html`, <span class="warn">with a CPU in place of a GPU</span>`;
  const { stop, artifact } = job;
  return html`<div class="head"><div><h1>${job.name}</h1>
    <p class="muted">Job ${job.id}, ${job.status}${agentNames(job) && ` on ${agentNames(job)}`}${onCpu}. ${joined(facts.filter(Boolean))}</p>
    ${job.readers && html`<p class="muted" id="readers">Shared with ${visible(job.readers.join(", "))}</p>`}
    ${setKeys(job) && html`<p><code>${setKeys(job)}</code></p>`}<p id="origin">${origin(reply)}</p>${annotation(job, may() && reply.is_owner)}
    ${kindOf(job).trains && stop && artifact && html`<p>The result has the ${stop.weights} weights, of step ${number(artifact.step)}: ${stop.reason}.</p>`}</div>
    ${jobActions(reply)}</div>`;
}

/**
 * Says why a job waits or has failed, and what is wrong with its result.
 * @param {JobReply} reply
 */
function reasons({ job, explanation }) {
  const lines = (/** @type {string[]} */ texts) => texts.map((text) => html`<p>${prose(text)}</p>`);
  const { warnings = [], notes = [] } = job.check ?? {};
  const start = explanation?.expected_start_ms;
  const waiting = html`<div class="reason wait"><h2>${start ? `Starts in about ${duration(start - now())}` : "Waiting"}</h2>
    <p>${prose(explanation?.summary)}</p>${explanation?.hint && html`<p><b>${prose(explanation.hint)}</b></p>`}</div>`;
  return html`${job.phase === "failed" && html`<div class="reason" role="region" aria-label="Why it failed"><h2 class="bad">Failed</h2><p>${prose(job.failure?.message)}</p></div>`}
    ${job.phase === "queued" && waiting}
    ${warnings.length > 0 && html`<div class="reason" id="check" role="region" aria-label="Warnings about the result"><h2 class="warn">Check of the result</h2>${lines(warnings)}</div>`}
    ${notes.length > 0 && html`<div class="reason wait" role="region" aria-label="Doubts about the result">${lines(notes)}</div>`}`;
}

/**
 * Returns a chart for each metric, with its training and its held-out values.
 * @param {JobReply} reply
 */
function curveCharts({ job, curves }) {
  const { makesRows, trains } = kindOf(job);
  const scores = [job.main_score ?? "loss", hasRewards(job) ? "reward" : "loss", "exact_match", "acc"];
  const leading = makesRows ? ["completions/mean_length", "reward"] : [...new Set(scores)];
  const notMinor = [...leading, ...(makesRows ? ["loss", "learning_rate", "grad_norm"] : [])];
  const names = new Set([...Object.keys(METRIC_TITLES), ...Object.keys(curves).map(withoutEval)]);
  const chart = (/** @type {string} */ name) => ({
    name,
    title: metricTitle(name),
    isLarge: Boolean(trains) && leading.includes(name),
    series: [
      { name: curves[`eval_${name}`] && "training", kind: "", points: curves[name], isExact: name === "learning_rate" },
      { name: "validation", kind: "heldout", points: curves[`eval_${name}`], isHeldOut: true },
    ],
  });
  return chartsOf(leading.map(chart), [...names].filter((name) => !notMinor.includes(name)).map(chart));
}

/** @param {JobReply} reply */
function outcome({ job, weights }) {
  const rows = kindOf(job).makesRows && job.artifact?.files.find((file) => file.name.startsWith("rows-"));
  if (rows) return html`<${GeneratedRows} job=${job.id} path=${fileAddress(job.id, rows.name)} />`;
  const answered = job.artifact ?? (hasEnded(job) && weights.latest);
  // A trial that continues gets other answers.
  return (
    answered &&
    kindOf(job).hasAnswers &&
    html`<${ErrorAnalysis} key=${`${answered.kind} ${answered.step}`} job=${job} />`
  );
}

/** @param {JobReply} reply */
function sampleSection({ samples }) {
  if (!samples?.answers.length) return false;
  const rows = samples.answers.map(({ prompt, completion, reward, rewards, advantage }, index) => {
    const scores = [...Object.entries(rewards), ...Object.entries(advantage === null ? {} : { advantage })];
    const isNew = prompt !== samples.answers[index - 1]?.prompt;
    return html`${isNew && html`<tr><th scope="rowgroup" colspan="2"><p class="said">${visible(prompt)}</p></th></tr>`}
      <tr><td class="n"><b>${loss(reward)}</b></td><td class="wide">${said(completion)}
        <p class="muted small">${scores.map(([name, value]) => `${visible(name)} ${number(value, 2)}`).join(", ")}</p></td></tr>`;
  });
  const table = html`<table class="samples"><thead><tr><th class="n">Reward</th><th>Prompt and completions</th></tr></thead><tbody>${rows}</tbody></table>`;
  return section("samples", "Sample completions", table, remark(`step ${number(samples.step)}`));
}

/**
 * Shows the last lines. The box follows new ones only while the visitor has scrolled to its end.
 * @param {{ reply: JobReply }} props
 */
function Log({ reply: { log, log_lines: count } }) {
  const box = useRef(/** @type {Element | null} */ (null));
  const { current } = box;
  const isAtEnd = current === null || current.scrollHeight - current.scrollTop - current.clientHeight < 4;
  useLayoutEffect(() => {
    if (isAtEnd) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [count]);
  const lines = log.map(
    ({ at_ms, text }, index) =>
      html`<li key=${count - log.length + index}><time>${clock(at_ms)}</time><span>${text}</span></li>`,
  );
  const content = html`<div ref=${box} class="log" role="log" tabindex="0" aria-labelledby="log-title"><ol>${lines}</ol></div>`;
  return section("log", "Log", content, !log.length && remark("nothing yet"));
}

/** @param {WholeJob} job */
function attemptSection({ attempts }) {
  const rows = attempts.map(
    (it) =>
      html`<tr><td>${it.agent}</td><td>${it.end.replaceAll("_", " ")}</td><td class="n">${duration(it.ended_ms - it.started_ms)}</td></tr>`,
  );
  const table = html`<table><thead><tr><th>GPU</th><th>End</th><th class="n">Time</th></tr></thead><tbody>${rows}</tbody></table>`;
  return rows.length > 0 && section("attempts", "Attempts", table);
}

/** @param {{ reply: JobReply }} props */
function JobView({ reply }) {
  const { job, explanation } = reply;
  const step = lastStepOf(reply.curves);
  useTitle(
    `${job.phase === "running" && step && job.steps_total ? `${percent(step / job.steps_total)} ` : ""}${job.name}`,
  );
  const {
    tools,
    charts: [leading, minor],
  } = curveCharts(reply);
  const recipe = job.recipe_json && yaml(reply.written_recipe_json ?? job.recipe_json);
  return html`${head(reply)}${reasons(reply)}${figures(reply)}<div class="side"><div>
      ${job.phase === "queued" && explanation && section("why", "Where it can run", verdicts(explanation), fitsKey())}
      ${tools && section("curves", "Curves", html`<div class="charts leading" id="leading">${leading}</div>`, tools)}
      ${outcome(reply)}${sampleSection(reply)}<section class="charts" id="minor" aria-label="More curves">${minor}</section><${Log} reply=${reply} /></div>
    <div>${downloads(reply)}${section("memory", "Memory", estimateTable(job.estimate), remark(estimatedFor(job.device)))}${attemptSection(job)}
      ${recipe && html`<section><details open><summary>Recipe</summary><pre class="recipe" tabindex="0">${recipe}</pre></details></section>`}</div></div>`;
}

/** @param {JobReply} reply */
const isMoving = ({ job }) => isOnGpu(job) || now() - (job.ended_ms ?? 0) < LATE_LINES_MS;

mount("Jobs", () => {
  // The address may have a reference such as `last`, which must not move to another job.
  const [id, setId] = useState(pathName);
  const live = useLive(`/api/jobs/${id}?${parameters(zoomedSteps())}`, { isMoving });
  useLayoutEffect(() => live.data && setId(String(live.data.job.id)), [live.data]);
  return page(live, (reply) => html`<${JobView} reply=${reply} />`);
});
