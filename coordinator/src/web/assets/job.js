// One job: whether it learns, when it ends, why it waits or failed.
"use strict";
const id = location.pathname.split("/").pop();
let data, log, lines, steps;
const ENDED = ["succeeded", "failed", "cancelled", "pruned"];

function figures() {
  const { job } = data, last = steps.at(-1), step = job.latest?.step ?? job.summary?.steps ?? last?.step;
  const left = data.expected_end_ms && job.phase === "running" ? data.expected_end_ms - now : null;
  const peak = job.summary?.memory_bytes_peak;
  return html`${job.phase === "running" ? job.kind !== "serve" && html`<div><dt>Time left</dt><dd>${left === null ? "–" : duration(left)}<small>${left !== null && `ends at ${clock(now + left)}`}</small></dd></div>` : job.ended_ms && job.started_ms && html`<div><dt>Took</dt><dd>${duration(job.ended_ms - job.started_ms)}<small>ended ${ago(job.ended_ms)}</small></dd></div>`}
    ${step !== undefined && html`<div><dt>Step</dt><dd>${number(step)}<small>${job.steps_total && `of ${number(job.steps_total)}, ${percent(step / job.steps_total)}`}${job.checkpoint_step && job.phase === "running" && `; checkpoint ${number(job.checkpoint_step)}`}</small></dd></div>`}
    ${job.kind !== "serve" && html`<div><dt>Held-out loss</dt><dd>${loss(data.eval_loss)}<small>${data.eval_loss === null ? "not evaluated" : `best ${loss(data.eval_loss_best)}`}</small></dd></div>`}
    ${last && html`<div><dt>Training loss</dt><dd>${loss(smooth(steps.map((s) => [s.step, s.loss])).at(-1)[1])}<small>mean of the last steps</small></dd></div>
    <div><dt>Tokens/s</dt><dd>${number(last.tokens_per_second)}<small>${job.agent && `on ${job.agent}`}</small></dd></div>`}
    <div><dt>Memory</dt><dd>${size(peak || sum(job.estimate))}<small>${peak ? `measured; estimated ${size(sum(job.estimate))}` : "estimated"}</small></dd></div>`;
}
const title = () => {
  const { job } = data, step = steps.at(-1)?.step;
  document.title = `${job.phase === "running" && step && job.steps_total ? `${percent(step / job.steps_total)} ` : ""}${job.name} · Fleetune`;
};
const line = (entry) => html`<li><time>${clock(entry.at_ms)}</time><span>${entry.text}</span></li>`;

function page() {
  const { job, explanation } = data, ended = ENDED.includes(job.phase), owner = may();
  const results = job.summary?.results || {};
  fill("#main", html`<div class="head"><div><h1>${job.name}</h1>
      <p class="muted">Job ${job.id}, ${job.phase}${job.agent && html` on ${job.agent}`}. Submitted${job.user && ` by ${job.user}`} ${ago(job.submitted_ms)}${job.attempt > 1 && html`, attempt ${job.attempt}`}${job.sweep && html`, <a href="/sweeps/${encodeURIComponent(job.sweep)}">sweep ${job.sweep}</a>`}</p></div>
      <div class="actions">${job.kind === "train" && owner && html`<a class="button" href="/new?from=${job.id}">Copy as new job</a>`}${!ended && owner && html`<button class="danger" id="cancel">Cancel job</button>`}</div></div>
    ${job.phase === "failed" && html`<div class="reason" role="region" aria-label="Why it failed"><h2 class="bad">Failed</h2><p>${prose(job.failure?.message)}</p></div>`}
    ${job.phase === "queued" && html`<div class="reason wait"><h2>${explanation?.expected_start_ms ? `Starts in about ${duration(explanation.expected_start_ms - now)}` : "Waiting"}</h2><p>${prose(explanation?.summary)}</p>${explanation?.hint && html`<p><b>${prose(explanation.hint)}</b></p>`}</div>`}
    <dl class="figures" id="figures">${figures()}</dl>
    ${Object.keys(results).length > 0 && html`<dl class="figures">${Object.entries(results).map(([name, value]) => html`<div><dt>${name}</dt><dd>${loss(value)}</dd></div>`)}</dl>`}
    <div class="side"><div>
      ${job.phase === "queued" && explanation && html`<section aria-labelledby="why"><div class="title"><h2 id="why">Where it can run</h2>${fitsKey()}</div>${verdicts(explanation)}</section>`}
      <section id="curves" aria-labelledby="loss-title" hidden><div class="title"><h2 id="loss-title">Loss</h2></div><div id="loss"></div>
        <div class="charts"><figure><h3>Tokens/s</h3><div id="speed"></div></figure><figure><h3>Learning rate</h3><div id="rate"></div></figure><figure><h3>Gradient norm</h3><div id="norm"></div></figure></div></section>
      <section aria-labelledby="log-title"><div class="title"><h2 id="log-title">Log</h2>${!log.length && html`<span class="muted small">nothing yet</span>`}</div><div class="log" role="log" tabindex="0" aria-labelledby="log-title"><ol id="log">${log.map(line)}</ol></div></section>
    </div><div>
      ${job.artifact && html`<section aria-labelledby="files"><div class="title"><h2 id="files">Result</h2></div><table><thead class="hidden"><tr><th>File</th><th>Size</th></tr></thead><tbody>${job.artifact.files.map((file) => html`<tr><td><a href="/api/jobs/${job.id}/files/${file.name}" download>${file.name}</a></td><td class="n">${size(file.bytes)}</td></tr>`)}</tbody></table></section>`}
      <section aria-labelledby="memory"><div class="title"><h2 id="memory">Memory</h2></div><table class="pieces"><thead class="hidden"><tr><th>Part</th><th>Share</th><th>Bytes</th></tr></thead><tbody>${Object.entries(job.estimate).filter(([, bytes]) => bytes > 0).map(([name, bytes]) => html`<tr><th scope="row">${name}</th><td class="wide">${meter(bytes / sum(job.estimate))}</td><td class="n">${size(bytes)}</td></tr>`)}</tbody></table></section>
      ${job.attempts.length > 0 && html`<section aria-labelledby="attempts"><div class="title"><h2 id="attempts">Attempts</h2></div><table><thead><tr><th>GPU</th><th>End</th><th class="n">Time</th></tr></thead><tbody>${job.attempts.map((a) => html`<tr><td>${a.agent}</td><td>${a.end.replaceAll("_", " ")}</td><td class="n">${duration(a.ended_ms - a.started_ms)}</td></tr>`)}</tbody></table></section>`}
      ${job.recipe_json && html`<section><details open><summary>Recipe</summary><pre class="recipe" tabindex="0">${yaml(job.recipe_json)}</pre></details></section>`}
    </div></div>`);
  const cancel = $("#cancel");
  if (cancel) cancel.onclick = () => confirmed(`Cancel job ${job.id}?`, job.checkpoint_step ? `It ends now. The steps after checkpoint ${number(job.checkpoint_step)} are lost.` : "It ends now.", "Cancel job", async () => {
    cancel.disabled = true;
    try { await api(`/api/jobs/${job.id}/cancel`, {}); } catch (error) { cancel.disabled = false; cancel.textContent = error.message; }
  });
  draws = null;
  curves();
}

