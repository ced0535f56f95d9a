// Chosen jobs: their curves in one chart, above the tables of `fleetune compare`. The address holds the choice.
import { jobNumbers, SPREAD_NOTE, scoreParts, seedTests, spread, testScores } from "./study.js";
import { partedTable } from "./tables.js";
import { trialName, variedPart } from "./trials.js";
const ROWS = 200, FINAL = ["succeeded", "failed", "cancelled", "pruned"];
const STATUS_COLOURS = { failed: "bad", running: "good", stopped: "warn", cancelled: "muted", pruned: "muted" };
let comparison, columnNames, lines, charts, shownDifferences, rows = ROWS;

const jobOf = (id) => comparison.jobs.find((job) => job.id === id);
const nameOf = (id) => trialName(jobOf(id).values, [id], jobOf(id).name);
// Returns a line for each configuration, with its `jobs` and their `curves`. A job that is in no mean has its own.
function toLines(curves) {
  const byJob = new Map(curves.sort((a, b) => a.id - b.id).map(({ id, points }) => [id, points]));
  const groupOf = (id) => comparison.groups.find((group) => group.jobs.includes(id));
  return [...Map.groupBy(byJob.keys(), (id) => groupOf(id) ?? id)].map(([group, jobs]) =>
    ({ id: jobs.join(" "), jobs, name: jobs.length > 1 ? trialName(group.values, jobs) : nameOf(jobs[0]), curves: jobs.map((id) => byJob.get(id)) }));
}

// A job keeps its colour while the ranking changes. Seeds have that of their first job.
let colours = new Map();
function assignColours() {
  const kept = lines.map(({ jobs }) => colours.get(jobs[0])).map((colour, i, all) => all.indexOf(colour) === i ? colour : undefined);
  const free = COLOURS.filter((colour) => !kept.includes(colour));
  lines.forEach((line, i) => { line.colour = kept[i] ?? free.shift(); });
  colours = new Map(lines.flatMap(({ jobs, colour }) => jobs.map((id) => [id, colour])));
}

// Returns the chart of a metric, with the training and the held-out values of each line.
function overlay(metric, isLarge) {
  const series = lines.flatMap(({ id, name, colour, curves }) => {
    const [training, heldOut] = [metric, `eval_${metric}`].map((key) => meanCurve(curves.map((points) => points[key])));
    return [{ id, name: `${name}, training`, kind: `${colour} training`, quiet: Boolean(heldOut), points: training }, { id, name, kind: `${colour} held`, points: heldOut, isHeldOut: true }];
  });
  return { name: metric, title: metricTitle(metric), isLarge, series };
}
function drawCurves() {
  const names = [...new Set(lines.flatMap((line) => line.curves).flatMap((points) => Object.keys(points).map((name) => name.replace(/^eval_/, ""))))];
  const leading = [...new Set([comparison.metric.replace(/^eval_/, ""), names.includes("reward") ? "reward" : "loss"])], others = names.filter((name) => !leading.includes(name));
  charts.show($("#leading"), leading.map((name) => overlay(name, true)));
  charts.show($("#minor"), others.map((name) => overlay(name, false)));
}

const metricColumns = () => columnNames.map((name) => comparison.metrics.find((it) => it.name === name));
const isEarlier = (job, metric) => metric.source === "held_out" && job.metrics[metric.name]?.step < job.result_step;

const swatchOf = (id) => html`<i class="swatch ${colours.get(id) ?? "none"}"></i>`;
function jobTable() {
  const { keys, jobs } = comparison;
  const best = (found) => html`${loss(found?.best)}${found && html` <span class="muted">at ${number(found.best_step)}</span>`}`;
  const score = (metric, title) => [{ title, classes: "n", cell: (job) => html`${isEarlier(job, metric) && "*"}${loss(job.metrics[metric.name]?.value)}` },
    metric.name === comparison.metric && metric.source === "held_out" && { title: "Best, at step", classes: "n", cell: (job) => best(job.metrics[metric.name]) }];
  const steps = (job) => job.steps === null ? "–" : `${number(job.steps)}${job.steps_total > job.steps ? ` of ${number(job.steps_total)}` : ""}`;
  const hours = (job) => html`${number(job.gpu_hours, job.gpu_hours < .1 ? 4 : 2)}${job.device === "cpu" && html` <span class="muted">on CPU</span>`}`;
  // The name of a trial is only another number.
  const name = !query.has("sweep") && { title: "Name", classes: "nowrap", cell: (job) => html`<a class="job" href="/jobs/${job.id}"><b>${job.name}</b></a>` };
  return partedTable("Table of jobs", [
    { columns: [{ title: "Job", classes: "nowrap", cell: (job) => html`${swatchOf(job.id)}${jobNumbers([job.id])}` }] },
    variedPart(keys, jobs),
    { columns: [name, { title: "Status", cell: (job) => html`<span class="status ${STATUS_COLOURS[job.status]}">${job.status}</span>` }] },
    ...scoreParts(metricColumns(), score),
    { columns: [{ title: "Steps", classes: "n", cell: steps }, { title: "GPU-hours", classes: "n", cell: hours }] },
  ], jobs.slice(0, rows), (job) => html`data-id="${job.id}"`);
}

