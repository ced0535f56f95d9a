// Chosen jobs: their curves in one chart, above the tables of `fleetune compare`. The address holds the choice.
import { parameters, query, refilter, remembered } from "./address.js";
import { zoomedSteps } from "./chart-view.js";
import { BAND_NOTE, COLOURS, chartsOf, markOnHover } from "./charts.js";
import { select } from "./controls.js";
import { differenceSection } from "./differences.js";
import { capital, loss, many, metricTitle, number, withoutEval } from "./format.js";
import { isOnGpu, resultWarnings, statusWord } from "./job-names.js";
import { useLive } from "./live.js";
import { html, useRef, useState } from "./render.js";
import { meanCurve } from "./scales.js";
import { mount, page, remark, section, useTitle } from "./shell.js";
import {
  jobNumbers,
  metricsNamed,
  SPREAD_NOTE,
  scoreParts,
  seedTests,
  spread,
  studyExports,
  testScores,
} from "./study.js";
import { partedTable } from "./tables.js";
import { warningLines } from "./text.js";
import { trialName, variedPart } from "./trials.js";

const PAGE_ROWS = 200;

/** @typedef {{ jobs: number[], name: string, curves: Curves[] }} Configuration */
/** @typedef {Map<number, string | undefined>} Colours */

const selection = () => remembered("jobs", "sweep", "metric", "sort");

/**
 * @param {Comparison} comparison
 * @param {number} id
 */
function nameOf({ jobs }, id) {
  const job = jobs.find((it) => it.id === id);
  return trialName(job?.values ?? {}, [id], job?.name);
}

/**
 * Returns the configurations that have curves. A job that is in no mean is one.
 * @param {CompareReply} reply
 * @returns {Configuration[]}
 */
function configurationsOf({ comparison, curves }) {
  const groupOf = (/** @type {number} */ id) => comparison.groups.find((group) => group.jobs.includes(id));
  const byGroup = Map.groupBy(
    curves.toSorted((a, b) => a.id - b.id),
    ({ id }) => groupOf(id) ?? id,
  );
  return [...byGroup.values()].map((own) => {
    const jobs = own.map(({ id }) => id);
    const name = jobs.length > 1 ? trialName(groupOf(jobs[0])?.values ?? {}, jobs) : nameOf(comparison, jobs[0]);
    return { jobs, name, curves: own.map(({ points }) => points) };
  });
}

/**
 * Returns the colour of each job. A job keeps the one that it had `before`, and seeds have that of their first job.
 * @param {Configuration[]} configurations
 * @param {Colours} before
 * @returns {Colours}
 */
function coloursOf(configurations, before) {
  const earlier = configurations.map(({ jobs }) => before.get(jobs[0]));
  const kept = earlier.map((colour, index) => (earlier.indexOf(colour) === index ? colour : undefined));
  const free = COLOURS.filter((colour) => !kept.includes(colour));
  const all = kept.map((colour) => colour ?? free.shift());
  return new Map(configurations.flatMap(({ jobs }, index) => jobs.map((id) => [id, all[index]])));
}

/**
 * Returns a chart for each metric, with the training and the held-out values of each configuration.
 * @param {Configuration[]} configurations
 * @param {Colours} colours
 * @param {string} ranking
 */
function overlays(configurations, colours, ranking) {
  const names = new Set(
    configurations.flatMap((it) => it.curves).flatMap((curves) => Object.keys(curves).map(withoutEval)),
  );
  const leading = [...new Set([withoutEval(ranking), names.has("reward") ? "reward" : "loss"])];
  const overlay = (/** @type {string} */ metric) => {
    const series = configurations.flatMap(({ jobs, name, curves }) => {
      const [id, colour] = [jobs.join(" "), colours.get(jobs[0])];
      const [training, heldOut] = [metric, `eval_${metric}`].map((key) => meanCurve(curves.map((it) => it[key])));
      return [
        { id, name: `${name}, training`, kind: `${colour} training`, isQuiet: Boolean(heldOut), points: training },
        { id, name, kind: `${colour} held`, points: heldOut, isHeldOut: true },
      ];
    });
    return { name: metric, title: metricTitle(metric), isLarge: leading.includes(metric), series };
  };
  return chartsOf(leading.map(overlay), [...names].filter((name) => !leading.includes(name)).map(overlay));
}