let draws = null;
function curves() {
  if (steps.length < 2) return;
  if (draws) return draws.forEach((draw) => draw());
  $("#curves").hidden = false;
  const group = [], x = () => [0, steps.at(-1).step];
  const series = (key) => steps.filter((s) => s[key] !== null && s[key] !== undefined).map((s) => [s.step, s[key]]);
  const small = (where, key, format) => lineChart($(where), () => { const points = series(key), values = points.map((p) => p[1]); return { label: `${key} over steps`, x: x(), y: [0, Math.max(1e-12, ...values) * 1.1], format, series: [{ name: "", kind: "", points }] }; }, group);
  draws = [
    lineChart($("#loss"), () => {
      const raw = series("loss"), heldout = series("eval_loss"), values = [...raw.slice(Math.floor(raw.length / 20)), ...heldout].map((p) => p[1]);
      const low = Math.min(...values), high = within(values, .985), space = (high - low) * .06 || .1;
      return { label: `Training and held-out loss over ${number(steps.at(-1).step)} steps`, height: 300, x: x(), y: [low - space, high + space], format: (v, tick) => number(v, tick ? 2 : 4),
        series: [{ kind: "raw", quiet: true, points: raw }, { name: "training", kind: "", points: smooth(raw) }, { name: "held-out", kind: "heldout", points: heldout, dots: heldout.length < 60 }] };
    }, group),
    small("#speed", "tokens_per_second", (v) => number(v)),
    small("#rate", "learning_rate", (v) => v ? v.toExponential(1) : "0"),
    small("#norm", "grad_norm", (v) => number(v, 2)),
  ];
}

start("Jobs", `/api/jobs/${id}`, (first) => {
  data = first;
  ({ log, steps, log_lines: lines } = first);
  page();
  title();
  if (ENDED.includes(data.job.phase)) return;
  live(() => `/events/jobs/${id}?step=${steps.at(-1)?.step || 0}&lines=${lines}`, {
    steps: (more) => { steps.push(...more); fill("#figures", figures()); curves(); title(); },
    log: (more) => {
      lines += more.length;
      log = [...log, ...more].slice(-1000);
      $("#log").insertAdjacentHTML("beforeend", shown(more.map(line)));
      const box = $(".log");
      box.scrollTop = box.scrollHeight;
    },
    job: async (update) => {
      const before = data.job.phase;
      data = { ...data, ...update };
      // The reason why it waits changes with other jobs.
      if (data.job.phase === "queued" || data.job.phase !== before) data = { ...data, explanation: (await api(`/api/jobs/${id}`)).explanation };
      if (data.job.phase !== before || data.job.phase === "queued") page(); else fill("#figures", figures());
      title();
    },
  });
});
