// Chosen jobs: their curves in one chart, above the table of `fleetune compare`. The address holds the choice.
"use strict";
const query = new URLSearchParams(location.search);
const ROWS = 200, FINAL = ["succeeded", "failed", "cancelled", "pruned"];
const STATUS_COLOURS = { failed: "bad", running: "good", stopped: "warn", cancelled: "muted", pruned: "muted" };
let comparison, curves, draws, rows = ROWS;

// A job keeps its colour while the ranking changes.
const colours = new Map();
function assignColours() {
  for (const id of colours.keys()) if (!curves.some((curve) => curve.id === id)) colours.delete(id);
  curves.sort((a, b) => a.id - b.id);
  for (const { id } of curves) if (!colours.has(id)) colours.set(id, curves.map((_, i) => `c${i}`).find((colour) => ![...colours.values()].includes(colour)));
}

// Options of a chart with the training values `measure` and the held-out values `metric` of each job.
function overlay(measure, metric) {
  const series = curves.flatMap(({ id, steps, held_out }) => {
    const raw = steps.filter((step) => typeof step[measure] === "number").map((step) => [step.step, step[measure]]), heldOut = held_out[metric] || [];
    const name = `${id} ${comparison.jobs.find((job) => job.id === id).name}`, reach = Math.round(Number($("#smoothing").value) / 100 * Math.min(raw.length / 6, 40));
    return [{ id, name: `${name}, training`, kind: `${colours.get(id)} training`, quiet: heldOut.length > 0, points: smooth(raw, reach) },
      { id, name, kind: `${colours.get(id)} held`, points: heldOut, dots: heldOut.length < 60 }];
  }).filter((line) => line.points.length);
  // A job that diverges would press the other curves flat.
  const points = series.flatMap((line) => line.points), values = points.length ? points.map((p) => p[1]) : [0];
  const lows = series.map((line) => Math.min(...line.points.map((p) => p[1])));
  const low = Math.min(...values), high = Math.max(within(values, measure === "loss" ? .97 : 1), ...lows), space = (high - low) * .06 || .1;
  return { label: `${metric} of each job over steps`, height: measure ? 340 : 220, x: [0, Math.max(1, ...points.map((p) => p[0]))], y: [low - space, high + space], format: (v, tick, decimals) => number(v, tick ? decimals : 4), series };
}

const cell = (value) => value === null ? "–" : typeof value === "string" ? value : typeof value !== "number" ? JSON.stringify(value)
  : Number.isInteger(value) ? String(value) : Math.abs(value) < .001 ? Number(value.toPrecision(4)).toExponential() : String(Number(value.toPrecision(4)));
const keyCells = (values) => Object.values(values).map((value) => html`<td class="value">${cell(value)}</td>`);
const isEarlier = (job, metric) => metric.source === "held_out" && job.metrics[metric.name]?.step < job.result_step;
const table = (label, head, body) => html`<div class="scroll" tabindex="0" role="region" aria-label="${label}"><table class="dense compared"><thead><tr>${head}</tr></thead><tbody>${body}</tbody></table></div>`;

function jobTable() {
  const { metrics: [first, ...others], keys, jobs } = comparison, hasBest = first.source === "held_out";
  const value = (job, metric) => html`<td class="n">${isEarlier(job, metric) && "*"}${loss(job.metrics[metric.name]?.value)}</td>`;
  const best = (found) => html`<td class="n">${loss(found?.best)}${found && html` <span class="muted">at ${number(found.best_step)}</span>`}</td>`;
  const steps = (job) => job.steps === null ? "–" : `${number(job.steps)}${job.steps_total > job.steps ? ` of ${number(job.steps_total)}` : ""}`;
  return table("Table of jobs", html`<th>Job</th><th class="n">${first.name}</th>${hasBest && html`<th class="n">Best, at step</th>`}${keys.map((key) => html`<th>${key}</th>`)}<th>Status</th><th class="n">Steps</th><th class="n">GPU-hours</th>${others.map((metric) => html`<th class="n">${metric.name}</th>`)}`,
    jobs.slice(0, rows).map((job) => html`<tr data-id="${job.id}"><td class="nowrap"><i class="swatch ${colours.get(job.id) || "none"}"></i>${jobLink(job)}</td>${value(job, first)}${hasBest && best(job.metrics[first.name])}${keyCells(job.values)}
      <td class="status ${STATUS_COLOURS[job.status]}">${job.status}</td><td class="n">${steps(job)}</td><td class="n">${number(job.gpu_hours, job.gpu_hours < .1 ? 4 : 2)}${job.device === "cpu" && html` <span class="muted">on CPU</span>`}</td>${others.map((metric) => value(job, metric))}</tr>`));
}

