// One job: whether it learns, when it ends, why it waits or failed.
"use strict";
// The address may have any reference, such as `last`. The first reply gives the number.
let id = location.pathname.split("/").pop();
let data, log, lines, steps, samples;
const ENDED = ["succeeded", "failed", "cancelled", "pruned"];

// The loss of a job that learns from rewards is near 0 and says little.
const hasRewards = () => Boolean(data.job.recipe_json && JSON.parse(data.job.recipe_json).rewards);
const series = (key) => steps.filter((s) => s[key] !== null && s[key] !== undefined).map((s) => [s.step, s[key]]);

// A job with a result shows the value of its kept weights, and any other job its last value.
function heldOutFigure(name, last, best) {
  const { scores } = data, value = scores ? scores.metrics[`eval_${name}`] ?? null : last;
  const notes = [value === null ? "not evaluated" : scores && `result, step ${number(scores.step)}`, best != null && `best ${loss(best)}`];
  return html`<div><dt>Held-out ${name}</dt><dd>${loss(value)}<small>${notes.filter(Boolean).join("; ")}</small></dd></div>`;
}
function rewardFigures({ reward = null, reward_first = null, eval_reward: last = null, eval_reward_best, kl = null, completion_length = null } = {}) {
  return html`<div><dt>Reward</dt><dd>${loss(reward)}<small>${reward_first !== null && `first step ${loss(reward_first)}`}</small></dd></div>
    ${heldOutFigure("reward", last, eval_reward_best)}
    ${kl !== null && html`<div><dt>KL</dt><dd>${loss(kl)}<small>from the reference</small></dd></div>`}
    ${completion_length !== null && html`<div><dt>Answer length</dt><dd>${number(completion_length)}<small>tokens on average</small></dd></div>`}`;
}
// Control characters are shown by their numbers, so that none hides or reorders text.
const visible = (text) => text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);
function drawSamples() {
  $("#samples").hidden = !samples?.answers.length;
  if (!samples) return;
  const scores = ({ rewards, advantage }) => [...Object.entries(rewards), ...advantage === null ? [] : [["advantage", advantage]]].map(([name, value]) => `${visible(name)} ${number(value, 2)}`).join(", ");
  const row = (answer, i) => html`${answer.prompt !== samples.answers[i - 1]?.prompt && html`<tr><th scope="rowgroup" colspan="2"><p class="said">${visible(answer.prompt)}</p></th></tr>`}
    <tr><td class="n"><b>${loss(answer.reward)}</b></td><td class="wide">${answer.completion.trim() ? html`<p class="said">${visible(answer.completion)}</p>` : html`<p class="muted">empty</p>`}<p class="muted small">${scores(answer)}</p></td></tr>`;
  $("#samples-step").textContent = `step ${number(samples.step)}`;
  fill("#samples tbody", samples.answers.map(row));
}

