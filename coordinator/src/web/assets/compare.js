// Chosen jobs: their curves in one chart, above the table of `fleetune compare`. The address holds the choice.
"use strict";
const ROWS = 200, FINAL = ["succeeded", "failed", "cancelled", "pruned"];
const STATUS_COLOURS = { failed: "bad", running: "good", stopped: "warn", cancelled: "muted", pruned: "muted" };
let comparison, columnNames, curves, charts, shownDifferences, rows = ROWS;

// A job keeps its colour while the ranking changes.
const colours = new Map();
function assignColours() {
  for (const id of colours.keys()) if (!curves.some((curve) => curve.id === id)) colours.delete(id);
  curves.sort((a, b) => a.id - b.id);
  for (const { id } of curves) if (!colours.has(id)) colours.set(id, curves.map((_, i) => `c${i}`).find((colour) => ![...colours.values()].includes(colour)));
}

const nameOf = (id) => `${id} ${comparison.jobs.find((job) => job.id === id).name}`;
// Returns the chart of a metric, with the training and the held-out values of each job.
function overlay(name, isLarge) {
  const series = curves.flatMap(({ id, points: { [name]: training, [`eval_${name}`]: heldOut } }) => [
    { id, name: `${nameOf(id)}, training`, kind: `${colours.get(id)} training`, quiet: Boolean(heldOut), points: training },
    { id, name: isLarge ? nameOf(id) : `job ${id}`, kind: `${colours.get(id)} held`, points: heldOut, isHeldOut: true }]);
  return { name, title: metricTitle(name), isLarge, series };
}
function drawCurves() {
  const names = [...new Set(curves.flatMap(({ points }) => Object.keys(points).map((name) => name.replace(/^eval_/, ""))))];
  const leading = [...new Set([comparison.metric.replace(/^eval_/, ""), names.includes("reward") ? "reward" : "loss"])], others = names.filter((name) => !leading.includes(name));
  charts.show($("#leading"), leading.map((name) => overlay(name, true)));
  charts.show($("#minor"), others.map((name) => overlay(name, false)));
}

const cell = (value) => value === null ? "–" : typeof value === "string" ? value : typeof value !== "number" ? JSON.stringify(value)
  : Number.isInteger(value) ? String(value) : Math.abs(value) < .001 ? Number(value.toPrecision(4)).toExponential() : String(Number(value.toPrecision(4)));
const keyCells = (values) => Object.values(values).map((value) => html`<td class="value">${cell(value)}</td>`);
const metricColumns = () => columnNames.map((name) => comparison.metrics.find((it) => it.name === name));
const isEarlier = (job, metric) => metric.source === "held_out" && job.metrics[metric.name]?.step < job.result_step;

function jobTable() {
  const [first, ...others] = metricColumns(), { keys, jobs } = comparison, hasBest = first.source === "held_out";
  const value = (job, metric) => html`<td class="n">${isEarlier(job, metric) && "*"}${loss(job.metrics[metric.name]?.value)}</td>`;
  const best = (found) => html`<td class="n">${loss(found?.best)}${found && html` <span class="muted">at ${number(found.best_step)}</span>`}</td>`;
  const steps = (job) => job.steps === null ? "–" : `${number(job.steps)}${job.steps_total > job.steps ? ` of ${number(job.steps_total)}` : ""}`;
  return scrollTable("Table of jobs", html`<th>Job</th><th class="n">${first.name}</th>${hasBest && html`<th class="n">Best, at step</th>`}${keys.map((key) => html`<th>${key}</th>`)}<th>Status</th><th class="n">Steps</th><th class="n">GPU-hours</th>${others.map((metric) => html`<th class="n">${metric.name}</th>`)}`,
    jobs.slice(0, rows).map((job) => html`<tr data-id="${job.id}"><td class="nowrap"><i class="swatch ${colours.get(job.id) || "none"}"></i>${jobLink(job)}</td>${value(job, first)}${hasBest && best(job.metrics[first.name])}${keyCells(job.values)}
      <td class="status ${STATUS_COLOURS[job.status]}">${job.status}</td><td class="n">${steps(job)}</td><td class="n">${number(job.gpu_hours, job.gpu_hours < .1 ? 4 : 2)}${job.device === "cpu" && html` <span class="muted">on CPU</span>`}</td>${others.map((metric) => value(job, metric))}</tr>`));
}

