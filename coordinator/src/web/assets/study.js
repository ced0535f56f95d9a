// Scores of a comparison by their origin, and its `study`: the configurations, the baselines and the tests over seeds.
import { parameters } from "./address.js";
import { capital, loss, withoutEval } from "./format.js";
import { html } from "./render.js";
import { differenceLine } from "./scores.js";
import { remark, section } from "./shell.js";
import { partedTable } from "./tables.js";
import { joined, visible, warningLines } from "./text.js";
import { variedPart } from "./trials.js";

export const SPREAD_NOTE = "mean ± sample standard deviation of the newest complete job of each seed";

/**
 * Returns the heading of a metric's origin, and its name below that heading.
 * @param {Metric} metric
 */
function placeOf({ name, source }) {
  if (source === "held_out") return ["Validation", withoutEval(name)];
  if (source === "training") return ["Training", name.replace(/^train_/, "")];
  const [score, ...set] = name.split("@");
  return [`Test on ${visible(set.join("@"))}`, score];
}

/**
 * Returns a part of a `partedTable` for each origin.
 * @template T
 * @param {Metric[]} metrics
 * @param {(metric: Metric, shortName: string) => (import("./tables.js").Column<T> | false)[]} columnsOf
 */
export const scoreParts = (metrics, columnsOf) =>
  [...Map.groupBy(metrics, (metric) => placeOf(metric)[0])].map(([title, some]) => ({
    title,
    columns: some.flatMap((metric) => columnsOf(metric, visible(placeOf(metric)[1]))),
  }));

/**
 * @param {string[]} names
 * @param {Comparison} comparison
 */
export const metricsNamed = (names, { metrics }) =>
  names.flatMap((name) => metrics.find((it) => it.name === name) ?? []);

/**
 * Shows a mean with its deviation, and with its count if some of the row's `seeds` lack the score.
 * @param {Spread | undefined} found
 * @param {number} seeds
 */
export function spread(found, seeds) {
  if (!found) return "–";
  const count = found.n < seeds && html`${" "}<span class="muted">n = ${found.n}</span>`;
  return html`${loss(found.mean)}${found.std !== null && ` ± ${loss(found.std)}`}${count}`;
}

/** @param {number[]} ids */
export const jobNumbers = (ids) =>
  joined(
    ids.map((id) => html`<a href="/jobs/${id}">${id}</a>`),
    " ",
  );

/**
 * Shows the tests between configurations.
 * @param {Study} study
 */
export const seedTests = ({ tests }) =>
  tests.length > 0 && html`<div class="tests"><h3>Tests over seeds</h3>${tests.map(differenceLine)}</div>`;

/**
 * Returns the varied keys, and those in which only the bases differ.
 * @param {Study} study
 */
function keysOf({ keys, baselines }) {
  const pairs = baselines.flatMap(({ values }) => Object.entries(values));
  const differing = pairs.filter(([key, value]) =>
    pairs.some((it) => it[0] === key && JSON.stringify(it[1]) !== JSON.stringify(value)),
  );
  return [...new Set([...keys, ...differing.map(([key]) => key)])];
}

/** @typedef {{ name: string, marks?: string[], values: Values, jobs: number[], seeds?: number, score: (name: string) => Shown }} Row */

/**
 * Shows the name of a row, with the reasons not to take its scores as they are.
 * @param {Row} row
 */
const markedName = ({ name, marks = [] }) =>
  html`${visible(name)}${marks.map((mark) => html`<div class="warn small">${visible(mark)}</div>`)}`;

/**
 * Shows links to the table of configurations and baselines, and says what that table leaves out.
 * @param {CompareReply} reply
 * @param {import("./address.js").Keys} selection The query of the comparison.
 */
export function studyExports({ study_warnings: warnings }, selection) {
  const links = ["CSV", "Markdown", "LaTeX"].map((name) => {
    const format = name.toLowerCase();
    return html`<a id="study-${format}" download="" href="/api/compare/study?${parameters({ ...selection, format })}">${name}</a>`;
  });
  return html`${warningLines(warnings.map((text) => `${capital(text)}.`))}<p class="more small">Download the table of configurations as ${joined(links, ", ")}</p>`;
}

/**
 * Shows the test scores of a comparison, or returns `false` if it has none.
 * @param {CompareReply} reply
 * @param {import("./address.js").Keys} selection
 */
export function testScores(reply, selection) {
  const { study, comparison } = reply;
  const metrics = metricsNamed(study.columns, comparison);
  if (metrics[0]?.source !== "eval_job" || !study.configurations.length) return false;
  /** @type {Row[]} */
  const trained = study.configurations.map((it) => ({
    ...it,
    name: "fine-tuned",
    seeds: it.jobs.length,
    score: (name) => spread(it.scores[name], it.jobs.length),
  }));
  /** @type {Row[]} */
  const baselines = study.baselines.map((it) => ({
    ...it,
    jobs: [it.evaluation],
    score: (name) => loss(it.scores[name]),
  }));
  const rows = [...trained, ...baselines];
  /** @type {import("./tables.js").Part<Row>[]} */
  const parts = [
    { columns: [{ title: "Answers by", classes: "nowrap", cell: markedName }] },
    variedPart(keysOf(study), rows),
    { columns: [{ title: "Seeds", classes: "n", cell: ({ seeds }) => seeds }] },
    ...scoreParts(metrics, ({ name }, title) => [
      { title, classes: "n", cell: (/** @type {Row} */ row) => row.score(name) },
    ]),
    { columns: [{ title: "Jobs", cell: ({ jobs }) => jobNumbers(jobs) }] },
  ];
  const attributes = (/** @type {Row} */ { seeds, jobs, name }) =>
    seeds ? { key: jobs[0], "data-id": jobs.join(" ") } : { key: `${name} ${jobs}`, class: "baseline" };
  const note = study.configurations.some(({ jobs }) => jobs.length > 1) && remark(SPREAD_NOTE);
  return section(
    "study",
    "Test scores",
    [partedTable("Table of test scores", parts, rows, attributes), seedTests(study), studyExports(reply, selection)],
    note,
  );
}
