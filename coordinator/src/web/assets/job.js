// One job: whether it learns, when it ends, why it waits or failed.
"use strict";
// The address may have any reference, such as `last`. The first reply gives the number.
let id = location.pathname.split("/").pop();
let data, log, lines, curves, samples, charts;
const ENDED = ["succeeded", "failed", "cancelled", "pruned"];

// The loss of a job that learns from rewards is near 0 and says little.
const trains = () => kindOf(data.job).trains, generates = () => kindOf(data.job).makesRows;
const hasRewards = () => trains() && Boolean(data.job.rewards ?? JSON.parse(data.job.recipe_json).rewards);
const lastPoint = (name) => curves[name]?.at(-1) ?? [];
const lastStep = () => lastPoint("tokens_per_second")[0];

function gpusNote(hasEnded) {
  if (generates()) return hasEnded ? "have answered its prompts" : "answer its prompts now";
  const times = (curves.gpu_speedup ?? []).map(([, gain]) => 1 / gain);
  const gain = times.length / times.reduce((sum, time) => sum + time, 0);
  return times.length ? `${hasEnded ? "steps were" : "so far"} ${number(gain, 1)} times as fast as on one` : "no step yet";
}

// A job with a result shows the value of its kept weights, and any other job its last value.
function heldOutFigure(name, last, best) {
  const { scores } = data, value = scores ? scores.metrics[`eval_${name}`] ?? null : last;
  const notes = [value === null ? "not evaluated" : scores && `result, step ${number(scores.step)}`, best != null && `best ${loss(best)}`];
  return html`<div><dt>Validation ${name}</dt><dd>${loss(value)}<small>${notes.filter(Boolean).join("; ")}</small></dd></div>`;
}
function rewardFigures({ reward = null, reward_first = null, eval_reward: last = null, eval_reward_best, kl = null, completion_length = null } = {}) {
  return html`<div><dt>Reward</dt><dd>${loss(reward)}<small>${reward_first !== null && `first step ${loss(reward_first)}`}</small></dd></div>
    ${heldOutFigure("reward", last, eval_reward_best)}
    ${kl !== null && html`<div><dt>KL</dt><dd>${loss(kl)}<small>from the reference</small></dd></div>`}
    ${completion_length !== null && html`<div><dt>Completion length</dt><dd>${number(completion_length)}<small>tokens on average</small></dd></div>`}`;
}
function drawSamples() {
  $("#samples").hidden = !samples?.answers.length;
  if (!samples) return;
  const scores = ({ rewards, advantage }) => [...Object.entries(rewards), ...advantage === null ? [] : [["advantage", advantage]]].map(([name, value]) => `${visible(name)} ${number(value, 2)}`).join(", ");
  const row = (answer, i) => html`${answer.prompt !== samples.answers[i - 1]?.prompt && html`<tr><th scope="rowgroup" colspan="2"><p class="said">${visible(answer.prompt)}</p></th></tr>`}
    <tr><td class="n"><b>${loss(answer.reward)}</b></td><td class="wide">${said(answer.completion)}<p class="muted small">${scores(answer)}</p></td></tr>`;
  $("#samples-step").textContent = `step ${number(samples.step)}`;
  fill("#samples tbody", samples.answers.map(row));
}

