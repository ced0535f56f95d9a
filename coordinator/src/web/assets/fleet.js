// The fleet: what the GPUs do, what waits and why, what failed.
import { agentLink, bookingSection, goneAgents, isGone, pipelineSection, statusText } from "./fleet-parts.js";
const opened = new Set();
const timeLeft = (job) => job.expected_end_ms ? Math.max(0, job.expected_end_ms - now) : null;

const scores = ({ rewards, ...job }) => !kindOf(job).trains ? [] : rewards ? [["reward", rewards.reward], ["validation", rewards.eval_reward], ["KL", rewards.kl]] : [["loss", job.loss], ["validation", job.eval_loss]];

function running(job, gpus) {
  const left = timeLeft(job), part = job.steps_total ? (job.steps || 0) / job.steps_total : 0;
  return html`<div class="run"><div class="line">${jobLink(job)}<span class="nowrap">${job.stopping ? job.status : job.phase === "assigned" ? "starting" : kindOf(job).serves ? "serving" : left !== null ? `${duration(left)} left` : job.steps_total ? percent(part) : "running"}</span></div>
    ${job.steps_total > 0 && meter(part)}
    <div class="facts small">${scores(job).map(([name, value]) => value !== null && html`<span>${name} ${loss(value)}</span>`)}${job.tokens_per_second && html`<span>${number(job.tokens_per_second)} tokens/s</span>`}${gpus > 1 && html`<span>on ${gpus} GPUs</span>`}<span>${job.user}</span></div></div>`;
}
function gpu(agent, jobs, scale, agents) {
  const t = agent.telemetry, total = agent.offer.gpu.vram_bytes_total, others = agent.offer.vram_bytes_foreign, reserved = agent.vram_bytes_reserved;
  const own = jobs.filter((job) => agent.jobs.includes(job.id));
  return html`<tr role="row"><th role="rowheader" scope="row">${agentLink(agent.name)}<div class="muted small">${gpuName(agent.offer.gpu)}${agent.temporary && ", temporary"}</div></th>
    <td role="cell" class="memory">${memoryBar({ total, reserved, others, away: !agent.connected }, scale)}<div class="line small">${agent.takes_jobs ? html`<span><b>${size(agent.vram_bytes_available)} free</b> of ${size(total)}</span>` : html`<span class="muted">${size(total)}</span>`}${agent.connected && others > 0 && html`<span class="muted">others ${size(others)}</span>`}</div></td>
    ${t && agent.connected ? html`<td role="cell" class="n inline" data-label="load">${t.utilization_percent ?? "–"} %</td><td role="cell" class="n inline ${t.throttled.includes("heat") && "warn"}">${t.celsius ?? "–"} °C${t.throttled.includes("heat") && html`<div class="small">slowed by heat</div>`}</td><td role="cell" class="n inline">${t.milliwatts ? `${Math.ceil(t.milliwatts / 1000)} W` : "–"}</td>` : html`<td role="cell" class="n inline muted" colspan="3"></td>`}
    <td role="cell" class="runs">${(agent.status !== "busy" || !own.length) && statusText(agent)}${own.map((job) => running(job, agents.filter((other) => other.jobs.includes(job.id)).length))}</td></tr>`;
}
const begins = (job) => job.expected_start_ms ? html`<span title="${clock(job.expected_start_ms)}">in ${duration(job.expected_start_ms - now)}</span>` : html`<span class="muted">unknown</span>`;
const waits = (job, group) => html`<tr role="row" ${group && !opened.has(group) && html`hidden`} ${group && html`data-group="${group}"`}><td role="cell">${jobLink(job)}<div class="muted small">${job.user ? `${job.user}, ` : ""}${size(job.vram_bytes_needed)} estimated</div></td><td role="cell">${prose(job.waiting)}</td><td role="cell" class="n" data-label="starts">${begins(job)}</td></tr>`;

