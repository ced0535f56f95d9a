// Pipelines with their stages, for the fleet's page and for their list.
import { stackedTable, statusWord } from "./tables.js";
import { ending } from "./times.js";

const COLOURS = { running: "good", failed: "bad", waiting: "muted", skipped: "muted" };

function stageItem(pipeline, { name, phase, needs, job, sweep, message, can_read }, { status }) {
  // The id keeps the focus on a link while the page is redrawn.
  const link = (kind, target, text) =>
    html`<a id="${encodeURIComponent(`${kind}/${pipeline.name}/${name}`)}" href="/${kind}/${encodeURIComponent(target)}">${text}</a>`;
  const jobText = `${sweep ? "best: " : ""}job ${job}`;
  const parts = [
    sweep && link("sweeps", sweep, `sweep ${sweep}`),
    job !== null && (can_read ? link("jobs", job, jobText) : html`<span class="muted">${jobText}</span>`),
    status === "waiting" && needs.length > 0 && html`<span class="muted">after ${needs.join(", ")}</span>`,
  ];
  return html`<li><span>${name}</span> <span class="${COLOURS[phase]}">${status}</span> <span class="made">${parts}</span>
    ${message && html`<span class="why small ${phase === "failed" ? "bad" : "muted"}">${prose(visible(message))}</span>`}</li>`;
}

const stageItems = (pipeline) =>
  pipeline.stages.map((stage, index) => stageItem(pipeline, stage, pipeline.stage_statuses[index]));

/** Error of the last stop of each pipeline. It stays while the page is redrawn. */
const refusals = new Map();

const stopId = (name) => encodeURIComponent(`stop/${name}`);

function stopButton({ name, can_stop }) {
  if (!can_stop || !may()) return "";
  return html`<div class="stop-pipeline"><button id="${stopId(name)}" class="small" data-stop="${name}" aria-label="Stop and keep ${name}">Stop and keep</button>
    <div class="small">${refusals.get(name)}</div></div>`;
}

async function stop(name) {
  try {
    await api(`/api/pipelines/${encodeURIComponent(name)}/stop`, {});
    // The list of pipelines does not follow changes.
    location.reload();
  } catch (error) {
    refusals.set(name, problem(error));
    const place = document.getElementById(stopId(name))?.nextElementSibling;
    if (place) fill(place, refusals.get(name));
  }
}

// One listener serves the buttons of every redrawn table.
document.addEventListener("click", ({ target }) => {
  const name = target.closest("[data-stop]")?.dataset.stop;
  if (name === undefined) return;
  const text = "No further stage begins. Those that train or generate end now, and keep their weights or rows.";
  confirmed(`Stop ${name}?`, text, "Stop pipeline", () => stop(name));
});

const COLUMNS = [
  {
    title: "Pipeline",
    cell: ({ name, user, status, lost_trials }) =>
      html`<b>${name}</b><div class="muted small">${user && `${user}, `}${statusWord({ status })}</div>
        ${lost_trials > 0 && html`<div class="warn small">${many(lost_trials, "lost trial")}</div>`}`,
  },
  {
    title: "Stages",
    cell: (pipeline) => html`<ol class="stages">${stageItems(pipeline)}</ol>`,
  },
  { title: "End", classes: "n", label: "end", cell: (pipeline) => html`${ending(pipeline)}${stopButton(pipeline)}` },
];

export const pipelineTable = (pipelines) => stackedTable("pipelines", COLUMNS, pipelines);