// The metrics of tools are no scores, and share one figure: of all completions, else of the validation, else of the last step.
const isToolMetric = (name) => /^(eval_)?tools\//.test(name);
function toolFigure() {
  const validation = data.scores?.metrics ?? data.evaluation;
  const sources = [["", (name) => data.job.summary?.results?.[name]], ["; validation", (name) => validation?.[`eval_${name}`]], ["; last step", (name) => lastPoint(name)[1]]];
  const [source, value] = sources.find(([, of]) => Number.isFinite(of("tools/call_frequency"))) ?? [];
  const part = (name, words) => value(name) > 0 && `, ${number(100 * value(name), 1)} % ${words}`;
  return value && html`<div id="tool-use"><dt>Tool calls</dt><dd>${number(value("tools/call_frequency"), 2)}<small>per completion${part("tools/failure_frequency", "failed")}${part("tools/unanswered_ratio", "of completions ended by a limit")}${source}</small></dd></div>`;
}
const otherMetrics = () => Object.entries(data.scores?.metrics ?? data.evaluation ?? {}).filter(([name]) => name.startsWith("eval_") && name !== "eval_loss");
// Returns the figures of the job's scores. The coordinator names the main one, which comes first.
function scoreFigures() {
  const { job } = data, figures = new Map();
  for (const [metric, value] of otherMetrics()) {
    const name = metric.replace(/^eval_/, "");
    if (!hasRewards() || name === job.main_score) figures.set(name, html`<div><dt>${metricTitle(metric)}</dt><dd>${loss(value)}<small>validation, step ${number((data.scores ?? data.evaluation).step)}</small></dd></div>`);
  }
  if (hasRewards()) figures.set("reward", rewardFigures(job.rewards));
  else if (trains()) figures.set("loss", heldOutFigure("loss", data.eval_loss, data.eval_loss_best));
  for (const [name, value] of Object.entries(job.summary?.results ?? {})) figures.set(name, html`<div><dt>${metricTitle(name)}</dt><dd>${measured(value)}</dd></div>`);
  return [...new Set([job.main_score, ...figures.keys()])].filter((name) => figures.has(name) && !isToolMetric(name)).map((name) => figures.get(name));
}
function figures() {
  const { job } = data, step = job.latest?.step ?? job.summary?.steps ?? lastStep();
  const left = data.expected_end_ms && job.phase === "running" ? data.expected_end_ms - now : null;
  const peak = job.summary?.memory_bytes_peak;
  return html`${scoreFigures()}${toolFigure()}
    ${job.phase === "running" ? !kindOf(job).serves && html`<div><dt>Time left</dt><dd>${left === null ? "–" : duration(left)}<small>${left !== null && `ends at ${clock(now + left)}`}</small></dd></div>` : job.ended_ms && job.started_ms && html`<div><dt>Took</dt><dd>${duration(job.ended_ms - job.started_ms)}<small>ended ${ago(job.ended_ms)}</small></dd></div>`}
    ${job.agents?.length > 0 && html`<div id="gpus"><dt>GPUs</dt><dd>${job.agents.length}<small>${gpusNote(ENDED.includes(job.phase))}</small></dd></div>`}
    ${generates() && job.summary && html`<div><dt>Rows written</dt><dd>${number(job.summary.rows)}</dd></div>`}
    ${step !== undefined && kindOf(job).step && html`<div><dt>${kindOf(job).step}</dt><dd>${number(step)}<small>${job.steps_total && `of ${number(job.steps_total)}, ${percent(step / job.steps_total)}`}${job.checkpoint_step && job.phase === "running" && `; checkpoint ${number(job.checkpoint_step)}`}</small></dd></div>`}
    ${curves.loss && trains() && !hasRewards() && html`<div><dt>Training loss</dt><dd>${loss(lastPoint("loss")[1])}<small>at step ${number(lastPoint("loss")[0])}</small></dd></div>`}
    ${curves.tokens_per_second && html`<div><dt>Tokens/s</dt><dd>${number(job.summary?.tokens_per_second || lastPoint("tokens_per_second")[1])}<small>${job.agent && !(job.agents?.length > 1) && `on ${placement(job)}`}</small></dd></div>`}
    <div><dt>${peak ? "Measured peak" : "Memory"}</dt><dd>${size(peak || sum(job.estimate))}<small>${peak > 0 && `${size(sum(job.estimate))} `}${estimatedFor(job.device)}</small></dd></div>
    ${job.gpu_ms > 0 && html`<div><dt>GPU-hours</dt><dd>${number(job.gpu_ms / 3.6e6, 3)}<small>${job.device === "cpu" && "on a CPU"}</small></dd></div>`}`;
}
const title = () => {
  const { job } = data, step = lastStep();
  document.title = `${job.phase === "running" && step && job.steps_total ? `${percent(step / job.steps_total)} ` : ""}${job.name} · Fleetune`;
};
const line = (entry) => html`<li><time>${clock(entry.at_ms)}</time><span>${entry.text}</span></li>`;

const fileAddress = (name, weights) => `/api/jobs/${id}/files/${name.split("/").map(encodeURIComponent).join("/")}${weights ? `?weights=${weights}` : ""}`;
// Files of the result, or of the `weights` in the checkpoint.
function files(title, artifact, weights) {
  const href = (file) => fileAddress(file.name, weights), card = { name: "README.md" };
  return artifact && html`<section aria-labelledby="files${weights}"><div class="title"><h2 id="files${weights}">${title}</h2>${weights && html`<span class="muted small">step ${number(artifact.step)}</span>`}</div><table><thead class="hidden"><tr><th>File</th><th>Size</th></tr></thead><tbody>${artifact.files.map((file) => html`<tr><td><a href="${href(file)}" download>${file.name}</a></td><td class="n">${size(file.bytes)}</td></tr>`)}
    ${artifact.kind !== "report" && !artifact.files.some((file) => file.name === card.name) && html`<tr><td><a href="${href(card)}" download>${card.name}</a></td><td class="n muted">model card</td></tr>`}</tbody></table></section>`;
}
const saves = () => data.saves?.length > 0 && html`<section aria-labelledby="saves"><div class="title"><h2 id="saves">Named checkpoints</h2></div><table><thead class="hidden"><tr><th>Path</th><th>Step</th></tr></thead><tbody>
  ${data.saves.map((saved) => html`<tr><td><code>${saved.path}</code></td><td class="n">step ${number(saved.step)}</td></tr>`)}</tbody></table></section>`;
