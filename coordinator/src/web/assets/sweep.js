// A sweep: which trial is best, and which values made it so. A row, a curve and a line of the same trial are marked together.
import { drawControls } from "./sweep-controls.js";
import { progressFigures } from "./sweep-progress.js";
const name = location.pathname.split("/").pop();
const numeric = (text) => text !== undefined && text !== "" && !Number.isNaN(Number(text)) ? Number(text) : null;

function draw({ sweep, ranked, jobs, curves, warnings }) {
  const rung = sweep.rungs.length - 1, last = (trial) => trial.results.at(-1);
  const order = ranked.map((index) => sweep.trials[index]), keys = [...new Set(sweep.trials.flatMap((trial) => Object.keys(trial.values)))].sort();
  const best = bestTrial(sweep), lossDecides = order.some((trial) => last(trial)?.eval_loss !== undefined);
  const seeds = sweep.mean_over_seeds, groupOf = (trial) => trial.job !== null && sweep.seed_groups?.find((group) => group.jobs.includes(trial.job));
  const mean = (group) => group?.n ? `${loss(group.mean)}${group.std === null ? "" : ` ± ${loss(group.std)}`} (${group.n} of ${seeds})` : "–";
  const remarks = best ? [seeds && `mean of ${seeds} seeds, for which job ${best.job} with the first seed stands`, sweep.tie_break].filter(Boolean).join("; ") : "";
  const byId = new Map(jobs.map((job) => [job.id, job])), jobOf = (trial) => byId.get(trial.job);
  const seen = (trial) => {
    const stopped = sweep.stopped_trials?.find((it) => it.job === trial.job);
    const share = stopped ? stopped.seen : sweep.rungs[last(trial)?.rung];
    return typeof share === "number" ? percent(share) : "–";
  };
  const value = (trial) => last(trial) ? last(trial).value === null ? "diverged" : loss(last(trial).value) : "–";
  fill("#main", html`<div class="head"><div><h1>${sweep.name}${best && `: best ${sweep.metric} ${loss(sweep.best_value)}`}</h1>
      <p class="muted">${bestValues(sweep) && `${bestValues(sweep)}. `}${remarks && `The best is ${seeds ? "the " : ""}${remarks}. `}${sweep.trials.length} of ${sweep.trials_max} trials by ${sweep.strategy}. ${number(sweep.gpu_ms / 3.6e6, 2)} GPU-hours. Ranked by ${sweep.metric}, ${sweep.goal === "maximize" ? "higher" : "lower"} is better.</p>${sweep.note && html`<p class="warn">${sweep.note}</p>`}${warnings.map((text) => html`<p class="warn">${prose(text)}</p>`)}<div id="outcome" aria-live="polite"></div></div>
      <div class="actions" id="controls"></div></div><dl class="figures" id="progress"></dl>
    <div class="side even"><section aria-labelledby="trials"><div class="title"><h2 id="trials">Trials</h2><span id="choice"></span></div><div class="scroll" tabindex="0" role="region" aria-label="Table of trials"><table class="dense"><thead><tr><th>Job</th>${seeds && html`<th class="n" title="Only groups with all seeds can be the best">Mean over seeds</th>`}<th class="n">${sweep.metric}</th>${lossDecides && html`<th class="n" title="Decides between equal values">Validation loss</th>`}${rung > 0 && html`<th class="n">Seen</th>`}<th>Phase</th>${keys.map((key) => html`<th class="n">${key}</th>`)}</tr></thead>
      <tbody>${order.map((trial) => html`<tr data-id="${trial.job}"><td class="chooses">${choiceBox(jobOf(trial))}${jobOf(trial) && !jobOf(trial).private ? html`<a href="/jobs/${trial.job}">${trial.job}</a>` : html`<span>${trial.job ?? "–"}</span>`}</td>${seeds && html`<td class="n nowrap">${mean(groupOf(trial))}</td>`}<td class="n">${trial === best ? html`<b>${value(trial)}</b>` : value(trial)}</td>${lossDecides && html`<td class="n">${loss(last(trial)?.eval_loss)}</td>`}${rung > 0 && html`<td class="n">${seen(trial)}</td>`}<td class="nowrap" title="${trial.excluded}">${trial.status}${trial.excluded && jobOf(trial) && html`<span class="muted">, not ranked</span>`}</td>${keys.map((key) => html`<td class="n">${trial.values[key]}</td>`)}</tr>`)}</tbody></table></div></section>
    <div><section aria-labelledby="curves-title"><div class="title"><h2 id="curves-title">Curves</h2><span class="muted small">blue: the best quarter</span></div><div id="tools"></div><div id="curves"></div></section>
      <section aria-labelledby="parallel-title"><div class="title"><h2 id="parallel-title">Parameters of each trial</h2></div><div id="parallel" class="chart"></div></section>
      ${sweep.importance.length > 0 && html`<section aria-labelledby="importance-title"><div class="title"><h2 id="importance-title">Importance</h2><span class="muted small">for the best tenth of the trials</span></div>
        <table><thead class="hidden"><tr><th>Parameter</th><th>Share</th><th>Percent</th></tr></thead><tbody>${sweep.importance.map(([key, part]) => html`<tr><th scope="row" class="nowrap">${key}</th><td class="wide">${meter(part)}</td><td class="n">${percent(part)}</td></tr>`)}</tbody></table></section>`}</div></div>`);
  drawChoice(jobs.some((job) => !job.private) && html`<a class="button" href="/compare?sweep=${encodeURIComponent(sweep.name)}">Compare all</a>`);

  const done = order.filter((trial) => !trial.excluded && last(trial) && last(trial).value !== null), good = new Set(done.slice(0, Math.ceil(done.length / 4)));
  const kind = (trial) => trial === best ? "best" : good.has(trial) ? "fair" : "dim";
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
      return { name: key, format: (v) => different[v], values: texts.map((t) => t === undefined ? null : different.indexOf(t)) };
    };
    parallel($("#parallel"), [...keys.map(axis), { name: sweep.metric, log: isLog(sweep.metric), format: (v) => number(v, 3), values: upward.map((trial) => last(trial).value) }], upward.map((trial) => ({ id: trial.job, kind: kind(trial) })));
  };
  const series = done.map((trial) => ({ id: trial.job, name: `best, job ${trial.job}`, quiet: trial !== best, kind: kind(trial), points: curves[trial.job], isHeldOut: true })).reverse();
  charts.show($("#curves"), [{ name: sweep.metric, title: sweep.metric, isLarge: true, series }]);
}
let shownText = "", isLive = false;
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
});
