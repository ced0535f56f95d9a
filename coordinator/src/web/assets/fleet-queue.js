// What waits for a GPU or has booked one, and what has failed.

import { toggled } from "./address.js";
import { agentLink } from "./agents.js";
import { clock, duration, size } from "./format.js";
import { gpuName, jobLink } from "./job-names.js";
import { now } from "./live.js";
import { html, useState } from "./render.js";
import { section } from "./shell.js";
import { cells, headings, stackedTable } from "./tables.js";
import { prose, visible } from "./text.js";
import { ago, moment } from "./times.js";

/** Most waiting trials of a sweep that are not folded into one row. */
const UNFOLDED_MAX = 3;

/**
 * @param {string} title
 * @param {number} count
 */
export const counted = (title, count) => html`${title} <span class="count">${count || ""}</span>`;

/** @param {JobLine} job */
const startOf = ({ expected_start_ms: start }) =>
  start
    ? html`<span title=${clock(start)}>in ${duration(start - now())}</span>`
    : html`<span class="muted">unknown</span>`;

/**
 * @param {JobLine} job
 * @param {Shown} fact
 */
const jobCell = (job, fact) =>
  html`${jobLink(job)}<div class="muted small">${job.user && `${job.user}, `}${fact}</div>`;

/** @type {import("./tables.js").Column<JobLine>[]} */
const QUEUE_COLUMNS = [
  { title: "Job", cell: (job) => jobCell(job, `${size(job.vram_bytes_needed)} estimated`) },
  { title: "Why it waits", cell: (job) => prose(job.waiting) },
  { title: "Starts", classes: "n", label: "starts", cell: startOf },
];

/** @param {{ fleet: Fleet }} props */
export function QueueSection({ fleet: { queued, queued_total } }) {
  const [opened, setOpened] = useState(/** @type {string[]} */ ([]));
  const row = (/** @type {JobLine} */ job) => html`<tr role="row" key=${job.id}>${cells(QUEUE_COLUMNS, job)}</tr>`;
  const rows = [...Map.groupBy(queued, (job) => job.sweep || `job ${job.id}`)].flatMap(([name, jobs]) => {
    if (jobs.length <= UNFOLDED_MAX) return jobs.map(row);
    const isOpen = opened.includes(name);
    const first = html`<tr role="row" key=${`sweep ${name}`}>
      <td role="cell"><button class="group" aria-expanded=${isOpen} onClick=${() => setOpened(toggled(opened, name))}>${jobs.length} trials of ${name}</button></td>
      <td role="cell">${prose(jobs[0].waiting)}</td><td role="cell" class="n" data-label="first starts">${startOf(jobs[0])}</td></tr>`;
    return [first, ...(isOpen ? jobs.map(row) : [])];
  });
  const table = html`<table role="table" class="jobs stack"><thead>${headings(QUEUE_COLUMNS)}</thead><tbody>${rows}</tbody></table>`;
  return section(
    "queue",
    counted("Queue", queued_total),
    queued.length ? table : html`<p class="empty">No job waits.</p>`,
  );
}

/** @type {import("./tables.js").Column<JobLine>[]} */
const FAILED_COLUMNS = [
  { title: "Job", cell: (job) => jobCell(job, job.ended_ms && ago(job.ended_ms)) },
  { title: "Why it failed", cell: (job) => prose(job.failure?.message) },
];

/** @param {JobLine[]} jobs */
export function failedSection(jobs) {
  const none = html`<p class="empty">No job has failed.</p>`;
  const content = jobs.length ? stackedTable("jobs", FAILED_COLUMNS, jobs, (job) => job.id) : none;
  return section("failed", "Failed", content, html`<a href="/jobs?phase=failed">All</a>`);
}

/** @param {Booking} booking */
function bookedGpu({ id, agent, gpu, location, waiting }) {
  if (!agent) return prose(waiting);
  const device = location?.device && html`, <code>CUDA_VISIBLE_DEVICES=${location.device}</code>`;
  return html`${agentLink(agent, `booking-${id}`)} <span class="muted small">${gpu && gpuName({ name: gpu })}</span>
    ${location && html`<div class="small">${location.host}${device}</div>`}`;
}

/** @param {Booking} booking */
function bookedTime({ phase, end_ms, expected_start_ms }) {
  if (phase === "active") return html`until ${moment(end_ms)}`;
  return expected_start_ms
    ? html`from about ${moment(expected_start_ms)}`
    : html`<span class="muted">start unknown</span>`;
}

/** @type {import("./tables.js").Column<Booking>[]} */
const BOOKING_COLUMNS = [
  {
    title: "Booking",
    cell: ({ id, user, phase, duration_ms, note }) =>
      html`<span class="muted">${id}</span> <b>${user}</b><div class="muted small">${phase}, ${duration(duration_ms)}</div>${note && html`<div class="small">${visible(note)}</div>`}`,
  },
  { title: "GPU, or why it waits", cell: bookedGpu },
  { title: "Time", classes: "n", cell: bookedTime },
];

/** @param {Booking[]} bookings */
export const bookingSection = (bookings) =>
  bookings.length > 0 &&
  section(
    "bookings",
    counted("Bookings", bookings.length),
    stackedTable("bookings", BOOKING_COLUMNS, bookings, (it) => it.id),
  );
