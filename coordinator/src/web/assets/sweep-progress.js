// How far a sweep is: its trials by state, its status and its end.
import { statusWord } from "./tables.js";
import { ending } from "./times.js";

const STATES = ["done", "running", "waiting", "pruned", "lost"];

function count({ trial_counts }, state) {
  const trials = trial_counts[state];
  if (!trials) return html`<span class="muted">0</span>`;
  return html`<span class="${state === "lost" && "warn"}">${number(trials)}</span>`;
}

/** Columns for `stackedTable`. */
export const countColumns = STATES.map((state) => ({
  title: capital(state),
  classes: "n inline",
  label: state,
  cell: (sweep) => count(sweep, state),
}));

/** Shows the content of a list of figures. */
export const progressFigures = (sweep) =>
  html`${countColumns.map(({ title, cell }) => html`<div><dt>${title}</dt><dd>${cell(sweep)}</dd></div>`)}
    <div><dt>Phase</dt><dd>${statusWord(sweep)}</dd></div>
    <div><dt>${sweep.ended_ms ? "Ended" : "Expected end"}</dt><dd>${ending(sweep)}</dd></div>`;