// More than three trials of one sweep are one row.
function queue(jobs) {
  const groups = new Map();
  for (const job of jobs) {
    const key = job.sweep || `job ${job.id}`;
    groups.set(key, [...(groups.get(key) || []), job]);
  }
  return [...groups].map(([name, jobs]) => jobs.length <= 3 ? jobs.map((job) => waits(job)) : [
    html`<tr role="row"><td role="cell"><button class="group" data-sweep="${name}" aria-expanded="${String(opened.has(name))}">${jobs.length} trials of ${name}</button></td><td role="cell">${prose(jobs[0].waiting)}</td><td role="cell" class="n" data-label="first starts">${begins(jobs[0])}</td></tr>`, ...jobs.map((job) => waits(job, name))]);
}

// A single coordinator is mentioned only if it has a problem or has lost files.
function coordinatorWarnings({ members, blobs_under_replicated: blobs }) {
  const away = members.filter((member) => !member.reachable).length;
  const warnings = [away > 0 && `${away} of ${members.length} coordinators ${away === 1 ? "is" : "are"} unreachable.`,
    ...members.filter((m) => m.reachable && m.problem).map((m) => `Coordinator ${m.address.split("://")[1] ?? m.id}: ${m.problem}.`),
    ...members.flatMap((m) => (m.problems ?? []).filter((it) => it.kind === "filling").map((it) => `Coordinator ${m.address.split("://")[1] ?? m.id}: ${it.message}.`)),
    blobs > 0 && `${many(blobs, "stored file")} ${members.length > 1 ? `${blobs === 1 ? "has" : "have"} too few copies` : `${blobs === 1 ? "is" : "are"} lost`}.`].filter(Boolean);
  return warnings.length > 0 && html`<p class="bad">${warnings.join(" ")}</p>`;
}
function coordinatorTable({ members }) {
  const count = (n) => n === null ? "–" : number(n);
  const address = ({ address, id }) => /^https?:\/\//.test(address) ? html`<a href="${address}">${address.split("://")[1]}</a>` : id;
  return members.length > 1 && html`<section aria-labelledby="coordinators"><div class="title"><h2 id="coordinators">Coordinators</h2></div>
    <table role="table" class="stack"><thead><tr role="row"><th role="columnheader">Address</th><th role="columnheader">Role</th><th role="columnheader" class="n">Lag in log entries</th><th role="columnheader" class="n">Files missing</th><th role="columnheader">Version</th></tr></thead>
    <tbody>${members.map((m) => html`<tr role="row"><th role="rowheader" scope="row"><b>${address(m)}</b></th><td role="cell">${m.reachable ? m.role : html`<span class="bad">unreachable</span>`}${(m.problems?.map((it) => it.message) ?? [m.problem]).map((text) => text && html`<div class="muted small">${text}</div>`)}</td>
      <td role="cell" class="n inline" data-label="lag">${count(m.lag)}</td><td role="cell" class="n inline ${m.blobs_missing > 0 && "warn"}" data-label="files missing">${count(m.blobs_missing)}</td><td role="cell" class="inline" data-label="version">${m.version}</td></tr>`)}</tbody></table></section>`;
}

