// The fleet's GPUs, with their memory and their jobs.
import { agentLink, isGone, statusText } from "./agents.js";
import { duration, loss, many, number, percent, size } from "./format.js";
import { gpuName, jobLink, kindOf } from "./job-names.js";
import { now } from "./live.js";
import { memoryBar, memoryKey, meter } from "./memory.js";
import { classes, html } from "./render.js";
import { section } from "./shell.js";

/** @param {JobLine} job */
export const timeLeft = ({ expected_end_ms: end }) => (end ? `${duration(Math.max(0, end - now()))} left` : null);

/** @param {JobLine} job */
function scoresOf(job) {
  if (!kindOf(job).trains) return {};
  const { rewards } = job;
  if (!rewards) return { loss: job.loss, validation: job.eval_loss };
  return { reward: rewards.reward, validation: rewards.eval_reward, KL: rewards.kl };
}

/**
 * @param {JobLine} job
 * @param {number} part
 */
function progressText(job, part) {
  if (job.stopping) return job.status;
  if (job.phase === "assigned") return "starting";
  if (kindOf(job).serves) return "serving";
  return timeLeft(job) ?? (job.steps_total ? percent(part) : "running");
}

/**
 * @param {JobLine} job
 * @param {number} gpus
 */
function runningJob(job, gpus) {
  const part = job.steps_total ? (job.steps ?? 0) / job.steps_total : 0;
  const facts = [
    ...Object.entries(scoresOf(job)).map(([name, value]) => value !== null && `${name} ${loss(value)}`),
    job.tokens_per_second && `${number(job.tokens_per_second)} tokens/s`,
    gpus > 1 && `on ${gpus} GPUs`,
    job.user,
  ];
  return html`<div class="run" key=${job.id}><div class="line">${jobLink(job)}<span class="nowrap">${progressText(job, part)}</span></div>
    ${Boolean(job.steps_total) && meter(part)}
    <div class="facts small">${facts.map((text) => (text ? html`<span>${text}</span>` : null))}</div></div>`;
}

/** @param {Agent} agent */
function telemetryCells({ telemetry, connected }) {
  if (!telemetry || !connected) return html`<td role="cell" class="n inline muted" colspan="3"></td>`;
  const { utilization_percent: load, celsius, milliwatts, throttled } = telemetry;
  const isHot = throttled.includes("heat");
  return html`<td role="cell" class="n inline" data-label="load">${load ?? "–"} %</td>
    <td role="cell" class=${classes("n inline", isHot && "warn")}>${celsius ?? "–"} °C${isHot && html`<div class="small">slowed by heat</div>`}</td>
    <td role="cell" class="n inline">${milliwatts ? `${Math.ceil(milliwatts / 1000)} W` : "–"}</td>`;
}

/**
 * @param {Agent} agent
 * @param {number} scale
 */
function memoryCell(agent, scale) {
  const [total, others] = [agent.offer.gpu.vram_bytes_total, agent.offer.vram_bytes_foreign];
  const bar = memoryBar({ total, others, reserved: agent.vram_bytes_reserved, away: !agent.connected }, scale);
  const free = agent.takes_jobs
    ? html`<span><b>${size(agent.vram_bytes_available)} free</b> of ${size(total)}</span>`
    : html`<span class="muted">${size(total)}</span>`;
  return html`<td role="cell" class="memory">${bar}<div class="line small">${free}${agent.connected && others > 0 && html`<span class="muted">others ${size(others)}</span>`}</div></td>`;
}

/** @param {Agent[]} agents */
function goneAgents(agents) {
  const items = agents.map(
    ({ name, offer }) =>
      html`<li key=${name}>${agentLink(name)} <span class="muted small">${gpuName(offer.gpu)}</span></li>`,
  );
  return (
    agents.length > 0 &&
    html`<details class="folded" id="gone"><summary id="gone-title">${many(agents.length, "temporary agent has", "temporary agents have")} left</summary>
      <ul>${items}</ul></details>`
  );
}

/** @param {Fleet} fleet */
export function gpuSection({ agents: all, running }) {
  const agents = all.filter((it) => !isGone(it));
  const scale = Math.max(1, ...agents.map((it) => it.offer.gpu.vram_bytes_total));
  const gpusOf = (/** @type {JobLine} */ job) => agents.filter((it) => it.jobs.includes(job.id)).length;
  const rows = agents.map((agent) => {
    const own = running.filter((job) => agent.jobs.includes(job.id));
    return html`<tr role="row" key=${agent.name}>
      <th role="rowheader" scope="row">${agentLink(agent.name)}<div class="muted small">${gpuName(agent.offer.gpu)}${agent.temporary && ", temporary"}</div></th>
      ${memoryCell(agent, scale)}${telemetryCells(agent)}
      <td role="cell" class="runs">${(agent.status !== "busy" || !own.length) && statusText(agent)}${own.map((job) => runningJob(job, gpusOf(job)))}</td></tr>`;
  });
  const headings = [["GPU"], ["Memory"], ["Load", "n"], ["Temp", "n"], ["Power", "n"], ["Running"]].map(
    ([title, kind]) => html`<th role="columnheader" class=${kind}>${title}</th>`,
  );
  const table = html`<table role="table" class="gpus stack" hidden=${!agents.length}><thead><tr role="row">${headings}</tr></thead><tbody>${rows}</tbody></table>`;
  return section("gpus", "GPUs", [table, goneAgents(all.filter(isGone))], memoryKey());
}
