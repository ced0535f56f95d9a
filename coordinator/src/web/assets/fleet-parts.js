// What the fleet has beside jobs: bookings, pipelines and temporary agents.
import { pipelineTable } from "./pipeline-table.js";
import { stackedTable } from "./tables.js";
import { moment } from "./times.js";

/** Links to the page of a machine. The id keeps the focus while the page is redrawn. */
export const agentLink = (name, id = `agent-${name}`) =>
  html`<a id="${id}" href="/agents/${encodeURIComponent(name)}"><b>${name}</b></a>`;

export const bookedBy = ({ user, end_ms }) => html`booked${user && ` by ${user}`} until ${moment(end_ms)}`;

/** Returns whether an agent was temporary and has left. */
export const isGone = (agent) => agent.status === "ended";

/** Describes the status of an agent, with its reason. */
export function statusText(agent) {
  if (agent.status === "booked") return bookedBy(agent.booking);
  const text = (agent.connected && agent.unavailable) || agent.status;
  return html`<span class="${agent.has_problem ? "bad" : "muted"}">${text}</span>`;
}

/** Folds agents that are gone into one line. It stays open while the page is redrawn. */
export function goneAgents(agents) {
  const item = (agent) =>
    html`<li>${agentLink(agent.name)} <span class="muted small">${gpuName(agent.offer.gpu)}</span></li>`;
  return (
    agents.length > 0 &&
    html`<details class="folded" id="gone" ${$("#gone")?.open && html`open`}><summary id="gone-title">${many(agents.length, "temporary agent has", "temporary agents have")} left</summary>
      <ul>${agents.map(item)}</ul></details>`
  );
}

function bookedGpu({ id, agent, gpu, location, waiting }) {
  if (!agent) return prose(waiting);
  const device = location?.device && html`, <code>CUDA_VISIBLE_DEVICES=${location.device}</code>`;
  return html`${agentLink(agent, `booking-${id}`)} <span class="muted small">${gpu && gpuName({ name: gpu })}</span>
    ${location && html`<div class="small">${location.host}${device}</div>`}`;
}

function bookedTime({ phase, end_ms, expected_start_ms }) {
  if (phase === "active") return html`until ${moment(end_ms)}`;
  return expected_start_ms
    ? html`from about ${moment(expected_start_ms)}`
    : html`<span class="muted">start unknown</span>`;
}

const BOOKING_COLUMNS = [
  {
    title: "Booking",
    cell: ({ id, user, phase, duration_ms, note }) =>
      html`<span class="muted">${id}</span> <b>${user}</b><div class="muted small">${phase}, ${duration(duration_ms)}</div>${note && html`<div class="small">${visible(note)}</div>`}`,
  },
  { title: "GPU, or why it waits", cell: bookedGpu },
  { title: "Time", classes: "n", cell: bookedTime },
];

export const bookingSection = (bookings) =>
  bookings.length > 0 &&
  html`<section aria-labelledby="bookings"><div class="title"><h2 id="bookings">Bookings <span class="count">${bookings.length}</span></h2></div>
    ${stackedTable("bookings", BOOKING_COLUMNS, bookings)}</section>`;

export const pipelineSection = (pipelines, total) =>
  pipelines.length > 0 &&
  html`<section aria-labelledby="pipelines"><div class="title"><h2 id="pipelines">Pipelines <span class="count">${total}</span></h2><a id="all-pipelines" href="/pipelines">All</a></div>
    ${pipelineTable(pipelines)}</section>`;
