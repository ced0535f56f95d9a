// A sweep: which trial is best, and which values made it so. A row, a curve and a line of the same trial are marked
// together.
import { pathName } from "./address.js";
import { isLog, zoomedValues } from "./chart-view.js";
import { BAND_NOTE, COLOURS, chartsOf, markOnHover } from "./charts.js";
import { choiceBox, useChoice } from "./choice.js";
import { capital, HOUR, loss, number, percent, withoutEval } from "./format.js";
import { hasEnded, isOnGpu } from "./job-names.js";
import { useLive } from "./live.js";
import { meter } from "./memory.js";
import { axisOf, ParallelChart } from "./parallel.js";
import { html } from "./render.js";
import { meanCurve } from "./scales.js";
import { mount, page, remark, section, useTitle } from "./shell.js";
import { spread, testScores } from "./study.js";
import { sweepControls } from "./sweep-controls.js";
import { bestValues, progressFigures } from "./sweep-progress.js";
import { partedTable } from "./tables.js";
import { warningLines } from "./text.js";
import { trialName, variedPart, withoutSeed } from "./trials.js";

/** @param {Trial} trial */
const lastResult = (trial) => trial.results.at(-1);

/** @param {Trial} trial */
const scoreOf = (trial) => lastResult(trial)?.value ?? null;

/** @param {Trial} trial */
const configurationOf = (trial) => JSON.stringify(withoutSeed(trial.values));

/** @param {Sweep} sweep */
const keysOf = ({ trials }) => [...new Set(trials.flatMap((trial) => Object.keys(trial.values)))].sort();

/**
 * @param {Sweep} sweep
 * @param {Trial} trial
 */
const isBest = ({ best }, trial) => best !== null && trial.job === best;

/**
 * Returns the share of its steps that a trial has trained.
 * @param {Sweep} sweep
 * @param {Trial} trial
 */
function seen({ stopped_trials, rungs }, trial) {
  const stopped = stopped_trials?.find((it) => it.job === trial.job);
  const share = stopped ? stopped.seen : rungs[lastResult(trial)?.rung ?? -1];
  return typeof share === "number" ? percent(share) : "–";
}

/** @param {SweepReply} reply */
function trialTable({ sweep, ranked, jobs }) {
  const [order, seeds] = [ranked.map((index) => sweep.trials[index]), sweep.mean_over_seeds];
  const byId = new Map(jobs.map((job) => [job.id, job]));
  const jobOf = (/** @type {Trial} */ trial) => byId.get(trial.job ?? 0);
  const jobCell = (/** @type {Trial} */ trial) => {
    const job = jobOf(trial);
    return html`${choiceBox(job)}${job && !job.private ? html`<a href="/jobs/${job.id}">${job.id}</a>` : html`<span>${trial.job ?? "–"}</span>`}`;
  };
  const mean = (/** @type {Trial} */ trial) => {
    const group = sweep.seed_groups?.find((it) => it.jobs.includes(trial.job ?? 0));
    return group?.n ? spread(group, seeds ?? 0) : "–";
  };
  const score = (/** @type {Trial} */ trial) => {
    const text = lastResult(trial)?.value === null ? "diverged" : loss(scoreOf(trial));
    return isBest(sweep, trial) ? html`<b>${text}</b>` : text;
  };
  const phase = (/** @type {Trial} */ trial) =>
    html`<span title=${trial.excluded ?? undefined}>${trial.status}${trial.excluded && jobOf(trial) && html`<span class="muted">, not ranked</span>`}</span>`;
  const lossDecides = order.some((trial) => lastResult(trial)?.eval_loss !== undefined);
  /** @type {import("./tables.js").Part<Trial>[]} */
  const parts = [
    { columns: [{ title: "Job", classes: "chooses", cell: jobCell }] },
    variedPart(keysOf(sweep), order),
    {
      title: sweep.metric.startsWith("eval_") && "Validation",
      columns: [
        Boolean(seeds) && {
          title: "Mean over seeds",
          hint: "Only groups with all seeds can be the best",
          classes: "n",
          cell: mean,
        },
        { title: withoutEval(sweep.metric), classes: "n", cell: score },
        lossDecides && {
          title: "loss",
          hint: "Decides between equal values",
          classes: "n",
          cell: (trial) => loss(lastResult(trial)?.eval_loss),
        },
      ],
    },
    {
      columns: [
        sweep.rungs.length > 1 && { title: "Seen", classes: "n", cell: (trial) => seen(sweep, trial) },
        { title: "Phase", classes: "nowrap", cell: phase },
      ],
    },
  ];
  return partedTable("Table of trials", parts, order, (trial, place) => ({ key: ranked[place], "data-id": trial.job }));
}

