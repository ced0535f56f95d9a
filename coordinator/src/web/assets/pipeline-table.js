// Pipelines with their stages, for the fleet's page and for their list.
import { stackedTable } from "./tables.js";
import { ending } from "./times.js";

const COLOURS = { running: "good", failed: "bad", waiting: "muted", skipped: "muted", cancelled: "muted" };

function stageItem(pipeline, { name, phase, needs, job, sweep, message, can_read }) {
  // The id keeps the focus on a link while the page is redrawn.
  const link = (kind, target, text) =>
    html`<a id="${encodeURIComponent(`${kind}/${pipeline.name}/${name}`)}" href="/${kind}/${encodeURIComponent(target)}">${text}</a>`;
  const jobText = `${sweep ? "best: " : ""}job ${job}`;
  // A stage that never began keeps its phase when its pipeline is cancelled.
  const word = phase === "waiting" && pipeline.phase !== "running" ? "skipped" : phase;
  const parts = [
    sweep && link("sweeps", sweep, `sweep ${sweep}`),
    job !== null && (can_read ? link("jobs", job, jobText) : html`<span class="muted">${jobText}</span>`),
    word === "waiting" && needs.length > 0 && html`<span class="muted">after ${needs.join(", ")}</span>`,
  ];
  return html`<li><span>${name}</span> <span class="${COLOURS[phase]}">${word}</span> <span class="made">${parts}</span>
    ${message && html`<span class="why small ${phase === "failed" ? "bad" : "muted"}">${prose(visible(message))}</span>`}</li>`;
}

const COLUMNS = [
  {
    title: "Pipeline",
    cell: ({ name, user, phase, lost_trials }) =>
      html`<b>${name}</b><div class="muted small">${user && `${user}, `}<span class="${COLOURS[phase]}">${phase}</span></div>
        ${lost_trials > 0 && html`<div class="warn small">${many(lost_trials, "lost trial")}</div>`}`,
  },
  {
    title: "Stages",
    cell: (pipeline) => html`<ol class="stages">${pipeline.stages.map((stage) => stageItem(pipeline, stage))}</ol>`,
  },
  { title: "End", classes: "n", label: "end", cell: ending },
];

export const pipelineTable = (pipelines) => stackedTable("pipelines", COLUMNS, pipelines);