const downloads = () => [files("Result", data.job.artifact), !data.job.artifact && files("Checkpoint", data.weights.latest, "latest"), files("Best weights", data.weights.best, "best"), saves()];

// Sends the request of a button. An error takes the place of its text.
async function act(button, action, body = {}) {
  button.disabled = true;
  try { return await api(`/api/jobs/${id}/${action}`, body); } catch (error) { button.disabled = false; button.textContent = error.message; }
}
function connectButtons() {
  const cancel = $("#cancel"), stop = $("#stop"), resume = $("#resume");
  const kept = generates() ? "rows" : "weights";
  if (cancel) cancel.onclick = () => confirmed(`Cancel job ${id}?`, data.job.checkpoint_step ? `It ends now, without a result. The checkpoint of step ${number(data.job.checkpoint_step)} stays, and later steps are lost; “Stop and keep” saves them.` : stop ? `It ends now and keeps no ${kept}; “Stop and keep” saves them.` : "It ends now.", "Cancel job", () => act(cancel, "cancel"));
  if (stop) stop.onclick = () => {
    const choice = data.eval_loss !== null || hasRewards() && data.job.rewards?.eval_reward != null;
    confirmed(`Stop job ${id}?`, html`It ends after this step, and its ${choice && "best "}${kept} become its result.${choice && html`<br><label class="pick"><input type="checkbox" id="keep-latest"> Keep the weights of the last step instead</label>`}`, "Stop job", () => act(stop, "stop", $("#keep-latest")?.checked ? { keep: "latest" } : {}));
  };
  if (resume) resume.onclick = async () => {
    const next = await act(resume, "resume");
    if (next) location.href = `/jobs/${next.id}`;
  };
}

function drawAnnotation() {
  fill("#annotation", annotation(data.job, may() && data.is_owner));
  $("#annotate")?.addEventListener("click", () => editAnnotation(data.job, (saved) => { Object.assign(data.job, saved); drawAnnotation(); }));
}
const otherJob = (other, canRead = true) => canRead ? html`<a href="/jobs/${other}">job ${other}</a>` : `job ${other}`;
// Says what an evaluation or a generation has read, and which jobs have evaluated a result.
function origin() {
  const { evaluates, evaluated_by: others, job } = data, recipe = generates() && JSON.parse(job.recipe_json);
  if (evaluates) return html`Evaluates ${evaluates.job ? otherJob(evaluates.job, evaluates.can_read) : "a model"} on <code>${evaluates.data.join(", ")}</code>${job.max_new_tokens !== undefined && `, with completions of at most ${job.max_new_tokens} tokens`}.`;
  if (recipe) return html`<code>${recipe.init_adapter ?? recipe.model_name_or_path}</code> answers the prompts of <code>${[recipe.dataset_name].flat().join(", ")}</code>.`;
  return others.length > 0 && html`Evaluated by ${others.map((other, i) => html`${i > 0 && ", "}${otherJob(other)}`)}.`;
}
function retentionText({ expires_ms: expires, kept_by: keeper, keep_tags: tags }) {
  if (keeper) return `Its files are kept by ${keeper}.`;
  const date = new Date(expires).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });
  return `Its files expire on ${date}.${tags.length ? ` The tag ${tags.map((tag) => `\`${tag}\``).join(" or ")} keeps them.` : ""}`;
}
async function drawResult(section) {
  const { artifact, phase } = data.job, rows = generates() && artifact?.files.find((file) => file.name.startsWith("rows-"));
  try {
    if (rows) await drawGenerated(section, id, fileAddress(rows.name));
    else if ((artifact || ENDED.includes(phase) && data.weights.latest) && kindOf(data.job).hasAnswers) await drawAnalysis(section, id, data.job.main_score);
  } catch (error) { fill(section, problem(error)); }
}