/**
 * Returns the trials that have curves, best first, and the classes of each. A colour follows from the order in which
 * the configurations began, so it stays while the ranking changes.
 * @param {SweepReply} reply
 */
function drawnTrials({ sweep, ranked, comparable, curves }) {
  const hasCurve = (/** @type {Trial} */ it) => (lastResult(it) ? scoreOf(it) !== null : curves[it.job ?? 0]?.length);
  const trials = ranked.map((index) => sweep.trials[index]).filter((trial) => !trial.excluded && hasCurve(trial));
  const scored = trials.filter(lastResult);
  const good = new Set(scored.slice(0, comparable ? Math.ceil(scored.length / 4) : 0));
  const configurations = [...new Set(sweep.trials.map(configurationOf))];
  const hasColours = configurations.length <= COLOURS.length;
  const kindOf = (/** @type {Trial[]} */ line) => {
    if (hasColours) return `${COLOURS[configurations.indexOf(configurationOf(line[0]))]} held`;
    if (line.some((trial) => isBest(sweep, trial))) return "best";
    return line.some((trial) => good.has(trial)) ? "fair" : "dim";
  };
  // Seeds share a line if they have seen equally much, so that a pruned one does not cut the others short.
  const lines = [...Map.groupBy(trials, (trial) => configurationOf(trial) + seen(sweep, trial)).values()];
  const kinds = new Map(lines.flatMap((line) => line.map((trial) => [trial, kindOf(line)])));
  return { scored, lines, kinds, hasColours };
}

/** @param {SweepReply} reply */
function chartSections(reply) {
  const { sweep, comparable, curves } = reply;
  const { scored, lines, kinds, hasColours } = drawnTrials(reply);
  const series = lines.map((trials) => {
    const [[first], ids] = [trials, trials.map((trial) => trial.job ?? 0).sort((a, b) => a - b)];
    return {
      id: ids.join(" "),
      name: trialName(ids.length > 1 ? withoutSeed(first.values) : first.values, ids),
      kind: kinds.get(first) ?? "",
      points: meanCurve(ids.map((id) => curves[id])),
      isQuiet: !hasColours && !trials.some((trial) => isBest(sweep, trial)),
      isHeldOut: true,
    };
  });
  // The legend begins with the best line. Among many, that one is drawn last.
  if (!hasColours) series.reverse();
  const { tools, charts } = chartsOf([{ name: sweep.metric, title: sweep.metric, isLarge: true, series }]);
  const notes = [!hasColours && comparable && "blue: the best quarter", lines.length < kinds.size && BAND_NOTE];
  // The parameters follow the axis of the curves: its scale, and the trials that end within its range.
  const [lowest, highest] = zoomedValues(sweep.metric) ?? [-Infinity, Infinity];
  const upward = scored.filter((it) => lowest <= Number(scoreOf(it)) && Number(scoreOf(it)) <= highest).reverse();
  const axes = [
    ...keysOf(sweep).map((key) =>
      axisOf(
        key,
        upward.map((trial) => trial.values[key]),
      ),
    ),
    {
      name: sweep.metric,
      isLog: isLog(sweep.metric),
      format: (/** @type {number} */ n) => number(n, 3),
      values: upward.map(scoreOf),
    },
  ];
  const rows = upward.map((trial) => ({
    id: trial.job,
    name: trialName(trial.values, [trial.job]),
    kind: kinds.get(trial),
  }));
  return html`${tools && section("curves", "Curves", [tools, charts], remark(notes.filter(Boolean).join("; ")))}
    ${scored.length > 0 && section("parameters", "Parameters of each trial", html`<${ParallelChart} axes=${axes} rows=${rows} />`)}`;
}

