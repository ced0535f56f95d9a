// The fleet: what the GPUs do, what waits and why, what failed.
import { isGone } from "./agents.js";
import { coordinatorSection, coordinatorWarnings } from "./fleet-coordinators.js";
import { gpuSection, timeLeft } from "./fleet-gpus.js";
import { bookingSection, counted, failedSection, QueueSection } from "./fleet-queue.js";
import { HOUR, many, size } from "./format.js";
import { now, useLive, visitor } from "./live.js";
import { pipelineTable } from "./pipeline-table.js";
import { html } from "./render.js";
import { mount, page, section } from "./shell.js";
import { joined } from "./text.js";

const OWN_JOBS_MAX = 8;

/** @param {Agent} agent */
function useOf({ status, jobs }) {
  if (["booked", "idle", "faulty", "away"].includes(status)) return status;
  return ["unavailable", "draining", "outdated"].includes(status) && !jobs.length ? "not available" : "training";
}

/** @param {Agent[]} agents */
function headline(agents) {
  const byUse = Map.groupBy(agents, useOf);
  const parts = ["training", "booked", "idle", "not available", "faulty", "away"].flatMap((use) => {
    const count = byUse.get(use)?.length;
    return count ? `${use === "training" ? many(count, "GPU") : count} ${use}` : [];
  });
  return parts.join(", ") || "No GPU is connected";
}

/** @param {Fleet} fleet */
function head({ agents: all, running, queued, queued_total, failed, coordinators }) {
  const agents = all.filter((it) => !isGone(it));
  const [roomiest] = agents
    .filter((it) => it.takes_jobs)
    .sort((a, b) => b.vram_bytes_available - a.vram_bytes_available);
  const name = visitor.value?.name;
  const own = [...running, ...queued].filter((job) => name && job.user === name).slice(0, OWN_JOBS_MAX);
  const cpus = agents.filter((it) => it.offer.gpu.device === "cpu").length;
  const recent = failed.filter((job) => now() - (job.ended_ms ?? 0) < 12 * HOUR).length;
  const standIns = cpus === 1 ? "A CPU stands in for one GPU. " : `CPUs stand in for ${cpus} GPUs. `;
  const ownLinks = own.map((job) => html`<a href="/jobs/${job.id}">${job.name}</a> ${timeLeft(job) ?? job.status}`);
  return html`<div class="head"><div><h1>${headline(agents)}</h1>
    <p class="muted">${cpus > 0 && html`<span class="warn">${standIns}</span>`}${queued_total ? `${many(queued_total, "job")} queued` : "No job is queued"}
      ${recent > 0 && html`, <a class="bad" href="#failed">${recent} failed today</a>`}.
      ${roomiest && ` Most free memory: ${size(roomiest.vram_bytes_available)} on ${roomiest.name}.`}</p>
    ${coordinatorWarnings(coordinators)}${own.length > 0 && html`<p>Yours: ${joined(ownLinks)}</p>`}</div></div>`;
}

/** @param {Fleet} fleet */
const withoutAgents = ({ coordinators }) =>
  html`<div class="head"><div><h1>No GPU has joined yet</h1>${coordinatorWarnings(coordinators)}</div></div>
    <div class="empty"><strong>Add the first one</strong><ol>
      <li>On the machine of the coordinator, create a token. It works once and for 15 minutes.<pre class="recipe wrap">fleetune token create --agent</pre></li>
      <li>On the machine with the GPU, run the line that it prints.</li></ol></div>${coordinatorSection(coordinators)}`;

/** @param {Fleet} fleet */
const pipelineSection = ({ pipelines, pipelines_total }) =>
  pipelines.length > 0 &&
  section(
    "pipelines",
    counted("Pipelines", pipelines_total),
    pipelineTable(pipelines),
    html`<a id="all-pipelines" href="/pipelines">All</a>`,
  );

/** @param {Fleet} fleet */
const withAgents = (fleet) =>
  html`${head(fleet)}<div class="two"><div>${gpuSection(fleet)}${pipelineSection(fleet)}${coordinatorSection(fleet.coordinators)}</div>
    <div><${QueueSection} fleet=${fleet} />${bookingSection(fleet.bookings)}${failedSection(fleet.failed)}</div></div>`;

mount("Fleet", () => {
  /** @type {import("./live.js").Live<Fleet>} */
  const live = useLive("/api/fleet", { isMoving: () => true });
  return page(live, (fleet) => (fleet.agents.length ? withAgents(fleet) : withoutAgents(fleet)));
});