function page() {
  const { job, explanation } = data, ended = ENDED.includes(job.phase), owner = may() && data.is_owner;
  fill("#main", html`<div class="head"><div><h1>${job.name}</h1>
      <p class="muted">Job ${job.id}, ${job.status}${agentNames(job) && html` on ${agentNames(job)}`}${job.device === "cpu" && html`, <span class="warn">with a CPU in place of a GPU</span>`}. Submitted${job.user && ` by ${job.user}`} ${ago(job.submitted_ms)}${job.attempt > 1 && html`, attempt ${job.attempt}`}${job.sweep && html`, <a href="/sweeps/${encodeURIComponent(job.sweep)}">sweep ${job.sweep}</a>`}${job.resumed_from && html`, resumes ${otherJob(job.resumed_from, data.can_read_resumed)}`}</p>
      ${job.readers?.length > 0 && html`<p class="muted" id="readers">Shared with ${visible(job.readers.join(", "))}</p>`}
      ${setKeys(job) && html`<p><code>${setKeys(job)}</code></p>`}
      <p id="origin">${origin()}</p><div id="annotation"></div>
      ${trains() && job.stop && job.artifact && html`<p>The result has the ${job.stop.weights} weights, of step ${number(job.artifact.step)}: ${job.stop.reason}.</p>`}</div>
      <div class="actions">${job.recipe_json && may() && !kindOf(job).isScripted && html`<a class="button" href="/new?from=${job.id}">Copy as new job</a>`}${ended && owner && job.checkpoint && !kindOf(job).isScripted && html`<button id="resume">Resume</button>`}${!ended && owner && job.recipe_json && job.started_ms && !job.stopping && html`<button id="stop">Stop and keep</button>`}${!ended && owner && html`<button class="danger" id="cancel">Cancel job</button>`}</div></div>
    ${job.phase === "failed" && html`<div class="reason" role="region" aria-label="Why it failed"><h2 class="bad">Failed</h2><p>${prose(job.failure?.message)}</p></div>`}
    ${job.phase === "queued" && html`<div class="reason wait"><h2>${explanation?.expected_start_ms ? `Starts in about ${duration(explanation.expected_start_ms - now)}` : "Waiting"}</h2><p>${prose(explanation?.summary)}</p>${explanation?.hint && html`<p><b>${prose(explanation.hint)}</b></p>`}</div>`}
    ${job.check?.warnings.length > 0 && html`<div class="reason" id="check" role="region" aria-label="Warnings about the result"><h2 class="warn">Check of the result</h2>${job.check.warnings.map((text) => html`<p>${prose(text)}</p>`)}</div>`}
    ${job.check?.notes && html`<div class="reason wait" role="region" aria-label="Doubts about the result">${job.check.notes.map((text) => html`<p>${prose(text)}</p>`)}</div>`}
    <dl class="figures" id="figures">${figures()}</dl>
    <div class="side"><div>
      ${job.phase === "queued" && explanation && html`<section aria-labelledby="why"><div class="title"><h2 id="why">Where it can run</h2>${fitsKey()}</div>${verdicts(explanation)}</section>`}
      <section id="curves" aria-labelledby="curves-title"><div class="title"><h2 id="curves-title">Curves</h2><div id="tools"></div></div><div class="charts leading" id="leading"></div><div id="unrefined"></div></section>
      <section id="outcome"></section>
      <section id="samples" aria-labelledby="samples-title" hidden><div class="title"><h2 id="samples-title">Sample completions</h2><span class="muted small" id="samples-step"></span></div>
        <table class="samples"><thead><tr><th class="n">Reward</th><th>Prompt and completions</th></tr></thead><tbody></tbody></table></section>
      <section class="charts" id="minor" aria-label="More curves"></section>
      <section aria-labelledby="log-title"><div class="title"><h2 id="log-title">Log</h2>${!log.length && html`<span class="muted small">nothing yet</span>`}</div><div class="log" role="log" tabindex="0" aria-labelledby="log-title"><ol id="log">${log.map(line)}</ol></div></section>
    </div><div>
      <div id="downloads">${downloads()}</div>${job.retention && html`<p id="retention" class="muted small">${prose(retentionText(job.retention))}</p>`}
      <section aria-labelledby="memory"><div class="title"><h2 id="memory">Memory</h2><span class="muted small">${estimatedFor(job.device)}</span></div><table class="pieces"><thead class="hidden"><tr><th>Part</th><th>Share</th><th>Bytes</th></tr></thead><tbody>${Object.entries(job.estimate).filter(([, bytes]) => bytes > 0).map(([name, bytes]) => html`<tr><th scope="row">${name}</th><td class="wide">${meter(bytes / sum(job.estimate))}</td><td class="n">${size(bytes)}</td></tr>`)}</tbody></table></section>
      ${job.attempts.length > 0 && html`<section aria-labelledby="attempts"><div class="title"><h2 id="attempts">Attempts</h2></div><table><thead><tr><th>GPU</th><th>End</th><th class="n">Time</th></tr></thead><tbody>${job.attempts.map((a) => html`<tr><td>${a.agent}</td><td>${a.end.replaceAll("_", " ")}</td><td class="n">${duration(a.ended_ms - a.started_ms)}</td></tr>`)}</tbody></table></section>`}
      ${job.recipe_json && html`<section><details open><summary>Recipe</summary><pre class="recipe" tabindex="0">${yaml(data.written_recipe_json ?? job.recipe_json)}</pre></details></section>`}
    </div></div>`);
  connectButtons();
  charts = new Charts($("#tools"), refine);
  drawCurves();
  drawAnnotation();
  drawSamples();
  drawResult($("#outcome"));
}