const otherMetrics = () => Object.entries(data.scores?.metrics ?? data.evaluation ?? {}).filter(([name]) => name.startsWith("eval_") && name !== "eval_loss");
function figures() {
  const { job } = data, last = steps.at(-1), step = job.latest?.step ?? job.summary?.steps ?? last?.step;
  const left = data.expected_end_ms && job.phase === "running" ? data.expected_end_ms - now : null;
  const peak = job.summary?.memory_bytes_peak;
  return html`${hasRewards() && rewardFigures(job.rewards)}
    ${job.phase === "running" ? job.kind !== "serve" && html`<div><dt>Time left</dt><dd>${left === null ? "–" : duration(left)}<small>${left !== null && `ends at ${clock(now + left)}`}</small></dd></div>` : job.ended_ms && job.started_ms && html`<div><dt>Took</dt><dd>${duration(job.ended_ms - job.started_ms)}<small>ended ${ago(job.ended_ms)}</small></dd></div>`}
    ${step !== undefined && html`<div><dt>Step</dt><dd>${number(step)}<small>${job.steps_total && `of ${number(job.steps_total)}, ${percent(step / job.steps_total)}`}${job.checkpoint_step && job.phase === "running" && `; checkpoint ${number(job.checkpoint_step)}`}</small></dd></div>`}
    ${job.kind !== "serve" && !hasRewards() && heldOutFigure("loss", data.eval_loss, data.eval_loss_best)}
    ${last && !hasRewards() && html`<div><dt>Training loss</dt><dd>${loss(smooth(steps.map((s) => [s.step, s.loss])).at(-1)[1])}<small>mean of the last steps</small></dd></div>`}
    ${last && html`<div><dt>Tokens/s</dt><dd>${number(last.tokens_per_second)}<small>${job.agent && `on ${placement(job)}`}</small></dd></div>`}
    ${!hasRewards() && otherMetrics().map(([name, value]) => html`<div><dt>Held-out ${name.slice("eval_".length)}</dt><dd>${loss(value)}<small>at step ${number((data.scores ?? data.evaluation).step)}</small></dd></div>`)}
    <div><dt>${peak ? "Measured peak" : "Memory"}</dt><dd>${size(peak || sum(job.estimate))}<small>${peak > 0 && `${size(sum(job.estimate))} `}${estimatedFor(job.device)}</small></dd></div>
    ${job.gpu_ms > 0 && html`<div><dt>GPU-hours</dt><dd>${number(job.gpu_ms / 3.6e6, 3)}<small>${job.device === "cpu" && "on a CPU"}</small></dd></div>`}`;
}
const title = () => {
  const { job } = data, step = steps.at(-1)?.step;
  document.title = `${job.phase === "running" && step && job.steps_total ? `${percent(step / job.steps_total)} ` : ""}${job.name} · Fleetune`;
};
const line = (entry) => html`<li><time>${clock(entry.at_ms)}</time><span>${entry.text}</span></li>`;

// Files of the result, or of the `weights` in the checkpoint.
function files(title, artifact, weights) {
  const href = (file) => `/api/jobs/${id}/files/${file.name.split("/").map(encodeURIComponent).join("/")}${weights ? `?weights=${weights}` : ""}`;
  return artifact && html`<section aria-labelledby="files${weights}"><div class="title"><h2 id="files${weights}">${title}</h2>${weights && html`<span class="muted small">step ${number(artifact.step)}</span>`}</div><table><thead class="hidden"><tr><th>File</th><th>Size</th></tr></thead><tbody>${artifact.files.map((file) => html`<tr><td><a href="${href(file)}" download>${file.name}</a></td><td class="n">${size(file.bytes)}</td></tr>`)}</tbody></table></section>`;
}
const downloads = () => [files("Result", data.job.artifact), !data.job.artifact && files("Checkpoint", data.weights.latest, "latest"), files("Best weights", data.weights.best, "best")];

// Sends the request of a button. An error takes the place of its text.
async function act(button, action, body = {}) {
  button.disabled = true;
  try { return await api(`/api/jobs/${id}/${action}`, body); } catch (error) { button.disabled = false; button.textContent = error.message; }
}
function connectButtons() {
  const cancel = $("#cancel"), stop = $("#stop"), resume = $("#resume");
  if (cancel) cancel.onclick = () => confirmed(`Cancel job ${id}?`, data.job.checkpoint_step ? `It ends now, without a result. The checkpoint of step ${number(data.job.checkpoint_step)} stays, and later steps are lost; “Stop and keep” saves them.` : stop ? "It ends now and keeps no weights; “Stop and keep” saves them." : "It ends now.", "Cancel job", () => act(cancel, "cancel"));
  if (stop) stop.onclick = () => {
    const choice = data.eval_loss !== null || hasRewards() && data.job.rewards?.eval_reward != null;
    confirmed(`Stop job ${id}?`, html`It ends after this step, and its ${choice && "best "}weights become its result.${choice && html`<br><label class="pick"><input type="checkbox" id="keep-latest"> Keep the weights of the last step instead</label>`}`, "Stop job", () => act(stop, "stop", $("#keep-latest")?.checked ? { keep: "latest" } : {}));
  };
  if (resume) resume.onclick = async () => {
    const next = await act(resume, "resume");
    if (next) location.href = `/jobs/${next.id}`;
  };
}

