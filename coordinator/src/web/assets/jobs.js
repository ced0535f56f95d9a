// Every job. The coordinator filters and sorts all of them, and sends one page.
import { listed, offset, parameters, query, refilter, remember, remembered, toggled } from "./address.js";
import { choiceBox, useChoice } from "./choice.js";
import { filterSelect, searchField, tagButtons, tagFilter } from "./controls.js";
import { many, measured, number } from "./format.js";
import { groupedBodies } from "./job-groups.js";
import { isOnGpu, jobLink, kindOf, placement, statusWord } from "./job-names.js";
import { useLive } from "./live.js";
import { classes, html, useState } from "./render.js";
import { mount, page } from "./shell.js";
import { pager } from "./tables.js";
import { visible } from "./text.js";
import { ago } from "./times.js";

const PAGE_ROWS = 100;
const PHASES = ["queued", "running", "paused", "succeeded", "stopped", "failed", "cancelled", "pruned"];
/** Metrics that have a column until the visitor chooses others, after the main scores of the jobs. */
const USUAL = ["eval_loss", "eval_reward", "eval_exact_match", "eval_acc", "eval_macro_f1"];

/**
 * @typedef {object} Order
 * @property {string} key
 * @property {string} title
 * @property {boolean} [isDescending] The direction after the first click, which for a metric is best first.
 * @property {boolean} [ofTests] Whether the metric is that of evaluation jobs.
 */

/** @typedef {Order & { isNumber?: boolean, label?: string, cell: (job: ListedJob) => Shown }} JobColumn */

/** @type {Order[]} */
const NAMES = [
  { key: "id", title: "Job", isDescending: true },
  { key: "name", title: "Name" },
];
/** @type {JobColumn[]} */
const LAST_COLUMNS = [
  {
    key: "steps",
    title: "Steps",
    isDescending: true,
    isNumber: true,
    label: "steps",
    cell: (job) => job.steps !== null && number(job.steps),
  },
  { key: "user", title: "User", cell: (job) => job.user },
  { key: "agent", title: "GPU", cell: placement },
  {
    key: "ended_ms",
    title: "Ended",
    isDescending: true,
    isNumber: true,
    cell: (job) => job.ended_ms && html`<span class="muted">${ago(job.ended_ms)}</span>`,
  },
];

const order = () => query.get("sort") || "-id";
const sortKey = () => order().replace(/^-/, "");
const sortsTests = () => query.get("scores") === "test";
const isTest = (/** @type {ListedJob} */ job) => Boolean(kindOf(job).tests);

function request() {
  // A stopped job is in the phase `succeeded`.
  const phase = { [query.get("phase") === "stopped" ? "status" : "phase"]: query.get("phase") };
  return `/api/jobs?${parameters({ limit: PAGE_ROWS, offset: offset(), ...phase, ...remembered("find", "tag", "sort", "scores") })}`;
}

/**
 * Returns the metrics that have columns.
 * @param {JobList} list
 */
function shownMetrics({ jobs, metrics }) {
  const usual = [...jobs.flatMap((job) => (job.main_score ? `eval_${job.main_score}` : [])), ...USUAL];
  const names = query.has("columns") ? listed("columns") : usual.filter((name) => name in metrics);
  return [...new Set([...names, ...(sortKey() in metrics ? [sortKey()] : [])])];
}

/**
 * @param {string} key
 * @param {boolean} ofTests
 * @param {JobList} list
 * @returns {JobColumn}
 */
function metricColumn(key, ofTests, { metrics }) {
  const title = ofTests ? key.replace(/^eval_/, "test ") : key;
  const cell = (/** @type {ListedJob} */ job) => {
    if (!(key in job.metrics) || isTest(job) !== ofTests) return false;
    const value = measured(job.metrics[key]);
    if (ofTests && job.score_mark) return html`${value}<div class="warn small">${visible(job.score_mark)}</div>`;
    return job.chosen_by?.metric === key
      ? html`<strong title="The result was chosen by this score">${value}</strong>`
      : value;
  };
  return { key, ofTests, title, label: title, isDescending: metrics[key] === "maximize", isNumber: true, cell };
}

/**
 * The scores of evaluation jobs have the names of validation scores, and get columns of their own.
 * @param {JobList} list
 * @returns {JobColumn[]}
 */
function columnsOf(list) {
  /** @type {(key: string, ofTests: boolean) => boolean} */
  const has = (key, ofTests) => list.jobs.some((job) => key in job.metrics && isTest(job) === ofTests);
  const keys = shownMetrics(list);
  return [
    { key: "phase", title: "Phase", cell: (job) => statusWord(job) },
    ...keys.filter((key) => has(key, false) || !has(key, true)).map((key) => metricColumn(key, false, list)),
    ...keys.filter((key) => has(key, true)).map((key) => metricColumn(key, true, list)),
    ...LAST_COLUMNS,
  ];
}

