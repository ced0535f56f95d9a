// Pipelines with their stages, for the fleet's page, for their list and for their own pages.
import { ask } from "./actions.js";
import { many } from "./format.js";
import { addressOf, statusWord } from "./job-names.js";
import { may } from "./live.js";
import { html } from "./render.js";
import { stackedTable } from "./tables.js";
import { prose } from "./text.js";
import { ending } from "./times.js";

/**
 * @param {Stage} stage
 * @param {string} status
 */
function stageItem({ name, phase, needs, job, sweep, message, can_read, is_queued }, status) {
  const jobText = `${sweep ? "best: " : ""}job ${job}`;
  const parts = [
    sweep && html`<a href=${addressOf("sweeps", sweep)}>sweep ${sweep}</a>`,
    job !== null &&
      (can_read ? html`<a href="/jobs/${job}">${jobText}</a>` : html`<span class="muted">${jobText}</span>`),
    status === "waiting" && needs.length > 0 && html`<span class="muted">after ${needs.join(", ")}</span>`,
  ];
  return html`<li key=${name}><span>${name}</span> ${statusWord({ status: is_queued ? "queued" : status })} <span class="made">${parts}</span>
    ${message && html`<span class="why small ${phase === "failed" ? "bad" : "muted"}">${prose(message)}</span>`}</li>`;
}

/** @param {Pipeline} pipeline */
export const stageList = ({ stages, stage_statuses }) =>
  html`<ol class="stages">${stages.map((stage, index) => stageItem(stage, stage_statuses[index].status))}</ol>`;

/** @param {Pipeline} pipeline */
export function stopButton({ name, can_stop }) {
  const stop = () =>
    ask({
      title: `Stop ${name}?`,
      body: html`<p>No further stage begins. Those that train or generate end now, and keep their weights or rows.</p>`,
      submit: "Stop pipeline",
      isFinal: true,
      work: async (send) => {
        await send(`/api${addressOf("pipelines", name)}/stop`);
        return { text: `The pipeline ${name} stops.` };
      },
    });
  return (
    can_stop &&
    may() &&
    html`<div class="stop-pipeline"><button data-stop=${name} aria-label="Stop and keep ${name}" onClick=${stop}>Stop and keep</button></div>`
  );
}

/** @param {Pipeline} pipeline */
export const lostTrials = ({ lost_trials }) =>
  lost_trials > 0 && html`<div class="warn small">${many(lost_trials, "lost trial")}</div>`;

/** @type {import("./tables.js").Column<Pipeline>[]} */
const COLUMNS = [
  {
    title: "Pipeline",
    cell: (it) =>
      html`<a href=${addressOf("pipelines", it.name)}><b>${it.name}</b></a><div class="muted small">${it.user && `${it.user}, `}${statusWord(it)}</div>${lostTrials(it)}`,
  },
  { title: "Stages", cell: stageList },
  { title: "End", classes: "n", label: "end", cell: (it) => html`${ending(it)}${stopButton(it)}` },
];

/** @param {Pipeline[]} pipelines */
export const pipelineTable = (pipelines) => stackedTable("pipelines", COLUMNS, pipelines, (it) => it.name);
