// Scores by class, and the classes that were taken for each other.
import { query, remember } from "./address.js";
import { loss, many, number } from "./format.js";
import { meter } from "./memory.js";
import { html } from "./render.js";
import { remark } from "./shell.js";
import { scrollTable } from "./tables.js";
import { visible } from "./text.js";

const CLASSES_SHOWN = 8;
const LABELS_SHOWN = 20;

/** @typedef {(labels: { expected?: string, answered?: string }) => void} ListRows */

/** @param {string} text */
const label = (text) => visible(text) || html`<i>empty</i>`;

/** @param {number | undefined} value */
const share = (value) => (value === undefined ? "–" : number(value, 2));

/** @type {import("./tables.js").Column<ClassScores>[]} */
const CLASS_COLUMNS = [
  { title: "Precision", classes: "n", cell: (it) => share(it.precision) },
  { title: "Recall", classes: "n", cell: (it) => share(it.recall) },
  { title: "Rows", classes: "n", cell: (it) => number(it.support) },
];

/**
 * @param {Labels} labels
 * @param {Labels | undefined} base
 * @param {ListRows} listRows
 */
export function labelTables({ classes, confusions, no_label, no_label_answers }, base, listRows) {
  const isWhole = query.has("classes");
  const count = isWhole ? Infinity : CLASSES_SHOWN;
  /** @type {(labels: Parameters<ListRows>[0], text: Shown) => Shown} */
  const button = (labels, text) => html`<button class="link" onClick=${() => listRows(labels)}>${text}</button>`;
  const baseF1 = new Map(base?.classes.map((it) => [it.label, it.f1]));
  /** @type {(import("./tables.js").Column<ClassScores> | false)[]} */
  const classColumns = [
    { title: "Class", cell: (it) => button({ expected: it.label }, label(it.label)) },
    { title: "F1", classes: "n", cell: (it) => html`${meter(it.f1)} ${share(it.f1)}` },
    Boolean(base) && { title: "Base F1", classes: "n", cell: (it) => share(baseF1.get(it.label)) },
    ...CLASS_COLUMNS,
  ];
  /** @type {import("./tables.js").Column<Labels["confusions"][0]>[]} */
  const confusionColumns = [
    {
      title: "Expected → answered",
      label: undefined,
      cell: ({ expected, answer }) =>
        button({ expected, answered: answer }, html`${label(expected)} → ${label(answer)}`),
    },
    { title: "Rows", classes: "n", cell: (it) => number(it.count) },
  ];
  const more = html`<p class="more"><button id="all-classes" aria-expanded=${isWhole} onClick=${() => remember({ classes: isWhole ? null : "all" })}>
    ${isWhole ? "Show fewer" : `Show ${classes.length} classes and ${many(confusions.length, "confusion")}`}</button></p>`;
  const others = no_label_answers
    .slice(0, 3)
    .map((it) => html`${button({ answered: it.answer }, label(it.answer.slice(0, 40)))}${` (${number(it.count)}) `}`);
  return html`<div class="side even"><section id="classes"><div class="title"><h3>Classes</h3>${remark("worst first")}</div>
      ${scrollTable("Scores by class", classColumns, classes.slice(0, count))}${Math.max(classes.length, confusions.length) > CLASSES_SHOWN && more}</section>
    <section id="confusions"><div class="title"><h3>Confusions</h3>${remark("commonest first")}</div>
      ${confusions.length ? scrollTable("Confusions", confusionColumns, confusions.slice(0, count)) : html`<p class="empty">No class was taken for another.</p>`}
      ${no_label > 0 && html`<p class="more muted">${many(no_label, "answer names", "answers name")} no class: ${others}</p>`}</section></div>`;
}

/**
 * Shows the table by label of a score that compares sets of labels.
 * @param {AnalysedMetric} metric
 */
export function labelSetTable({ name, label_sets: sets }) {
  if (!sets) return false;
  /** @type {import("./tables.js").Column<ClassScores>[]} */
  const columns = [
    { title: "Label", cell: (it) => visible(it.label) },
    { title: "F1", classes: "n", cell: (it) => share(it.f1) },
    ...CLASS_COLUMNS,
  ];
  return html`<section class="label-sets"><div class="title"><h3>Labels of ${visible(name)}</h3>
      ${remark(`worst first; macro F1 over labels ${loss(sets.macro_f1)}, samples F1 ${loss(sets.samples_f1)}`)}</div>
    ${scrollTable(`Scores by label of ${name}`, columns, sets.classes.slice(0, LABELS_SHOWN))}
    ${sets.classes.length > LABELS_SHOWN && html`<p class="more muted"><code>fleetune answers --all</code> lists all ${number(sets.classes.length)} labels.</p>`}</section>`;
}
