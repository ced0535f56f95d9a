// Parallel coordinates: one line for each trial, through its values and its result.
import { number } from "./format.js";
import { html, useWidth } from "./render.js";
import { axisScale, extent, path } from "./scales.js";
import { visible } from "./text.js";
import { fileName } from "./trials.js";

/** @typedef {{ name: string, isLog?: boolean, format: (value: number) => string, values: (number | null)[] }} Axis */

const HEIGHT = 240;
const TOP = 40;
/** Least distance between two axes, in pixels. A narrower chart scrolls. */
const GAP_MIN = 110;
/** Pixels of a letter, and of a line of text. */
const [LETTER, LINE] = [7, 14];

/**
 * Returns the axis of a key, from the text of its value in each trial.
 * @param {string} name
 * @param {(string | undefined)[]} texts
 * @returns {Axis}
 */
export function axisOf(name, texts) {
  const known = texts.filter((text) => text !== undefined);
  if (known.every((text) => text !== "" && !Number.isNaN(Number(text)))) {
    const [low, high] = extent(known.map(Number));
    const format = (/** @type {number} */ n) =>
      n !== 0 && (Math.abs(n) < 0.01 || n >= 1e5) ? n.toExponential(1) : number(n, Number.isInteger(n) ? 0 : 3);
    return {
      name,
      isLog: low > 0 && high / low > 20,
      format,
      values: texts.map((it) => (it === undefined ? null : Number(it))),
    };
  }
  const different = [...new Set(known)];
  return {
    name,
    format: (index) => fileName(name, different[index]) ?? visible(different[index]),
    values: texts.map((text) => (text === undefined ? null : different.indexOf(text))),
  };
}

/**
 * Returns every value of an axis that has few, else its ends, without those that would overprint another.
 * @param {Axis} axis
 * @param {(value: number) => number} at
 */
function marks({ values }, at) {
  const known = [...new Set(values.filter((value) => value !== null))].sort((a, b) => a - b);
  /** @type {number[]} */
  const shown = [];
  for (const value of known.length < 6 ? known : extent(known)) {
    if (shown.every((other) => Math.abs(at(other) - at(value)) >= LINE)) shown.push(value);
  }
  return shown;
}

/**
 * Shows a text within `room` pixels, and whole as a tooltip. A number is never shortened.
 * @param {string} text
 * @param {number} room
 */
function fitted(text, room) {
  const letters = Math.floor(room / LETTER);
  if (text.length <= letters || /^[-+\d.,e]+$/.test(text)) return text;
  return html`<title>${text}</title>${text.slice(0, letters - 1)}…`;
}

/**
 * The last axis is the metric.
 * @param {{ axes: Axis[], rows: { id: number | null, name: string, kind?: string }[] }} props
 */
export function ParallelChart({ axes, rows }) {
  const [box, available] = useWidth();
  // The labels of each axis stand on its right.
  const gap = Math.max(GAP_MIN, Math.floor((available - 4) / axes.length));
  const width = 4 + gap * axes.length;
  const across = (/** @type {number} */ index) => 4 + gap * index;
  const scales = axes.map(({ values, isLog }) => {
    const range = extent(values.filter((value) => value !== null));
    return axisScale(range, [HEIGHT - 8, TOP], isLog && range[0] > 0).at;
  });
  const lines = rows.map(({ id, name, kind }, row) => {
    const pixels = axes.flatMap(({ values: { [row]: value } }, index) =>
      value === null ? [] : [[across(index), scales[index](value)]],
    );
    return html`<g key=${id} class=${kind} data-id=${id}><title>${name}</title><path class="line" d=${path(pixels)}/></g>`;
  });
  const labels = axes.map((axis, index) => {
    const [x, at] = [across(index), scales[index]];
    // Names alternate between two lines, so each has the room of two axes.
    return html`<line class="cross" x1=${x} x2=${x} y1=${TOP} y2=${HEIGHT - 8}/>
      <text x=${x} y=${index % 2 ? 26 : 11}>${fitted(axis.name, Math.min(2 * gap - LETTER, width - x))}</text>
      ${marks(axis, at).map((value) => html`<text class="mark" x=${x + 6} y=${at(value) + 4}>${fitted(axis.format(value), gap - 12)}</text>`)}`;
  });
  return html`<div id="parallel" ref=${box} class="chart scroll" tabindex="0" role="region" aria-label="Chart of the parameters">
    <svg width=${width} height=${HEIGHT} role="img" aria-label="Parameters and result of every trial; the same numbers stand in the table">${lines}${labels}</svg></div>`;
}