function page() {
  const { job, explanation } = data, ended = ENDED.includes(job.phase), owner = may() && data.is_owner;
  const results = job.summary?.results || {};
  fill("#main", html`<div class="head"><div><h1>${job.name}</h1>
      <p class="muted">Job ${job.id}, ${phaseOf(job)}${job.agent && html` on ${job.agent}`}${job.device === "cpu" && html`, <span class="warn">with a CPU in place of a GPU</span>`}. Submitted${job.user && ` by ${job.user}`} ${ago(job.submitted_ms)}${job.attempt > 1 && html`, attempt ${job.attempt}`}${job.sweep && html`, <a href="/sweeps/${encodeURIComponent(job.sweep)}">sweep ${job.sweep}</a>`}${job.resumed_from && html`, resumes ${data.can_read_resumed ? html`<a href="/jobs/${job.resumed_from}">job ${job.resumed_from}</a>` : `job ${job.resumed_from}`}`}</p>
      ${setKeys(job) && html`<p><code>${setKeys(job)}</code></p>`}
      ${job.stop && job.artifact && html`<p>The result has the ${job.stop.weights} weights, of step ${number(job.artifact.step)}: ${job.stop.reason}.</p>`}</div>
      <div class="actions">${job.kind === "train" && may() && html`<a class="button" href="/new?from=${job.id}">Copy as new job</a>`}${ended && owner && job.checkpoint && html`<button id="resume">Resume</button>`}${!ended && owner && job.kind === "train" && job.started_ms && !job.stop && html`<button id="stop">Stop and keep</button>`}${!ended && owner && html`<button class="danger" id="cancel">Cancel job</button>`}</div></div>
    ${job.phase === "failed" && html`<div class="reason" role="region" aria-label="Why it failed"><h2 class="bad">Failed</h2><p>${prose(job.failure?.message)}</p></div>`}
    ${job.phase === "queued" && html`<div class="reason wait"><h2>${explanation?.expected_start_ms ? `Starts in about ${duration(explanation.expected_start_ms - now)}` : "Waiting"}</h2><p>${prose(explanation?.summary)}</p>${explanation?.hint && html`<p><b>${prose(explanation.hint)}</b></p>`}</div>`}
    <dl class="figures" id="figures">${figures()}</dl>
    ${Object.keys(results).length > 0 && html`<dl class="figures">${Object.entries(results).map(([name, value]) => html`<div><dt>${name}</dt><dd>${loss(value)}</dd></div>`)}</dl>`}
    <div class="side"><div>
      ${job.phase === "queued" && explanation && html`<section aria-labelledby="why"><div class="title"><h2 id="why">Where it can run</h2>${fitsKey()}</div>${verdicts(explanation)}</section>`}
      <section id="curves" aria-labelledby="loss-title" hidden><div class="title"><h2 id="loss-title">${hasRewards() ? "Reward" : "Loss"}</h2></div><div id="loss"></div>
        <div class="charts">${hasRewards() && html`<figure><h3>KL</h3><div id="kl"></div></figure><figure><h3>Answer length</h3><div id="length"></div></figure>`}<figure><h3>Tokens/s</h3><div id="speed"></div></figure><figure><h3>Learning rate</h3><div id="rate"></div></figure><figure><h3>Gradient norm</h3><div id="norm"></div></figure></div></section>
      <section id="samples" aria-labelledby="samples-title" hidden><div class="title"><h2 id="samples-title">Sample answers</h2><span class="muted small" id="samples-step"></span></div>
        <table class="samples"><thead><tr><th class="n">Reward</th><th>Prompt and answers</th></tr></thead><tbody></tbody></table></section>
      <section aria-labelledby="log-title"><div class="title"><h2 id="log-title">Log</h2>${!log.length && html`<span class="muted small">nothing yet</span>`}</div><div class="log" role="log" tabindex="0" aria-labelledby="log-title"><ol id="log">${log.map(line)}</ol></div></section>
    </div><div>
      <div id="downloads">${downloads()}</div>
      <section aria-labelledby="memory"><div class="title"><h2 id="memory">Memory</h2><span class="muted small">${estimatedFor(job.device)}</span></div><table class="pieces"><thead class="hidden"><tr><th>Part</th><th>Share</th><th>Bytes</th></tr></thead><tbody>${Object.entries(job.estimate).filter(([, bytes]) => bytes > 0).map(([name, bytes]) => html`<tr><th scope="row">${name}</th><td class="wide">${meter(bytes / sum(job.estimate))}</td><td class="n">${size(bytes)}</td></tr>`)}</tbody></table></section>
      ${job.attempts.length > 0 && html`<section aria-labelledby="attempts"><div class="title"><h2 id="attempts">Attempts</h2></div><table><thead><tr><th>GPU</th><th>End</th><th class="n">Time</th></tr></thead><tbody>${job.attempts.map((a) => html`<tr><td>${a.agent}</td><td>${a.end.replaceAll("_", " ")}</td><td class="n">${duration(a.ended_ms - a.started_ms)}</td></tr>`)}</tbody></table></section>`}
      ${job.recipe_json && html`<section><details open><summary>Recipe</summary><pre class="recipe" tabindex="0">${yaml(data.written_recipe_json ?? job.recipe_json)}</pre></details></section>`}
    </div></div>`);
  connectButtons();
  draws = null;
  curves();
  drawSamples();
}

