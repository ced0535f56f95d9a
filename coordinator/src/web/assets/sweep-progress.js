// How far a sweep is: its trials by state, its status and its end.
import { capital, number } from "./format.js";
import { statusWord } from "./job-names.js";
import { classes, html } from "./render.js";
import { visible } from "./text.js";
import { ending } from "./times.js";

/** @type {import("./tables.js").Column<SweepLine>[]} */
export const countColumns = ["done", "running", "waiting", "pruned", "lost"].map((state) => ({
  title: capital(state),
  classes: "n inline",
  label: state,
  cell: ({ trial_counts: { [state]: trials = 0 } }) =>
    html`<span class=${trials ? classes(state === "lost" && "warn") : "muted"}>${number(trials)}</span>`,
}));

/** @param {SweepLine} sweep */
export const progressFigures = (sweep) =>
  html`<dl class="figures" id="progress">${countColumns.map(({ title, cell }) => html`<div><dt>${title}</dt><dd>${cell(sweep)}</dd></div>`)}
    <div><dt>Phase</dt><dd>${statusWord(sweep)}</dd></div>
    <div><dt>${sweep.ended_ms ? "Ended" : "Expected end"}</dt><dd>${ending(sweep)}</dd></div></dl>`;

/** @param {SweepLine} sweep */
export const bestValues = ({ best_values }) =>
  visible(
    Object.entries(best_values)
      .map((pair) => pair.join(" "))
      .join(", "),
  );