function seedTable() {
  const [first, ...others] = metricColumns(), { groups } = comparison, links = (ids) => ids.map((id) => html`<a href="/jobs/${id}">${id}</a> `);
  const spread = (found) => html`<td class="n">${found ? html`${loss(found.mean)} ± ${loss(found.std)} <span class="muted">n = ${found.n}</span>` : "–"}</td>`;
  return html`<div class="title"><h2>Seeds</h2><span class="muted small">mean ± sample standard deviation of the newest complete job of each seed</span></div>
    ${scrollTable("Table of seeds", html`<th>Jobs</th><th class="n">${first.name}</th>${Object.keys(groups[0].values).map((key) => html`<th>${key}</th>`)}<th>Left out</th>${others.map((metric) => html`<th class="n">${metric.name}</th>`)}`,
      groups.slice(0, rows).map((group) => html`<tr><td>${links(group.jobs)}</td>${spread(group.metrics[first.name])}${keyCells(group.values)}<td>${group.left_out.length ? links(group.left_out) : "–"}</td>${others.map((metric) => spread(group.metrics[metric.name]))}</tr>`))}`;
}

const selection = () => remembered("jobs", "sweep", "metric", "sort");
function draw(data) {
  ({ comparison, columns: columnNames, curves } = data);
  assignColours();
  const { metric, metrics, goal, jobs, groups } = comparison;
  $("h1").textContent = `${query.has("sweep") ? `${query.get("sweep")}: ` : ""}${many(jobs.length, "job")} by ${metric}`;
  $("#about").textContent = `${goal === "maximize" ? "Higher" : "Lower"} is better.${curves.length < jobs.length ? ` The charts show the first ${curves.length} jobs of the table.` : ""}`;
  fill("#warnings", data.warnings_brief.map((text) => html`<p class="warn">${prose(capital(text))}.</p>`));
  if ($("#metric").options.length !== metrics.length) fill("#metric", metrics.map(({ name }) => name).sort().map((name) => html`<option value="${name}" ${name === metric && html`selected`}>${name}</option>`));
  $("#csv").href = `/api/compare.csv?${parameters(selection())}`;
  fill("#jobs", html`${jobTable()}${jobs.some((job) => metrics.some((it) => isEarlier(job, it))) && html`<p class="muted small">* measured at an earlier step than that of the job's weights</p>`}`);
  fill("#seeds", groups.length > 0 && seedTable());
  $("#more").hidden = jobs.length <= rows;
  drawCurves();
  const differences = JSON.stringify(data.contrasts);
  if (differences !== shownDifferences) drawDifferences($("#differences"), data.contrasts, nameOf);
  shownDifferences = differences;
}

const request = () => `/api/compare?${parameters({ ...selection(), ...zoomedSteps() })}`;
const reload = reloader(async () => draw(await api(request())), (error) => fill("#warnings", problem(error)));

start("Jobs", request(), (first) => {
  fill("#main", html`<div class="head"><div><h1></h1><p class="muted" id="about"></p><div id="warnings"></div></div>
      <div class="actions"><label class="inline-label" for="metric">Rank by</label><select id="metric"></select><a class="button" id="csv" download>Download CSV</a></div></div>
    <section aria-labelledby="overlay-title"><div class="title"><h2 id="overlay-title">Curves</h2>
      <span class="key"><span><i class="swatch held"></i>validation</span><span><i class="swatch training"></i>training</span></span>
      <div id="tools"></div></div><div class="charts leading" id="leading"></div></section>
    <section id="jobs"></section><section id="seeds"></section><section id="more"><button>Show more</button></section><section id="differences"></section><section class="charts" id="minor" aria-label="More curves"></section>`);
  charts = new Charts($("#tools"), reload);
  draw(first);
  $("#metric").onchange = () => { remember({ metric: $("#metric").value, offset: null }); reload(); };
  $("#more button").onclick = () => { rows += ROWS; reload(); };
  markOnHover($("#main"));
  if (query.has("sweep") || comparison.jobs.some((job) => !FINAL.includes(job.phase))) live("/events/fleet", { fleet: reload });
});
