// Scores with their intervals, and the tests of their differences. Every figure and verdict is the coordinator's.
import { loss, many, metricTitle, number } from "./format.js";
import { classes, html } from "./render.js";
import { visible } from "./text.js";

/** @param {number} part */
const share = (part) => `${number(100 * part, 1)} %`;

/** @param {Contrast} contrast */
export function noiseVerdict({ within_noise }) {
  const text = within_noise === null ? "Not tested" : `${within_noise ? "Within" : "Beyond"} the noise`;
  return html`<b class=${classes("verdict", within_noise !== false && "warn")}>${text}</b>`;
}

/** @param {Contrast} contrast */
export const differenceLine = ({ text, within_noise }) =>
  html`<p class=${classes("difference", within_noise !== false && "warn")}>${visible(text)}.</p>`;

/**
 * Shows scores on one scale. That of a baseline has only a `value`.
 * @param {string} metric
 * @param {boolean} isOfVerdicts
 * @param {{ title: Shown, score: Score }[]} rows
 */
export function scoreTable(metric, isOfVerdicts, rows) {
  // A scorer's 1 need not mean right: it may be graded, or count errors.
  const isShare = isOfVerdicts && Number.isInteger(rows[0].score.right);
  const [figure, name] = [isShare ? share : loss, visible(metricTitle(metric))];
  const ends = rows.flatMap(({ score }) => [score.low ?? score.value, score.high ?? score.value]);
  const [least, most] = [Math.min(0, ...ends), Math.max(1, ...ends)];
  const place = (/** @type {number} */ value) => (100 * (value - least)) / (most - least);
  const bar = (/** @type {Score} */ { low, value, high }) =>
    html`<svg class="interval" aria-hidden="true"><line class="grid" x2="100%" y1="50%" y2="50%"/>
      <rect x="${place(low ?? value)}%" width="${place(high ?? value) - place(low ?? value)}%" y="25%" height="50%" rx="3"/><circle cx="${place(value)}%" cy="50%" r="5"/></svg>`;
  const count = (/** @type {Score} */ { right, rows: all }) => {
    if (!all) return false;
    return typeof right === "number"
      ? `${number(right)} of ${number(all)}${isShare ? "" : " score 1"}`
      : many(all, "row");
  };
  const interval = (/** @type {Score} */ { low, high }) =>
    typeof low === "number" &&
    typeof high === "number" &&
    `${isShare ? number(100 * low, 1) : loss(low)} to ${figure(high)}`;
  const body = rows.map(
    ({ title, score }) =>
      html`<tr role="row"><th role="rowheader" scope="row">${title}</th><td role="cell" class="n inline" data-label=${name}><b>${figure(score.value)}</b></td>
        <td role="cell" class="n inline">${count(score)}</td><td role="cell" class="nowrap inline" data-label="95 % interval">${interval(score)}</td><td role="cell" class="wide">${bar(score)}</td></tr>`,
  );
  return html`<table role="table" class="scores stack" data-metric=${metric}><thead><tr role="row"><th role="columnheader">Weights</th><th role="columnheader" class="n">${name}</th>
    <th role="columnheader" class="n">${isShare ? "Right" : "Scored"}</th><th role="columnheader" colspan="2">95 % interval</th></tr></thead><tbody>${body}</tbody></table>`;
}