function draw({ agents: all, running: jobs, queued, queued_total, failed, coordinators, bookings, pipelines, pipelines_total }) {
  if (!all.length) return fill("#main", html`<div class="head"><div><h1>No GPU has joined yet</h1>${coordinatorWarnings(coordinators)}</div></div>
    <div class="empty"><strong>Add the first one</strong><ol><li>On the machine of the coordinator, create a token. It works once and for 15 minutes.<pre class="recipe wrap">fleetune token create --agent</pre></li>
      <li>On the machine with the GPU, run the line that it prints.</li></ol></div>${coordinatorTable(coordinators)}`);
  const agents = all.filter((a) => !isGone(a));
  const count = (test) => agents.filter(test).length;
  const [booked, idle, faulty, away] = ["booked", "idle", "faulty", "away"].map((status) => count((a) => a.status === status));
  const unavailable = count((a) => ["unavailable", "draining", "outdated"].includes(a.status) && !a.jobs.length);
  const busy = agents.length - booked - idle - faulty - away - unavailable, scale = Math.max(1, ...agents.map((a) => a.offer.gpu.vram_bytes_total));
  const headline = [busy && `${many(busy, "GPU")} training`, booked && `${booked} booked`, idle && `${idle} idle`, unavailable && `${unavailable} not available`, faulty && `${faulty} faulty`, away && `${away} away`].filter(Boolean).join(", ") || "No GPU is connected";
  const roomiest = agents.filter((a) => a.takes_jobs).sort((a, b) => b.vram_bytes_available - a.vram_bytes_available)[0];
  const own = [...jobs, ...queued].filter((job) => visitor.name && job.user === visitor.name).slice(0, 8);
  const cpus = count((a) => a.offer.gpu.device === "cpu");
  const recent = failed.filter((job) => now - job.ended_ms < 12 * 60 * MINUTE).length;
  const focus = document.activeElement?.dataset?.sweep;
  fill("#main", html`<div class="head"><div><h1>${headline}</h1><p class="muted">${cpus > 0 && html`<span class="warn">${cpus === 1 ? "A CPU stands in for one GPU" : `CPUs stand in for ${cpus} GPUs`}.</span> `}${queued_total ? `${many(queued_total, "job")} queued` : "No job is queued"}${recent > 0 && html`, <a class="bad" href="#failed">${recent} failed today</a>`}. ${roomiest && `Most free memory: ${size(roomiest.vram_bytes_available)} on ${roomiest.name}.`}</p>
      ${coordinatorWarnings(coordinators)}${own.length > 0 && html`<p>Yours: ${own.map((job, i) => html`${i > 0 && ", "}<a href="/jobs/${job.id}">${job.name}</a> ${timeLeft(job) !== null ? `${duration(timeLeft(job))} left` : job.status}`)}</p>`}</div></div>
    <div class="two"><div><section aria-labelledby="gpus"><div class="title"><h2 id="gpus">GPUs</h2>${memoryKey()}</div>
      <table role="table" class="gpus stack" ${!agents.length && html`hidden`}><thead><tr role="row"><th role="columnheader">GPU</th><th role="columnheader">Memory</th><th role="columnheader" class="n">Load</th><th role="columnheader" class="n">Temp</th><th role="columnheader" class="n">Power</th><th role="columnheader">Running</th></tr></thead><tbody>${agents.map((a) => gpu(a, jobs, scale, agents))}</tbody></table>${goneAgents(all.filter(isGone))}</section>${pipelineSection(pipelines, pipelines_total)}${coordinatorTable(coordinators)}</div>
    <div><section aria-labelledby="queue"><div class="title"><h2 id="queue">Queue <span class="count">${queued_total || ""}</span></h2></div>
      ${queued.length ? html`<table role="table" class="jobs stack"><thead><tr role="row"><th role="columnheader">Job</th><th role="columnheader">Why it waits</th><th role="columnheader" class="n">Starts</th></tr></thead><tbody>${queue(queued)}</tbody></table>` : html`<p class="empty">No job waits.</p>`}</section>${bookingSection(bookings)}
    <section aria-labelledby="failed"><div class="title"><h2 id="failed">Failed</h2><a href="/jobs?phase=failed">All</a></div>
      ${failed.length ? html`<table role="table" class="jobs stack"><thead><tr role="row"><th role="columnheader">Job</th><th role="columnheader">Why it failed</th></tr></thead><tbody>${failed.map((job) => html`<tr role="row"><td role="cell">${jobLink(job)}<div class="muted small">${job.user ? html`${job.user}, ` : ""}${ago(job.ended_ms)}</div></td><td role="cell">${prose(job.failure?.message)}</td></tr>`)}</tbody></table>` : html`<p class="empty">No job has failed.</p>`}</section></div></div>`);
  for (const button of $$(".group")) {
    button.onclick = () => {
      const name = button.dataset.sweep;
      opened[opened.has(name) ? "delete" : "add"](name);
      button.setAttribute("aria-expanded", opened.has(name));
      for (const row of $$("tr[data-group]")) if (row.dataset.group === name) row.hidden = !opened.has(name);
    };
    if (button.dataset.sweep === focus) button.focus();
  }
}
start("Fleet", "/api/fleet", (data) => { draw(data); live("/events/fleet", { fleet: draw }); });
