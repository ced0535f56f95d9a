// A machine: how it has spent its hours, and its incidents.
import { isGone, statusText } from "./fleet-parts.js";
import { stackedTable } from "./tables.js";
import { moment } from "./times.js";

const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
/** Fields of `AgentTime`, from the bottom of a bar to its top. */
const USES = [
  { key: "jobs_ms", kind: "used" },
  { key: "booked_ms", kind: "booked" },
  { key: "idle_ms", kind: "idle" },
  { key: "owner_ms", kind: "owner" },
  { key: "drained_ms", kind: "drained" },
  { key: "faulty_ms", kind: "faulty" },
  { key: "offline_ms", kind: "offline" },
];
const SPANS = [
  { days: 7, title: "7 days" },
  { days: 30, title: "30 days" },
  { days: 365, title: "Year", byWeek: true },
];
const INCIDENTS = { machine_fault: "machine fault", gpu_error: "GPU error" };

const span = SPANS.find(({ days }) => days === wholeNumber("days")) ?? SPANS[1];
const name = location.pathname.split("/").pop();

const hours = (ms) => (ms > 0 && ms < HOUR / 20 ? "< 0.1" : number(ms / HOUR, ms > 0 && ms < 100 * HOUR ? 1 : 0));
const day = (ms, year) =>
  new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short", year, timeZone: "UTC" });
const periodName = ({ start_ms, days }) => `${days > 1 ? "week of " : ""}${day(start_ms)}`;

function condition(agent) {
  if (isGone(agent)) return "has left";
  return agent.status === "busy" ? `runs ${many(agent.jobs.length, "job")}` : statusText(agent);
}

function description(agent) {
  const { gpu } = agent.offer;
  return html`${gpuName(gpu)}, ${gib(gpu.vram_bytes_total)}${agent.temporary && ", temporary"}. Now: ${condition(agent)}.`;
}

function totals(total) {
  const figure = ({ key, kind }) =>
    html`<div><dt class="key">${swatch(kind, capital(kind))}</dt><dd>${hours(total[key])} h<small>${percent(total[key] / (sum(total) || 1))}</small></dd></div>`;
  return html`<dl class="figures" id="totals">${USES.map(figure)}</dl>`;
}

/** Shows a bar for each period. That of a week is as wide as seven days, and has their mean. */
function bars({ since_ms, periods }) {
  const last = periods.at(-1);
  const end = Math.max((Math.floor(now / DAY) + 1) * DAY, last.start_ms + last.days * DAY);
  const across = (ms) => `${(100 * ms) / (end - since_ms)}%`;
  const bar = (period) => {
    const length = period.days * DAY;
    const uses = USES.filter(({ key }) => period.time[key] > 0);
    let top = 100;
    const pieces = uses.map(({ key, kind }) => {
      const height = (100 * period.time[key]) / length;
      top -= height;
      return html`<rect class="${kind}" x="${across(period.start_ms - since_ms + 0.1 * length)}" width="${across(0.8 * length)}" y="${top}%" height="${height}%"/>`;
    });
    const words = uses.map(({ key, kind }) => `${kind} ${hours(period.time[key])} h`).join(", ");
    return html`<g><title>${periodName(period)}: ${words}</title>${pieces}</g>`;
  };
  const level = (hour) => {
    const y = `${100 - (100 * hour) / 24}%`;
    return html`<line class="grid" x2="100%" y1="${y}" y2="${y}"/><text x="-6" y="${y}" dy="4" text-anchor="end">${hour} h</text>`;
  };
  const date = (ms, x, anchor) =>
    html`<text x="${x}" y="100%" dy="18" text-anchor="${anchor}">${day(ms, span.byWeek && "numeric")}</text>`;
  return html`<div class="chart hours"><svg role="img" aria-label="Hours a day as stacked bars. The table below has the numbers.">
    ${[0, 6, 12, 18, 24].map(level)}${periods.map(bar)}${date(since_ms, "0", "start")}${date((since_ms + end) / 2, "50%", "middle")}${date(end - DAY, "100%", "end")}</svg></div>`;
}

function hourTable(periods) {
  const head = html`<th>UTC</th>${USES.map(({ kind }) => html`<th class="n">${capital(kind)}</th>`)}`;
  const row = (period) =>
    html`<tr><td class="nowrap">${periodName(period)}</td>${USES.map(({ key }) => html`<td class="n">${period.time[key] ? hours(period.time[key]) : "–"}</td>`)}</tr>`;
  return html`<details class="folded"><summary>Hours as a table</summary>${scrollTable("Table of hours", head, periods.toReversed().map(row))}</details>`;
}

function hourSection(history) {
  if (history.known_since_ms === null) {
    return html`<p class="empty">No history yet.</p>`;
  }
  if (!history.periods.length) return html`<p class="empty">Nothing was measured in this time.</p>`;
  return html`${totals(history.total)}<section aria-labelledby="hours"><div class="title"><h2 id="hours">Hours a day${span.byWeek && ", by week"}</h2>
    <span class="muted small">Days are in UTC. Time before ${moment(history.known_since_ms)} or without a coordinator is blank.</span></div>
    ${bars(history)}${hourTable(history.periods)}</section>`;
}

function incidentSection({ incidents, lacks_incidents }, readable) {
  const job = (id) => (readable.includes(id) ? html`<a href="/jobs/${id}">${id}</a> ` : `${id} `);
  const columns = [
    { title: "Time", classes: "inline nowrap", cell: (it) => moment(it.at_ms) },
    { title: "Incident", classes: "inline nowrap", cell: (it) => INCIDENTS[it.kind] ?? it.kind },
    { title: "Jobs", label: "jobs", cell: (it) => it.jobs.map(job) },
    { title: "Message", classes: "message", cell: (it) => prose(visible(it.message)) },
  ];
  const none = html`<p class="empty">No fault or disappearance in this time.</p>`;
  return html`<section aria-labelledby="incidents"><div class="title"><h2 id="incidents">Incidents <span class="count">${incidents.length || ""}</span></h2>
    ${lacks_incidents && html`<span class="muted small">Older ones are not stored.</span>`}</div>
    ${incidents.length ? stackedTable("incidents", columns, incidents.toReversed()) : none}</section>`;
}

async function draw({ agents }) {
  const asked = parameters({ since_ms: now - (span.days - 1) * DAY, by_week: span.byWeek });
  const { history, readable_jobs } = await api(`/api/agents/${name}/history?${asked}`);
  const agent = agents.find((it) => it.name === history.agent);
  const choice = (it) =>
    html`<a class="button" href="?days=${it.days}" ${it === span && html`aria-current="true"`}>${it.title}</a>`;
  fill(
    "#main",
    html`<div class="head"><div><h1>${history.agent}</h1><p class="muted">${agent && description(agent)}</p></div>
      <nav class="actions" aria-label="Time">${SPANS.map(choice)}</nav></div>${hourSection(history)}${incidentSection(history, readable_jobs)}`,
  );
}

start("Machine", "/api/fleet", draw);
