// Times of day and expected ends, in the browser's time zone.
import { clock, dateAndTime, duration } from "./format.js";
import { now } from "./live.js";
import { html } from "./render.js";
import { prose } from "./text.js";

/** @param {number} ms */
export const ago = (ms) =>
  html`<time datetime=${new Date(ms).toISOString()} title=${dateAndTime(ms)}>${duration(now() - ms)} ago</time>`;

/**
 * Shows a time, with its date unless that is today.
 * @param {number} ms
 */
export function moment(ms) {
  const date = new Date(ms);
  const isToday = date.toDateString() === new Date(now()).toDateString();
  const day = isToday ? "" : `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} `;
  return html`<time class="nowrap" datetime=${date.toISOString()} title=${dateAndTime(ms)}>${day}${clock(ms)}</time>`;
}

/**
 * Shows the end of a sweep or a pipeline: the real one, or the expected one with its range and its note.
 * @param {Group} group
 */
export function ending({ phase, ended_ms, expected_end, end_note }) {
  if (ended_ms) return html`<span class="muted">${ago(ended_ms)}</span>`;
  const note = end_note && html`<small class="end-note">${prose(end_note)}</small>`;
  if (!expected_end) return html`<span class="muted">${phase === "running" ? "unknown" : "–"}</span>${note}`;
  const { at_ms, earliest_ms, latest_ms } = expected_end;
  const left = at_ms > now() ? `in ${duration(at_ms - now())}` : "soon";
  return html`${left} <small class="range">${moment(earliest_ms)} to ${moment(latest_ms)}</small>${note}`;
}