let draws = null;
function curves() {
  if (steps.length < 2) return;
  if (draws) return draws.forEach((draw) => draw());
  $("#curves").hidden = false;
  const group = [], x = () => [0, steps.at(-1).step];
  const measure = hasRewards() ? "reward" : "loss";
  const small = (where, key, format) => lineChart($(where), () => { const points = series(key), values = points.map((p) => p[1]); return { label: `${key} over steps`, x: x(), y: [Math.min(0, ...values), Math.max(1e-12, ...values) * 1.1], format, series: [{ name: "", kind: "", points }] }; }, group);
  draws = [
    lineChart($("#loss"), () => {
      // The first and the highest losses would press the rest of the curve flat.
      const isLoss = measure === "loss", raw = series(measure), heldout = [...series("initial_eval").map((p) => [0, p[1]]), ...series(`eval_${measure}`)], values = [...raw.slice(isLoss ? Math.floor(raw.length / 20) : 0), ...heldout].map((p) => p[1]);
      if (!values.length) values.push(0);
      const low = Math.min(...values), high = within(values, isLoss ? .985 : 1), space = (high - low) * .06 || .1;
      return { label: `Training and held-out ${measure} over ${number(steps.at(-1).step)} steps`, height: 300, x: x(), y: [low < 0 ? low - space : Math.max(0, low - space), high + space], format: (v, tick) => number(v, tick ? 2 : 4),
        series: [{ kind: "raw", quiet: true, points: raw }, { name: "training", kind: "", points: smooth(raw, isLoss ? 12 : Math.min(12, Math.floor(raw.length / 20))) }, { name: "held-out", kind: "heldout", points: heldout, dots: heldout.length < 60 }] };
    }, group),
    small("#speed", "tokens_per_second", (v) => number(v)),
    small("#rate", "learning_rate", (v) => v ? v.toExponential(1) : "0"),
    small("#norm", "grad_norm", (v) => number(v, 2)),
  ];
  if (measure !== "reward") return;
  // A run without a reference model has no KL.
  $("#kl").parentElement.hidden = !series("kl").length;
  draws.push(small("#kl", "kl", (v) => v.toLocaleString("en", { maximumSignificantDigits: 3 })), small("#length", "completion_length", (v) => number(v, v % 1 ? 1 : 0)));
}

start("Jobs", `/api/jobs/${id}`, (first) => {
  data = first;
  id = first.job.id;
  ({ log, steps, samples, log_lines: lines } = first);
  page();
  title();
  if (ENDED.includes(data.job.phase)) return;
  live(() => `/events/jobs/${id}?step=${steps.at(-1)?.step || 0}&lines=${lines}`, {
    steps: (more) => { steps.push(...more); fill("#figures", figures()); curves(); title(); },
    samples: (latest) => { samples = latest; drawSamples(); },
    log: (more) => {
      lines += more.length;
      log = [...log, ...more].slice(-1000);
      $("#log").insertAdjacentHTML("beforeend", shown(more.map(line)));
      const box = $(".log");
      box.scrollTop = box.scrollHeight;
    },
    job: async (update) => {
      const before = phaseOf(data.job), checkpoint = data.job.checkpoint_step;
      data = { ...data, ...update };
      // The reason why it waits changes with other jobs.
      const moved = data.job.phase === "queued" || phaseOf(data.job) !== before;
      if (moved) data = { ...data, explanation: (await api(`/api/jobs/${id}`)).explanation };
      if (moved) page(); else fill("#figures", figures());
      if (data.job.checkpoint_step !== checkpoint) fill("#downloads", downloads());
      title();
    },
  });
});