/**
 * Returns whether a job's value was measured before the step of its weights.
 * @param {ComparedJob} job
 * @param {Metric} metric
 */
const isEarlier = (job, { name, source }) =>
  source === "held_out" && (job.metrics[name]?.step ?? Infinity) < (job.result_step ?? 0);

/** @param {string | undefined} colour */
const swatch = (colour) => html`<i class="swatch ${colour ?? "none"}"></i>`;

/** @type {import("./tables.js").Column<ComparedJob>[]} */
const WORK_COLUMNS = [
  {
    title: "Steps",
    classes: "n",
    cell: ({ steps, steps_total: all }) =>
      steps === null ? "–" : `${number(steps)}${all && all > steps ? ` of ${number(all)}` : ""}`,
  },
  {
    title: "GPU-hours",
    classes: "n",
    cell: ({ gpu_hours: hours, device }) =>
      html`${number(hours, hours < 0.1 ? 4 : 2)}${device === "cpu" && html`<span class="muted"> on CPU</span>`}`,
  },
];

/**
 * @param {CompareReply} reply
 * @param {Colours} colours
 * @param {number} count
 */
function jobSection({ comparison, columns, result_warnings }, colours, count) {
  const { keys, jobs, metrics } = comparison;
  /** @param {Measurement | undefined} found */
  const best = (found) =>
    html`${loss(found?.best)}${found && html`<span class="muted"> at ${number(found.best_step)}</span>`}`;
  /** @type {(metric: Metric, title: string) => (import("./tables.js").Column<ComparedJob> | false)[]} */
  const score = (metric, title) => [
    {
      title,
      classes: "n",
      cell: (job) => `${isEarlier(job, metric) ? "*" : ""}${loss(job.metrics[metric.name]?.value)}`,
    },
    metric.name === comparison.metric &&
      metric.source === "held_out" && {
        title: "Best, at step",
        classes: "n",
        cell: (job) => best(job.metrics[metric.name]),
      },
  ];
  /** @type {import("./tables.js").Part<ComparedJob>[]} */
  const parts = [
    {
      columns: [
        { title: "Job", classes: "nowrap", cell: ({ id }) => html`${swatch(colours.get(id))}${jobNumbers([id])}` },
      ],
    },
    variedPart(keys, jobs),
    {
      columns: [
        // The name of a trial is only another number.
        !query.has("sweep") && {
          title: "Name",
          classes: "nowrap",
          cell: (job) => html`<a class="job" href="/jobs/${job.id}"><b>${job.name}</b></a>`,
        },
        { title: "Status", cell: (job) => html`${statusWord(job)}${resultWarnings(result_warnings[job.id])}` },
      ],
    },
    ...scoreParts(metricsNamed(columns, comparison), score),
    { columns: WORK_COLUMNS },
  ];
  const table = partedTable("Table of jobs", parts, jobs.slice(0, count), ({ id }) => ({ key: id, "data-id": id }));
  const hasStar = jobs.some((job) => metrics.some((metric) => isEarlier(job, metric)));
  return section("jobs", "Jobs", [
    table,
    hasStar && html`<p class="muted small">* measured at an earlier step than that of the job's weights</p>`,
  ]);
}

/**
 * Test scores have a table of their own, and the tests over seeds stand below the score that they are about.
 * @param {CompareReply} reply
 * @param {Colours} colours
 * @param {number} count
 * @param {boolean} hasTestScores
 */