/** @param {Sweep} sweep */
function importanceSection({ importance }) {
  const rows = importance.map(
    ([key, share]) =>
      html`<tr><th scope="row" class="nowrap">${key}</th><td class="wide">${meter(share)}</td><td class="n">${percent(share)}</td></tr>`,
  );
  const table = html`<table><thead class="hidden"><tr><th>Parameter</th><th>Share</th><th>Percent</th></tr></thead><tbody>${rows}</tbody></table>`;
  return rows.length > 0 && section("importance", "Importance", table, remark("for the best tenth of the trials"));
}

/** @param {SweepReply} reply */
function summary({ sweep, comparable }) {
  const { best, mean_over_seeds: seeds } = sweep;
  const remarks = [
    seeds && `the mean of ${seeds} seeds, for which job ${best} with the first seed stands`,
    sweep.tie_break,
  ];
  const sentences = [
    bestValues(sweep),
    best !== null && remarks.some(Boolean) && `The best is ${remarks.filter(Boolean).join("; ")}`,
    `${sweep.trials.length} of ${sweep.trials_max} trials by ${sweep.strategy}`,
    `${number(sweep.gpu_ms / HOUR, 2)} GPU-hours`,
    comparable && `Ranked by ${sweep.metric}, ${sweep.goal === "maximize" ? "higher" : "lower"} is better`,
  ];
  return `${sentences.filter(Boolean).join(". ")}.`;
}

/**
 * A comparison reads the files of all evaluations, so it is loaded only when a trial or an evaluation has ended. The
 * sweep stays useful if it fails.
 * @param {SweepReply} props
 */
function TestScores({ sweep, jobs, tests_ended, warnings }) {
  const canCompare = tests_ended > 0 && jobs.every((job) => !job.private);
  const stamp = `${tests_ended} ${jobs.filter(hasEnded).length}`;
  /** @type {import("./live.js").Live<CompareReply>} */
  const { data, error } = useLive(canCompare ? `/api/compare?sweep=${pathName}` : null, { isFixed: true, stamp });
  const failure = error && error.status !== 0 && warningLines([`The test scores cannot be shown: ${error.message}`]);
  const table = data && testScores(data, { sweep: sweep.name });
  const ofTable =
    table && warningLines(data.warnings_brief.filter((it) => !warnings.includes(it)).map((it) => `${capital(it)}.`));
  return html`${failure}${table}${ofTable}`;
}

/** @param {{ reply: SweepReply }} props */
function SweepView({ reply }) {
  const { sweep, jobs, warnings } = reply;
  useTitle(sweep.name);
  const choice = useChoice(
    jobs.some((job) => !job.private) && html`<a class="button" href="/compare?sweep=${pathName}">Compare all</a>`,
  );
  return html`<div class="head"><div><h1>${sweep.name}${sweep.best !== null && `: best ${sweep.metric} ${loss(sweep.best_value)}`}</h1>
      <p class="muted">${summary(reply)}</p>${warningLines([...(sweep.note ? [sweep.note] : []), ...warnings])}</div>${sweepControls(reply)}</div>
    ${progressFigures(sweep)}<${TestScores} ...${reply} />
    <div class="side trials">${section("trials", "Trials", trialTable(reply), choice)}<div>${chartSections(reply)}${importanceSection(sweep)}</div></div>`;
}

mount("Sweeps", () => {
  const live = useLive(`/api/sweeps/${pathName}`, {
    isMoving: (/** @type {SweepReply} */ { jobs }) => jobs.some(isOnGpu),
  });
  return page(live, (reply) => html`<${SweepView} reply=${reply} />`);
});
markOnHover();