// Draws a chart for each metric, with its training and its held-out values.
function drawCurves() {
  const leading = generates() ? ["completions/mean_length", "reward"] : [...new Set([data.job.main_score ?? "loss", hasRewards() ? "reward" : "loss", "exact_match", "acc"])], unused = generates() ? ["loss", "learning_rate", "grad_norm"] : [];
  const names = new Set([...Object.keys(TITLES), ...Object.keys(curves).map((name) => name.replace(/^eval_/, ""))]);
  const chart = (name) => ({ name, title: metricTitle(name), isLarge: trains() && leading.includes(name), series: [
    { name: curves[`eval_${name}`] && "training", kind: "", points: curves[name], isExact: name === "learning_rate" }, { name: "validation", kind: "heldout", points: curves[`eval_${name}`], isHeldOut: true }] });
  $("#curves").hidden = lastStep() === undefined;
  charts.show($("#leading"), leading.map(chart));
  charts.show($("#minor"), [...names].filter((name) => ![...leading, ...unused].includes(name)).map(chart));
}
// Returns `known` curves with the later points of `more`.
function extended(known, more) {
  const joined = ([name, points]) => [name, [...known[name] ?? [], ...points.filter(([step]) => step > (known[name]?.at(-1)[0] ?? -1))]];
  return { ...known, ...Object.fromEntries(Object.entries(more).map(joined)) };
}
const request = () => `/api/jobs/${id}?${parameters(zoomedSteps())}`;
const refine = reloader(async () => {
  curves = extended((await api(request())).curves, curves);
  fill("#unrefined", "");
  drawCurves();
}, (error) => fill("#unrefined", problem(error)));
// Number of points at which the coordinator thins a growing curve again.
const POINTS_MAX = 2000;

start("Jobs", request(), (first) => {
  data = first;
  id = first.job.id;
  ({ log, curves, samples, log_lines: lines } = first);
  page();
  title();
  if (ENDED.includes(data.job.phase)) return;
  live(() => `/events/jobs/${id}?step=${lastStep() ?? 0}&lines=${lines}`, {
    curves: (more) => {
      curves = extended(curves, more);
      fill("#figures", figures());
      drawCurves();
      title();
      if (curves.tokens_per_second?.length > POINTS_MAX) refine();
    },
    samples: (latest) => { samples = latest; drawSamples(); },
    log: (more) => {
      lines += more.length;
      log = [...log, ...more].slice(-1000);
      $("#log").insertAdjacentHTML("beforeend", shown(more.map(line)));
      const box = $(".log");
      box.scrollTop = box.scrollHeight;
    },
    job: async (update) => {
      const heading = ({ status, agents, readers }) => JSON.stringify([status, agents, readers]);
      const before = heading(data.job), checkpoint = data.job.checkpoint_step, { tags, note } = data.job;
      data = { ...data, ...update };
      // The reason why it waits changes with other jobs.
      const moved = data.job.phase === "queued" || heading(data.job) !== before;
      if (moved) data = { ...data, explanation: (await api(`/api/jobs/${id}`)).explanation };
      if (moved) page(); else fill("#figures", figures());
      if (data.job.note !== note || data.job.tags.join() !== tags.join()) drawAnnotation();
      if (data.job.checkpoint_step !== checkpoint || kindOf(data.job).isScripted) fill("#downloads", downloads());
      title();
    },
  });
});