function seedSection(reply, colours, count, hasTestScores) {
  const { comparison, columns, study } = reply;
  const { groups } = comparison;
  if (!groups.length) return false;
  const metrics = metricsNamed(columns, comparison).filter((it) => !hasTestScores || it.source !== "eval_job");
  /** @type {import("./tables.js").Part<SeedGroup>[]} */
  const parts = [
    {
      columns: [
        {
          title: "Jobs",
          classes: "nowrap",
          cell: ({ jobs }) => html`${swatch(jobs.map((id) => colours.get(id)).find(Boolean))}${jobNumbers(jobs)}`,
        },
      ],
    },
    variedPart(Object.keys(groups[0].values), groups),
    ...scoreParts(metrics, ({ name }, title) => [
      { title, classes: "n", cell: (/** @type {SeedGroup} */ it) => spread(it.metrics[name], it.jobs.length) },
    ]),
    {
      columns: [
        groups.some((it) => it.left_out.length) && { title: "Left out", cell: (it) => jobNumbers(it.left_out) },
      ],
    },
  ];
  const table = partedTable("Table of seeds", parts, groups.slice(0, count), ({ jobs }) => ({
    key: jobs[0],
    "data-id": jobs.join(" "),
  }));
  const below = [seedTests(study), study.configurations.length > 0 && studyExports(reply, selection())];
  return section("seeds", "Means over seeds", [table, !hasTestScores && below], remark(SPREAD_NOTE));
}

/**
 * @param {CompareReply} reply
 * @param {Colours} colours
 */
function head({ comparison: { metric, metrics, goal, jobs, unranked }, warnings_brief }, colours) {
  const isRanked = !unranked.includes(metric);
  const order = isRanked
    ? `${goal === "maximize" ? "Higher" : "Lower"} is better.`
    : "They are in the order of their numbers.";
  const choices = metrics.map(({ name }) => [name, name]).sort();
  return html`<div class="head"><div><h1>${query.has("sweep") && `${query.get("sweep")}: `}${many(jobs.length, "job")}${isRanked ? ` by ${metric}` : ", not ranked"}</h1>
      <p class="muted" id="about">${order}${colours.size < jobs.length && ` The charts show the ${colours.size} jobs that have a colour in the table.`}</p>
      <div id="warnings">${warningLines(warnings_brief.map((text) => `${capital(text)}.`))}</div></div>
    <div class="actions"><label class="inline-label">Rank by ${select({ id: "metric", label: "Rank by", value: query.get("metric") ?? metric }, choices, (it) => refilter({ metric: it }))}</label>
      <a class="button" id="csv" download="" href="/api/compare.csv?${parameters(selection())}">Download all jobs as CSV</a></div></div>`;
}

/** @param {{ reply: CompareReply }} props */
function CompareView({ reply }) {
  const { comparison } = reply;
  useTitle(`Compare ${query.get("sweep") ?? many(comparison.jobs.length, "job")}`);
  const [count, setCount] = useState(PAGE_ROWS);
  const [configurations, assigned] = [configurationsOf(reply), useRef(/** @type {Colours} */ (new Map()))];
  assigned.current = coloursOf(configurations, assigned.current);
  const colours = assigned.current;
  const {
    tools,
    charts: [leading, minor],
  } = overlays(configurations, colours, comparison.metric);
  const key = html`<span class="key"><span><i class="swatch held"></i>validation</span><span><i class="swatch training"></i>training</span>
    ${configurations.some((it) => it.jobs.length > 1) && html`<span>${BAND_NOTE}</span>`}</span>`;
  const tested = testScores(reply, selection());
  return html`${head(reply, colours)}${section("curves", "Curves", html`<div class="charts leading" id="leading">${leading}</div>`, [key, tools])}
    ${tested}${seedSection(reply, colours, count, Boolean(tested))}${jobSection(reply, colours, count)}
    ${comparison.jobs.length > count && html`<section><button onClick=${() => setCount(count + PAGE_ROWS)}>Show more</button></section>`}
    ${differenceSection(reply.contrasts, (id) => nameOf(comparison, id))}<section class="charts" id="minor" aria-label="More curves">${minor}</section>`;
}

mount("Jobs", () => {
  const isMoving = (/** @type {CompareReply} */ { comparison }) => comparison.jobs.some(isOnGpu);
  const live = useLive(`/api/compare?${parameters({ ...selection(), ...zoomedSteps() })}`, { isMoving });
  return page(live, (reply) => html`<${CompareView} reply=${reply} />`);
});
markOnHover();
