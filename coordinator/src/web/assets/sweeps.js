// One page of sweeps, newest first.
import { countColumns } from "./sweep-progress.js";
import { stackedTable, startList, statusWord } from "./tables.js";
import { ending } from "./times.js";

const link = ({ name }) => html`<a href="/sweeps/${encodeURIComponent(name)}"><b>${name}</b></a>`;
const meanRemark = ({ mean_over_seeds: seeds }) => (seeds ? ` (mean of ${seeds} seeds)` : "");
const COLUMNS = [
  { title: "Sweep", cell: (sweep) => html`${link(sweep)}<div class="muted small">${sweep.user}</div>` },
  { title: "Phase", classes: "inline", cell: statusWord },
  ...countColumns,
  { title: "End", classes: "n", label: "end", cell: ending },
  {
    title: "Best",
    classes: "outcome",
    cell: (sweep) =>
      sweep.best_value !== null &&
      html`${sweep.metric} ${loss(sweep.best_value)}<div class="muted small">${bestValues(sweep)}${meanRemark(sweep)}</div>`,
  },
];

startList(
  "sweeps",
  (sweeps) => stackedTable("sweeps", COLUMNS, sweeps),
  "No sweep yet. `fleetune sweep recipe.yaml` starts one.",
);
