// The list of sweeps.
import { loss } from "./format.js";
import { mountList } from "./group-list.js";
import { addressOf, statusWord } from "./job-names.js";
import { html } from "./render.js";
import { bestValues, countColumns } from "./sweep-progress.js";
import { stackedTable } from "./tables.js";
import { ending } from "./times.js";

/** @param {SweepLine} sweep */
function best(sweep) {
  const mean = sweep.mean_over_seeds ? ` (mean of ${sweep.mean_over_seeds} seeds)` : "";
  return (
    sweep.best_value !== null &&
    html`${sweep.metric} ${loss(sweep.best_value)}<div class="muted small">${bestValues(sweep)}${mean}</div>`
  );
}

/** @type {import("./tables.js").Column<SweepLine>[]} */
const COLUMNS = [
  {
    title: "Sweep",
    cell: ({ name, user }) =>
      html`<a href=${addressOf("sweeps", name)}><b>${name}</b></a><div class="muted small">${user}</div>`,
  },
  { title: "Phase", classes: "inline", cell: (sweep) => statusWord(sweep) },
  ...countColumns,
  { title: "End", classes: "n", label: "end", cell: ending },
  { title: "Best", classes: "outcome", cell: best },
];

mountList(
  "sweeps",
  (/** @type {SweepLine[]} */ sweeps) => stackedTable("sweeps", COLUMNS, sweeps, (it) => it.name),
  "No sweep yet. `fleetune sweep recipe.yaml` starts one.",
);