/**
 * @param {Order[]} orders
 * @param {boolean} [isNumber]
 */
function heading(orders, isNumber) {
  const isDown = order().startsWith("-");
  const isSorted = (/** @type {Order} */ { key, ofTests = false }) => key === sortKey() && ofTests === sortsTests();
  const buttons = orders.map((it) => {
    const sort = `${(isSorted(it) ? !isDown : it.isDescending) ? "-" : ""}${it.key}`;
    return html`<button class="sort" id="sort-${it.ofTests ? "test-" : ""}${it.key}" onClick=${() => refilter({ sort, scores: it.ofTests ? "test" : null })}>
      ${it.title}${isSorted(it) && html`<span aria-hidden="true">${isDown ? "↓" : "↑"}</span>`}</button>`;
  });
  const direction = isDown ? "descending" : "ascending";
  return html`<th key=${orders[0].title} role="columnheader" class=${classes(isNumber && "n")} aria-sort=${orders.some(isSorted) ? direction : undefined}>${buttons}</th>`;
}

/** @param {JobList} list */
function table(list) {
  const { jobs, total } = list;
  const [columns, isFiltered] = [columnsOf(list), ["find", "phase", "tag"].some((key) => query.has(key))];
  // Here a trial shows its values, as a job outside a sweep does.
  const row = (/** @type {ListedJob} */ job) =>
    html`<tr role="row" key=${job.id} data-id=${job.id}><td role="cell">
      <div class="labelled"><span class="chooses">${choiceBox(job)}${jobLink({ ...job, sweep: null })}</span>${tagButtons(job.tags, job.id)}</div>
      ${job.note && html`<p class="brief muted small" title=${visible(job.note)}>${visible(job.note)}</p>`}</td>
      ${columns.map((it) => html`<td role="cell" class="inline ${it.isNumber ? "n" : "nowrap"}" data-label=${it.label}>${it.cell(job)}</td>`)}</tr>`;
  // Any other order ranks the jobs across their groups.
  const layout = { columns: columns.length + 1, isFiltered, hasPages: total > PAGE_ROWS, row };
  const bodies = sortKey() === "id" ? groupedBodies(jobs, layout) : html`<tbody>${jobs.map(row)}</tbody>`;
  const go = (/** @type {number} */ to) => {
    remember({ offset: to });
    scrollTo(0, 0);
  };
  return html`<div class="scroll"><table role="table" class="stack dense sortable">
    <thead><tr role="row">${heading(NAMES)}${columns.map((it) => heading([it], it.isNumber))}</tr></thead>${bodies}</table></div>
    ${!total && html`<p class="empty">${isFiltered ? "No job matches." : "No job yet."}</p>`}${pager("jobs", { offset: offset(), limit: PAGE_ROWS, total }, go)}`;
}

/** @param {{ list: JobList }} props */
function Jobs({ list }) {
  const [showsMetrics, setShowsMetrics] = useState(false);
  const choice = useChoice(html`<span class="muted">Choose jobs to compare them</span>`);
  const shown = shownMetrics(list);
  const boxes = [...new Set([...Object.keys(list.metrics), ...listed("columns")])].map(
    (name) =>
      html`<label key=${name} class="pick"><input type="checkbox" id="column-${name}" checked=${shown.includes(name)} disabled=${name === sortKey()}
        onChange=${() => remember({ columns: toggled(shown, name).join() })} /> ${name}</label>`,
  );
  return html`<div class="head"><div><h1>Jobs</h1></div></div>
    <div class="filters" role="search">${searchField("Name, tag, note, user or GPU")}
      ${filterSelect("phase", "Phase", [["", "Any phase"], ...PHASES.map((it) => [it, it])])}
      <button id="columns" hidden=${!boxes.length} aria-expanded=${showsMetrics} aria-controls="metrics" onClick=${() => setShowsMetrics(!showsMetrics)}>Columns</button>
      <span class="muted" id="count" role="status">${many(list.total, "job")}</span>${choice}</div>
    <div class="filters" id="metrics" role="group" aria-label="Columns" hidden=${!showsMetrics}>${boxes}</div>
    ${tagFilter(list.tags)}<div id="list">${table(list)}</div>`;
}

mount("Jobs", () => {
  const live = useLive(request(), { isMoving: (/** @type {JobList} */ { jobs }) => jobs.some(isOnGpu) });
  return page(live, (list) => html`<${Jobs} list=${list} />`);
});
