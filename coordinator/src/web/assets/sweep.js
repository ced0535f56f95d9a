// A sweep: which trial is best, and which values made it so. A row, a curve and a line of the same trial are marked together.
import { spread, testScores } from "./study.js";
import { drawControls } from "./sweep-controls.js";
import { progressFigures } from "./sweep-progress.js";
import { partedTable } from "./tables.js";
import { fileName, trialName, variedPart, withoutSeed } from "./trials.js";
const name = location.pathname.split("/").pop();
const numeric = (text) => text !== undefined && text !== "" && !Number.isNaN(Number(text)) ? Number(text) : null;

function draw({ sweep, ranked, comparable, jobs, curves, warnings }) {
  const rung = sweep.rungs.length - 1, last = (trial) => trial.results.at(-1);
  const order = ranked.map((index) => sweep.trials[index]), keys = [...new Set(sweep.trials.flatMap((trial) => Object.keys(trial.values)))].sort();
  const best = bestTrial(sweep), lossDecides = order.some((trial) => last(trial)?.eval_loss !== undefined);
  const seeds = sweep.mean_over_seeds, groupOf = (trial) => trial.job !== null && sweep.seed_groups?.find((group) => group.jobs.includes(trial.job));
  const mean = (group) => group?.n ? spread(group, seeds) : "–";
  const remarks = best ? [seeds && `mean of ${seeds} seeds, for which job ${best.job} with the first seed stands`, sweep.tie_break].filter(Boolean).join("; ") : "";
  const byId = new Map(jobs.map((job) => [job.id, job])), jobOf = (trial) => byId.get(trial.job);
  const seen = (trial) => {
    const stopped = sweep.stopped_trials?.find((it) => it.job === trial.job);
    const share = stopped ? stopped.seen : sweep.rungs[last(trial)?.rung];
    return typeof share === "number" ? percent(share) : "–";
  };
  const value = (trial) => last(trial) ? last(trial).value === null ? "diverged" : loss(last(trial).value) : "–";

  const done = order.filter((trial) => !trial.excluded && last(trial) && last(trial).value !== null), good = new Set(done.slice(0, comparable ? Math.ceil(done.length / 4) : 0));
  // Seeds share a line if they have seen equally much, so that a pruned one does not cut the others short.
  const lines = [...Map.groupBy(done, (trial) => JSON.stringify([withoutSeed(trial.values), seen(trial)])).values()], hasColours = lines.length <= COLOURS.length;
  const kindOfLine = (trials, i) => hasColours ? `${COLOURS[i]} held` : trials.includes(best) ? "best" : trials.some((trial) => good.has(trial)) ? "fair" : "dim";
  const kinds = new Map(lines.flatMap((trials, i) => trials.map((trial) => [trial, kindOfLine(trials, i)])));
  const curveNote = [!hasColours && comparable && "blue: the best quarter", lines.length < done.length && BAND_NOTE].filter(Boolean).join("; ");
  const jobCell = (trial) => html`${choiceBox(jobOf(trial))}${jobOf(trial) && !jobOf(trial).private ? html`<a href="/jobs/${trial.job}">${trial.job}</a>` : html`<span>${trial.job ?? "–"}</span>`}`;
  const table = partedTable("Table of trials", [
    { columns: [{ title: "Job", classes: "chooses", cell: jobCell }] },
    variedPart(keys, order),
    { title: sweep.metric.startsWith("eval_") && "Validation", columns: [
      seeds && { title: "Mean over seeds", hint: "Only groups with all seeds can be the best", classes: "n", cell: (trial) => mean(groupOf(trial)) },
      { title: sweep.metric.replace(/^eval_/, ""), classes: "n", cell: (trial) => trial === best ? html`<b>${value(trial)}</b>` : value(trial) },
      lossDecides && { title: "loss", hint: "Decides between equal values", classes: "n", cell: (trial) => loss(last(trial)?.eval_loss) }] },
    { columns: [rung > 0 && { title: "Seen", classes: "n", cell: seen },
      { title: "Phase", classes: "nowrap", cell: (trial) => html`<span title="${trial.excluded}">${trial.status}${trial.excluded && jobOf(trial) && html`<span class="muted">, not ranked</span>`}</span>` }] },
  ], order, (trial) => html`data-id="${trial.job}"`);
  fill("#main", html`<div class="head"><div><h1>${sweep.name}${best && `: best ${sweep.metric} ${loss(sweep.best_value)}`}</h1>
      <p class="muted">${bestValues(sweep) && `${bestValues(sweep)}. `}${remarks && `The best is ${seeds ? "the " : ""}${remarks}. `}${sweep.trials.length} of ${sweep.trials_max} trials by ${sweep.strategy}. ${number(sweep.gpu_ms / 3.6e6, 2)} GPU-hours.${comparable && ` Ranked by ${sweep.metric}, ${sweep.goal === "maximize" ? "higher" : "lower"} is better.`}</p>${sweep.note && html`<p class="warn">${sweep.note}</p>`}${warnings.map((text) => html`<p class="warn">${prose(text)}</p>`)}<div id="outcome" aria-live="polite"></div></div>
      <div class="actions" id="controls"></div></div><dl class="figures" id="progress"></dl><section id="study">${tested}</section>
    <div class="side trials"><section aria-labelledby="trials"><div class="title"><h2 id="trials">Trials</h2><span id="choice"></span></div>${table}</section>
    <div><section aria-labelledby="curves-title"><div class="title"><h2 id="curves-title">Curves</h2><span class="muted small">${curveNote}</span></div><div id="tools"></div><div id="curves"></div></section>
      <section aria-labelledby="parallel-title"><div class="title"><h2 id="parallel-title">Parameters of each trial</h2></div><div id="parallel" class="chart"></div></section>
      ${sweep.importance.length > 0 && html`<section aria-labelledby="importance-title"><div class="title"><h2 id="importance-title">Importance</h2><span class="muted small">for the best tenth of the trials</span></div>
        <table><thead class="hidden"><tr><th>Parameter</th><th>Share</th><th>Percent</th></tr></thead><tbody>${sweep.importance.map(([key, part]) => html`<tr><th scope="row" class="nowrap">${key}</th><td class="wide">${meter(part)}</td><td class="n">${percent(part)}</td></tr>`)}</tbody></table></section>`}</div></div>`);
  drawChoice(jobs.some((job) => !job.private) && html`<a class="button" href="/compare?sweep=${encodeURIComponent(sweep.name)}">Compare all</a>`);

  const charts = new Charts($("#tools"));
  // The parameters follow the axis of the curves: its scale, and the trials that end within its range.
  window.onresize = charts.ondraw = () => {
    const [lowest, highest] = zoomedValues(sweep.metric) ?? [-Infinity, Infinity];
    const upward = done.filter((trial) => lowest <= last(trial).value && last(trial).value <= highest).reverse();
    const axis = (key) => {
      const texts = upward.map((trial) => trial.values[key]), numbers = texts.map(numeric), different = [...new Set(texts.filter((t) => t !== undefined))];
      if (numbers.every((n, i) => n !== null || texts[i] === undefined)) {
        const known = numbers.filter((n) => n !== null), low = Math.min(...known), high = Math.max(...known);
        return { name: key, log: low > 0 && high / low > 20, format: (v) => v !== 0 && (Math.abs(v) < .01 || v >= 1e5) ? v.toExponential(1) : number(v, Number.isInteger(v) ? 0 : 3), values: numbers };
      }
      return { name: key, format: (v) => fileName(key, different[v]) ?? different[v], values: texts.map((t) => t === undefined ? null : different.indexOf(t)) };
    };
    parallel($("#parallel"), [...keys.map(axis), { name: sweep.metric, log: isLog(sweep.metric), format: (v) => number(v, 3), values: upward.map((trial) => last(trial).value) }], upward.map((trial) => ({ id: trial.job, name: trialName(trial.values, [trial.job]), kind: kinds.get(trial) })));
  };
  const series = lines.map((trials) => {
    const [first] = trials, ids = trials.map((trial) => trial.job).sort((a, b) => a - b);
    return { id: ids.join(" "), name: trialName(ids.length > 1 ? withoutSeed(first.values) : first.values, ids), quiet: !hasColours && !trials.includes(best),
      kind: kinds.get(first), points: meanCurve(ids.map((id) => curves[id])), isHeldOut: true };
  });
  // The legend begins with the best line. Among many, that one is drawn last.
  if (!hasColours) series.reverse();
  charts.show($("#curves"), [{ name: sweep.metric, title: sweep.metric, isLarge: true, series }]);
}
let shownText = "", isLive = false, tested = false;
const unavailable = (error) => html`<p class="warn">The test scores cannot be shown: ${error.message}</p>`;
// A comparison reads the files of all evaluations, so it is asked for once. The sweep stays useful without it.
async function drawTestScores({ jobs }) {
  if (jobs.some((job) => job.private) || !jobs.some((job) => job.phase === "succeeded")) return;
  tested = await api(`/api/compare?sweep=${name}`).then(testScores, unavailable);
  fill("#study", tested);
}
// The expected end changes all the time, so only it is drawn each time.
function show(data) {
  const { sweep, jobs, warnings, settings } = data, focus = document.activeElement.id;
  const text = JSON.stringify([sweep.trials, sweep.phase, sweep.stopping, jobs.map((job) => job.phase), warnings, settings]);
  if (text !== shownText) {
    draw(data);
    drawControls(data, reload);
    document.getElementById(focus)?.focus({ preventScroll: true });
  }
  shownText = text;
  fill("#progress", progressFigures(sweep));
  // A retry lets a sweep that has ended run again.
  if (isLive || !["running", "paused"].includes(sweep.phase)) return;
  isLive = true;
  live("/events/fleet", { fleet: reload });
}
const reload = async () => show(await api(`/api/sweeps/${name}`));
start("Sweeps", `/api/sweeps/${name}`, (data) => {
  show(data);
  markOnHover($("#main"));
  drawTestScores(data);
});
