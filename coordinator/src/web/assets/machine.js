// A machine: how it has spent its hours, and its incidents.
import { parameters, pathName, wholeNumber } from "./address.js";
import { isGone, statusText } from "./agents.js";
import { capital, DAY, gib, HOUR, many, number, percent, sum } from "./format.js";
import { gpuName } from "./job-names.js";
import { now, useLive } from "./live.js";
import { swatch } from "./memory.js";
import { html } from "./render.js";
import { mount, page, remark, section, useTitle } from "./shell.js";
import { scrollTable, stackedTable } from "./tables.js";
import { joined, prose } from "./text.js";
import { moment } from "./times.js";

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
/** @type {Record<string, string | undefined>} */
const INCIDENTS = { machine_fault: "machine fault", gpu_error: "GPU error" };

const span = SPANS.find(({ days }) => days === wholeNumber("days")) ?? SPANS[1];

/** @param {number} ms */
const hours = (ms) => (ms > 0 && ms < HOUR / 20 ? "< 0.1" : number(ms / HOUR, ms > 0 && ms < 100 * HOUR ? 1 : 0));

/** @param {number} ms */
const day = (ms, hasYear = false) =>
  new Date(ms).toLocaleDateString("en-GB", {
    day: "numeric",
    month: "short",
    year: hasYear ? "numeric" : undefined,
    timeZone: "UTC",
  });

/** @param {Period} period */
const periodName = ({ start_ms, days }) => `${days > 1 ? "week of " : ""}${day(start_ms)}`;

/** @param {Agent} agent */
function condition(agent) {
  if (isGone(agent)) return "has left";
  return agent.status === "busy" ? `runs ${many(agent.jobs.length, "job")}` : statusText(agent);
}

/** @param {Agent} agent */
function description(agent) {
  const { gpu } = agent.offer;
  return html`${gpuName(gpu)}, ${gib(gpu.vram_bytes_total)}${agent.temporary && ", temporary"}. Now: ${condition(agent)}.`;
}

/** @param {Numbers} total */
function totals(total) {
  const figures = USES.map(
    ({ key, kind }) =>
      html`<div><dt class="key">${swatch(kind, capital(kind))}</dt><dd>${hours(total[key])} h<small>${percent(total[key] / (sum(total) || 1))}</small></dd></div>`,
  );
  return html`<dl class="figures" id="totals">${figures}</dl>`;
}

/**
 * Shows a bar for each period. That of a week is as wide as seven days, and has their mean.
 * @param {AgentHistory} history
 */
function bars({ since_ms, periods }) {
  const end = Math.max((Math.floor(now() / DAY) + 1) * DAY, ...periods.map((it) => it.start_ms + it.days * DAY));
  const across = (/** @type {number} */ ms) => `${(100 * ms) / (end - since_ms)}%`;
  const bar = (/** @type {Period} */ period) => {
    const length = period.days * DAY;
    const uses = USES.filter(({ key }) => period.time[key] > 0);
    let top = 100;
    const pieces = uses.map(({ key, kind }) => {
      const height = (100 * period.time[key]) / length;
      top -= height;
      return html`<rect class=${kind} x=${across(period.start_ms - since_ms + 0.1 * length)} width=${across(0.8 * length)} y="${top}%" height="${height}%"/>`;
    });
    const words = uses.map(({ key, kind }) => `${kind} ${hours(period.time[key])} h`).join(", ");
    return html`<g><title>${periodName(period)}: ${words}</title>${pieces}</g>`;
  };
  const level = (/** @type {number} */ hour) => {
    const y = `${100 - (100 * hour) / 24}%`;
    return html`<line class="grid" x2="100%" y1=${y} y2=${y}/><text x="-6" y=${y} dy="4" text-anchor="end">${hour} h</text>`;
  };
  /** @type {(ms: number, x: string, anchor: string) => Shown} */
  const date = (ms, x, anchor) =>
    html`<text x=${x} y="100%" dy="18" text-anchor=${anchor}>${day(ms, span.byWeek)}</text>`;
  return html`<div class="chart hours"><svg role="img" aria-label="Hours a day as stacked bars. The table below has the numbers.">
    ${[0, 6, 12, 18, 24].map(level)}${periods.map(bar)}${date(since_ms, "0", "start")}${date((since_ms + end) / 2, "50%", "middle")}${date(end - DAY, "100%", "end")}</svg></div>`;
}