function seedTable(metrics) {
  const { groups } = comparison, score = ({ name }, title) => ({ title, classes: "n", cell: (group) => spread(group.metrics[name], group.jobs.length) });
  return html`<div class="title"><h2>Means over seeds</h2><span class="muted small">${SPREAD_NOTE}</span></div>${partedTable("Table of seeds", [
    { columns: [{ title: "Jobs", classes: "nowrap", cell: ({ jobs }) => html`${swatchOf(jobs.find((id) => colours.has(id)))}${jobNumbers(jobs)}` }] },
    variedPart(Object.keys(groups[0].values), groups),
    ...scoreParts(metrics, score),
    { columns: [groups.some((group) => group.left_out.length) && { title: "Left out", cell: (group) => jobNumbers(group.left_out) }] },
  ], groups.slice(0, rows), (group) => html`data-id="${group.jobs.join(" ")}"`)}`;
}

const selection = () => remembered("jobs", "sweep", "metric", "sort");
function draw(data) {
  ({ comparison, columns: columnNames } = data);
  lines = toLines(data.curves);
  assignColours();
  const { metric, metrics, goal, jobs, groups } = comparison, isRanked = !comparison.unranked.includes(metric);
  $("h1").textContent = `${query.has("sweep") ? `${query.get("sweep")}: ` : ""}${many(jobs.length, "job")}${isRanked ? ` by ${metric}` : ", not ranked"}`;
  $("#about").textContent = `${isRanked ? `${goal === "maximize" ? "Higher" : "Lower"} is better.` : "They are in the order of their numbers."}${colours.size < jobs.length ? ` The charts show the ${colours.size} jobs that have a colour in the table.` : ""}`;
  $("#band").hidden = lines.every((line) => line.jobs.length === 1);
  fill("#warnings", data.warnings_brief.map((text) => html`<p class="warn">${prose(capital(text))}.</p>`));
  if ($("#metric").options.length !== metrics.length) fill("#metric", metrics.map(({ name }) => name).sort().map((name) => html`<option value="${name}" ${name === metric && html`selected`}>${name}</option>`));
  $("#csv").href = `/api/compare.csv?${parameters(selection())}`;
  fill("#jobs", html`<div class="title"><h2>Jobs</h2></div>${jobTable()}${jobs.some((job) => metrics.some((it) => isEarlier(job, it))) && html`<p class="muted small">* measured at an earlier step than that of the job's weights</p>`}`);
  // Test scores have a table of their own, and the tests over seeds stand below the score that they are about.
  const tested = testScores(data);
  fill("#study", tested);
  fill("#seeds", groups.length > 0 && html`${seedTable(metricColumns().filter((it) => !tested || it.source !== "eval_job"))}${!tested && data.study && seedTests(data.study)}`);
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
      <span class="key"><span><i class="swatch held"></i>validation</span><span><i class="swatch training"></i>training</span><span id="band">${BAND_NOTE}</span></span>
      <div id="tools"></div></div><div class="charts leading" id="leading"></div></section>
    <section id="study"></section><section id="seeds"></section><section id="jobs"></section><section id="more"><button>Show more</button></section><section id="differences"></section><section class="charts" id="minor" aria-label="More curves"></section>`);
  charts = new Charts($("#tools"), reload);
  draw(first);
  $("#metric").onchange = () => { remember({ metric: $("#metric").value, offset: null }); reload(); };
  $("#more button").onclick = () => { rows += ROWS; reload(); };
  markOnHover($("#main"));
  if (query.has("sweep") || comparison.jobs.some((job) => !FINAL.includes(job.phase))) live("/events/fleet", { fleet: reload });
});