function seedTable() {
  const { metrics: [first, ...others], groups } = comparison, links = (ids) => ids.map((id) => html`<a href="/jobs/${id}">${id}</a> `);
  const spread = (found) => html`<td class="n">${found ? html`${loss(found.mean)} ± ${loss(found.std)} <span class="muted">n = ${found.n}</span>` : "–"}</td>`;
  return html`<div class="title"><h2>Seeds</h2><span class="muted small">mean ± sample standard deviation of the newest complete job of each seed</span></div>
    ${table("Table of seeds", html`<th>Jobs</th><th class="n">${first.name}</th>${Object.keys(groups[0].values).map((key) => html`<th>${key}</th>`)}<th>Left out</th>${others.map((metric) => html`<th class="n">${metric.name}</th>`)}`,
      groups.slice(0, rows).map((group) => html`<tr><td>${links(group.jobs)}</td>${spread(group.metrics[first.name])}${keyCells(group.values)}<td>${group.left_out.length ? links(group.left_out) : "–"}</td>${others.map((metric) => spread(group.metrics[metric.name]))}</tr>`))}`;
}

// Replaces a part of the page, and keeps the position of its table.
function refill(selector, content) {
  const left = $(`${selector} .scroll`)?.scrollLeft;
  fill(selector, content);
  if (left) $(`${selector} .scroll`)?.scrollTo(left, 0);
}

const measure = () => curves.some((curve) => curve.steps.some((step) => "reward" in step)) ? "reward" : "loss";
function draw(data) {
  ({ comparison, curves } = data);
  assignColours();
  const { metric, metrics, goal, jobs, groups, warnings } = comparison;
  $("h1").textContent = `${query.has("sweep") ? `${query.get("sweep")}: ` : ""}${many(jobs.length, "job")} by ${metric}`;
  $("#about").textContent = `${goal === "maximize" ? "Higher" : "Lower"} is better.${curves.length < jobs.length ? ` The charts show the first ${curves.length} jobs of the table.` : ""}`;
  fill("#warnings", warnings.map((text) => html`<p class="warn">${prose(text[0].toUpperCase() + text.slice(1))}.</p>`));
  if ($("#metric").options.length !== metrics.length) fill("#metric", metrics.map(({ name }) => name).sort().map((name) => html`<option value="${name}" ${name === metric && html`selected`}>${name}</option>`));
  $("#csv").href = `/api/compare.csv?${query}`;
  $("#overlay-title").textContent = measure() === "loss" ? "Loss" : "Reward";
  $("#ranking").hidden = metrics[0].source !== "held_out" || metric === `eval_${measure()}`;
  $("#ranking h2").textContent = metric;
  refill("#jobs", html`${jobTable()}${jobs.some((job) => metrics.some((it) => isEarlier(job, it))) && html`<p class="muted small">* measured at an earlier step than that of the job's weights</p>`}`);
  refill("#seeds", groups.length > 0 && seedTable());
  $("#more").hidden = jobs.length <= rows;
  draws.forEach((chart) => chart());
}

// Loads the comparison again. Calls during a request lead to one more, after a pause that spares the coordinator.
let isLoading = false, isOutdated = false;
async function reload() {
  isOutdated = true;
  if (isLoading) return;
  isLoading = true;
  while (isOutdated) {
    isOutdated = false;
    const begun = Date.now();
    try { draw(await api(`/api/compare?${query}`)); } catch (error) { fill("#warnings", html`<p class="bad">${prose(error.message)}</p>`); }
    await new Promise((done) => setTimeout(done, 3 * (Date.now() - begun)));
  }
  isLoading = false;
}

start("Jobs", `/api/compare?${query}`, (first) => {
  fill("#main", html`<div class="head"><div><h1></h1><p class="muted" id="about"></p><div id="warnings"></div></div>
      <div class="actions"><label class="inline-label" for="metric">Rank by</label><select id="metric"></select><a class="button" id="csv" download>Download CSV</a></div></div>
    <section aria-labelledby="overlay-title"><div class="title"><h2 id="overlay-title"></h2>
      <span class="key"><span><i class="swatch held"></i>held-out</span><span><i class="swatch training"></i>training</span></span>
      <label class="inline-label muted small">Smoothing <input type="range" id="smoothing" min="0" max="100" value="50"></label></div><div id="overlay"></div></section>
    <section id="ranking" hidden><div class="title"><h2></h2></div><div id="ranking-chart"></div></section>
    <section id="jobs"></section><section id="seeds"></section><p class="more"><button id="more">Show more</button></p>`);
  const group = [];
  draws = [lineChart($("#overlay"), () => overlay(measure(), `eval_${measure()}`), group), lineChart($("#ranking-chart"), () => overlay(null, comparison.metric), group)];
  draw(first);
  $("#smoothing").oninput = draws[0];
  $("#metric").onchange = () => { query.set("metric", $("#metric").value); history.replaceState(null, "", `?${query}`); reload(); };
  $("#more").onclick = () => { rows += ROWS; draw({ comparison, curves }); };
  markOnHover($("#main"));
  if (query.has("sweep") || comparison.jobs.some((job) => !FINAL.includes(job.phase))) live("/events/fleet", { fleet: reload });
});