/** @type {import("./tables.js").Column<Period>[]} */
const HOUR_COLUMNS = [
  { title: "UTC", classes: "nowrap", cell: periodName },
  ...USES.map(({ key, kind }) => ({
    title: capital(kind),
    classes: "n",
    cell: (/** @type {Period} */ { time }) => (time[key] ? hours(time[key]) : "–"),
  })),
];

/** @param {AgentHistory} history */
function hourSection(history) {
  if (history.known_since_ms === null) return html`<p class="empty">No history yet.</p>`;
  if (!history.periods.length) return html`<p class="empty">Nothing was measured in this time.</p>`;
  const table = html`<details class="folded"><summary>Hours as a table</summary>${scrollTable("Table of hours", HOUR_COLUMNS, history.periods.toReversed())}</details>`;
  const note = remark(
    html`Days are in UTC. Time before ${moment(history.known_since_ms)} or without a coordinator is blank.`,
  );
  return [
    totals(history.total),
    section("hours", `Hours a day${span.byWeek ? ", by week" : ""}`, [bars(history), table], note),
  ];
}

/**
 * @param {AgentHistory} history
 * @param {number[]} readable
 */
function incidentSection({ incidents, lacks_incidents }, readable) {
  const job = (/** @type {number} */ id) => (readable.includes(id) ? html`<a href="/jobs/${id}">${id}</a>` : id);
  /** @type {import("./tables.js").Column<Incident>[]} */
  const columns = [
    { title: "Time", classes: "inline nowrap", cell: (it) => moment(it.at_ms) },
    { title: "Incident", classes: "inline nowrap", cell: (it) => INCIDENTS[it.kind] ?? it.kind },
    { title: "Jobs", label: "jobs", cell: (it) => joined(it.jobs.map(job), " ") },
    { title: "Message", classes: "message", cell: (it) => prose(it.message) },
  ];
  const content = incidents.length
    ? stackedTable("incidents", columns, incidents.toReversed(), (it) => `${it.at_ms} ${it.kind}`)
    : html`<p class="empty">No fault or disappearance in this time.</p>`;
  const title = html`Incidents <span class="count">${incidents.length || ""}</span>`;
  return section("incidents", title, content, lacks_incidents && remark("Older ones are not stored."));
}

mount("Machine", () => {
  const since = (Math.floor(now() / DAY) - span.days + 1) * DAY;
  /** @type {import("./live.js").Live<{ history: AgentHistory, readable_jobs: number[] }>} */
  const live = useLive(`/api/agents/${pathName}/history?${parameters({ since_ms: since, by_week: span.byWeek })}`);
  /** @type {import("./live.js").Live<Fleet>} */
  const fleet = useLive("/api/fleet");
  const name = live.data?.history.agent;
  useTitle(name ?? "Machine");
  const agent = fleet.data?.agents.find((it) => it.name === name);
  const choices = SPANS.map(
    (it) =>
      html`<a class="button" href="?days=${it.days}" aria-current=${it === span ? "true" : undefined}>${it.title}</a>`,
  );
  return page(
    live,
    ({ history, readable_jobs }) =>
      html`<div class="head"><div><h1>${name}</h1><p class="muted">${agent && description(agent)}</p></div>
        <nav class="actions" aria-label="Time">${choices}</nav></div>${hourSection(history)}${incidentSection(history, readable_jobs)}`,
  );
});
