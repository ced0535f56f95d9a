// Scores of a comparison by their origin, and its `study`: the configurations, the baselines and the tests over seeds.
import { partedTable } from "./tables.js";
import { variedPart } from "./trials.js";

export const SPREAD_NOTE = "mean ± sample standard deviation of the newest complete job of each seed";

/** Returns the heading of a metric's origin, and its name below that heading. */
function placeOf({ name, source }) {
  if (source === "held_out") return ["Validation", name.replace(/^eval_/, "")];
  if (source === "training") return ["Training", name.replace(/^train_/, "")];
  const [score, ...set] = name.split("@");
  return [`Test on ${visible(set.join("@"))}`, score];
}

/** Returns a part of a `partedTable` for each origin. `columnsOf` gets a metric and its short name. */
export function scoreParts(metrics, columnsOf) {
  return [...Map.groupBy(metrics, (metric) => placeOf(metric)[0])].map(([title, some]) => ({
    title,
    columns: some.flatMap((metric) => columnsOf(metric, visible(placeOf(metric)[1]))),
  }));
}

/** Shows a mean with its deviation, and with its count if some of the row's `seeds` lack the score. */
export function spread(found, seeds) {
  if (!found) return "–";
  const count = found.n < seeds && html` <span class="muted">n = ${found.n}</span>`;
  return html`${loss(found.mean)}${found.std !== null && ` ± ${loss(found.std)}`}${count}`;
}

export const jobNumbers = (ids) => ids.map((id) => html`<a href="/jobs/${id}">${id}</a> `);

/** Returns the tests between configurations. */
export const seedTests = ({ tests }) =>
  tests.length > 0 && html`<div class="tests"><h3>Tests over seeds</h3>${tests.map(differenceLine)}</div>`;

/** Returns the varied keys, and those in which only the bases differ. */
function keysOf({ keys, baselines }) {
  const pairs = baselines.flatMap(({ values }) => Object.entries(values));
  const differs = ([key, value]) =>
    pairs.some((it) => it[0] === key && JSON.stringify(it[1]) !== JSON.stringify(value));
  return [...new Set([...keys, ...pairs.filter(differs).map(([key]) => key)])];
}

/** Shows the name of a row, with the reasons not to take its scores as they are. */
const markedName = ({ name, marks = [] }) =>
  html`${visible(name)}${marks.map((mark) => html`<div class="warn small">${visible(mark)}</div>`)}`;

/** Returns the test scores in a reply of `/api/compare`, or `false` if it has none. */
export function testScores({ study, comparison }) {
  const metrics = study.columns.map((name) => comparison.metrics.find((it) => it.name === name));
  if (metrics[0]?.source !== "eval_job" || !study.configurations.length) return false;
  const trained = study.configurations.map((it) => ({ ...it, name: "fine-tuned", seeds: it.jobs.length }));
  const baselines = study.baselines.map((it) => ({ ...it, jobs: [it.evaluation] }));
  const rows = [...trained, ...baselines];
  const score = ({ name }, title) => ({
    title,
    classes: "n",
    cell: ({ scores, seeds }) => (seeds ? spread(scores[name], seeds) : loss(scores[name])),
  });
  const parts = [
    { columns: [{ title: "Answers by", classes: "nowrap", cell: markedName }] },
    variedPart(keysOf(study), rows),
    { columns: [{ title: "Seeds", classes: "n", cell: ({ seeds }) => seeds }] },
    ...scoreParts(metrics, score),
    { columns: [{ title: "Jobs", cell: ({ jobs }) => jobNumbers(jobs) }] },
  ];
  const attributes = ({ seeds, jobs }) => (seeds ? html`data-id="${jobs.join(" ")}"` : html`class="baseline"`);
  const note = trained.some(({ seeds }) => seeds > 1) && html`<span class="muted small">${SPREAD_NOTE}</span>`;
  return html`<div class="title"><h2>Test scores</h2>${note}</div>
    ${partedTable("Table of test scores", parts, rows, attributes)}${seedTests(study)}`;
}
