// What every page needs: theme, escaping, numbers, requests, live updates, the top bar and the memory bar.
"use strict";
const root = document.documentElement;
const stored = (() => { try { return localStorage.theme; } catch { return null; } })();
if (stored) root.dataset.theme = stored;

const $ = (selector, within = document) => within.querySelector(selector);
const $$ = (selector, within = document) => [...within.querySelectorAll(selector)];

// html`…` escapes every value that was not made by html`…`.
class Html { constructor(text) { this.text = text; } toString() { return this.text; } }
const shown = (v) => v instanceof Html ? v.text : Array.isArray(v) ? v.map(shown).join("")
  : v === null || v === undefined || v === false ? "" : String(v).replace(/[&<>"']/g, (c) => `&#${c.charCodeAt(0)};`);
const html = (parts, ...values) => new Html(parts.reduce((out, part, i) => out + shown(values[i - 1]) + part));
// Shows `code` of a message in the font for code.
const prose = (text) => String(text ?? "").split("`").map((part, i) => i % 2 ? html`<code>${part}</code>` : part);
// Replaces the content of an element. Tables keep their position, and a control with an id the focus.
const fill = (selector, content) => {
  const element = typeof selector === "string" ? $(selector) : selector;
  const focus = element.contains(document.activeElement) && document.activeElement.id, lefts = $$(".scroll", element).map((box) => box.scrollLeft);
  element.innerHTML = shown(content);
  $$(".scroll", element).forEach((box, i) => { if (lefts[i]) box.scrollLeft = lefts[i]; });
  if (focus) document.getElementById(focus)?.focus({ preventScroll: true });
  return element;
};
// Control characters are shown by their numbers, so that none hides or reorders text.
const visible = (text) => text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);
const said = (text) => text?.trim() ? html`<p class="said">${visible(text)}</p>` : html`<p class="muted"><i>empty</i></p>`;
const problem = (error) => html`<p class="bad" role="alert">${prose(error.message)}</p>`;
const scrollTable = (label, head, body, above) => html`<div class="scroll" tabindex="0" role="region" aria-label="${label}"><table class="dense compared"><thead>${above && html`<tr class="parts">${above}</tr>`}<tr>${head}</tr></thead><tbody>${body}</tbody></table></div>`;

// What follows from the kind of a job, as in `JobKind`.
const KINDS = {
  train: { trains: true, step: "Step", hasAnswers: true },
  loop: { trains: true, step: "Step", hasAnswers: true, isScripted: true },
  generate: { makesRows: true, step: "Prompts" },
  eval: { hasAnswers: true, tests: true },
  serve: { serves: true },
};
const kindOf = (job) => KINDS[job?.job_kind] ?? {};

// The address holds the view, so that a link or a reload shows the same.
const query = new URLSearchParams(location.search);
const wholeNumber = (key) => /^\d{1,15}$/.test(query.get(key)) ? Number(query.get(key)) : null;
// Sets keys of a query. A list repeats its key, and null removes it.
function parameters(values, all = new URLSearchParams()) {
  for (const [key, value] of Object.entries(values)) {
    all.delete(key);
    for (const one of [value ?? []].flat()) all.append(key, one);
  }
  return all;
}
const remember = (view) => history.replaceState(null, "", `${location.pathname}${`?${parameters(view, query)}`.replace(/\?$/, "").replaceAll("%2C", ",")}${location.hash}`);
const remembered = (...keys) => Object.fromEntries(keys.map((key) => [key, query.getAll(key)]));
const toggled = (list, item) => list.includes(item) ? list.filter((other) => other !== item) : [...list, item];

// Numbers and times in words.
const GiB = 2 ** 30, MINUTE = 60e3;
let now = Date.now();
const number = (n, digits = 0) => n.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
const loss = (n) => n === null || n === undefined ? "–" : number(n, 4);
const measured = (n) => n && (Math.abs(n) < 1e-3 || Math.abs(n) >= 1e7) ? n.toExponential(2) : number(n, Math.abs(n) >= 1000 ? 0 : Math.abs(n) >= 100 ? 1 : 4);
const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const TITLES = { macro_f1: "Macro F1", kl: "KL", "completions/mean_length": "Completion length", "completions/clipped_ratio": "Share cut off", "tools/call_frequency": "Calls per completion", "tools/failure_frequency": "Share of failed calls", "tools/turns": "Turns per completion", "tools/unanswered_ratio": "Share ended by a limit", tokens_per_second: "Tokens/s", learning_rate: "Learning rate", grad_norm: "Gradient norm" };
const metricTitle = (metric) => {
  const name = metric.replace(/^eval_/, "");
  return TITLES[name] ?? (name.includes("/") ? name : capital(name.replaceAll("_", " ")));
};
// Score by which a job in a list was chosen, or else its held-out loss or reward.
const heldOut = (job) => job.chosen_by ? `${job.chosen_by.metric.replace(/^eval_/, "")} ${loss(job.chosen_by.value)}` : !job.rewards ? loss(job.eval_loss) : job.rewards.eval_reward === null ? "–" : `reward ${loss(job.rewards.eval_reward)}`;
const heldOutHeading = (jobs) => jobs.some((job) => job.chosen_by) ? "Validation score or loss" : jobs.some((job) => job.rewards) ? "Validation loss or reward" : "Validation loss";
const gib = (bytes) => `${number(bytes / GiB, 1)} GiB`;
const size = (bytes) => bytes >= GiB ? gib(bytes) : bytes >= 2 ** 20 ? `${number(bytes / 2 ** 20)} MiB` : `${number(bytes / 1024, 1)} KiB`;
const percent = (part) => `${Math.round(100 * part)} %`;
const many = (n, one, more = `${one}s`) => `${number(n)} ${n === 1 ? one : more}`;
const duration = (ms) => {
  const minutes = Math.round(ms / MINUTE);
  if (ms < MINUTE) return `${Math.max(1, Math.round(ms / 1000))} s`;
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h${minutes % 60 && minutes < 600 ? ` ${minutes % 60} min` : ""}`;
  return `${Math.round(minutes / 1440)} days`;
};
const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB", { hour: "2-digit", minute: "2-digit" });
const ago = (ms) => html`<time datetime="${new Date(ms).toISOString()}" title="${new Date(ms).toLocaleString("en-GB")}">${duration(now - ms)} ago</time>`;
const bestTrial = ({ best, trials }) => best === null ? null : trials.find((trial) => trial.job === best);
const bestValues = (sweep) => Object.entries(sweep.best_values).map(([key, value]) => `${key} ${value}`).join(", ");
// A recipe as YAML.
const yaml = (json) => Object.entries(JSON.parse(json)).map(([key, value]) => `${key}: ${typeof value === "string" && !/[:#{}[\],&*?|<>=!%@`'"\n]|^\s|\s$|^$/.test(value) && Number.isNaN(Number(value)) ? value : JSON.stringify(value)}`).join("\n");
// The references to images anywhere in a value of a row, and their thumbnails from the job that has them.
const imagesIn = (value) => !value || typeof value !== "object" ? [] : /^[0-9a-f]{64}$/.test(value.blake3) ? [value] : Object.values(value).flatMap(imagesIn);
const thumbnails = (job, images) => images.length > 0 && html`<div class="thumbnails">${images.map(({ blake3, path }, i) =>
  html`<img src="/api/jobs/${job}/images/${blake3}" alt="${typeof path === "string" ? `Image ${path}` : `Image ${i + 1} of the row`}" loading="lazy" decoding="async">`)}</div>`;
// Messages of a conversation, each beside its role. A call is shown as `name(arguments)`.
const asText = (value) => typeof value === "string" ? value : JSON.stringify(value);
const callText = (call) => call?.function ? `${call.function.name}(${asText(call.function.arguments ?? {})})` : asText(call);
const turns = (messages) => messages.map(({ role, content, tool_calls: calls }) =>
  html`<div class="turn"><span class="muted small">${visible(asText(role))}</span>${said([asText(content ?? ""), ...[calls ?? []].flat().map(callText)].filter(Boolean).join("\n"))}</div>`);
const sum = (estimate) => Object.values(estimate || {}).reduce((a, b) => a + b, 0);

// Sends a request again during an election or a restart. All attempts of a change have one id, so it is applied once.
const RETRY_MS = 15e3;
async function send(path, body, { headers, signal } = {}) {
  const id = crypto.getRandomValues(new Uint32Array(4)).join("-"), end = Date.now() + RETRY_MS;
  const options = body === undefined ? {} : { method: "POST", headers: { "content-type": "application/json", "idempotency-key": id, ...headers }, signal, body: JSON.stringify(body) };
  for (;; await new Promise((resume) => setTimeout(resume, 1000))) {
    try {
      const answer = await fetch(path, options);
      if (answer.status !== 503 || Date.now() > end) return answer;
    } catch (error) {
      if (signal?.aborted || Date.now() > end) throw error;
    }
  }
}

// Requests. An error has the message of the coordinator.
async function api(path, body, options) {
  const answer = await send(path, body, options);
  const type = answer.headers.get("content-type") || "";
  const data = type.includes("json") ? await answer.json() : null;
  if (answer.status === 401 && location.pathname !== "/sign-in") location.href = "/sign-in";
  if (!answer.ok) throw new Error(data?.error?.message || `the coordinator answered ${answer.status}`);
  if (data?.now_ms) now = data.now_ms;
  return data;
}

// Yields the complete lines of a reply as they arrive.
async function* linesOf(answer) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let unread = ""; ;) {
      const { value, done } = await reader.read().catch(() => { throw new Error(BROKEN_OFF); });
      if (done) return;
      const lines = (unread + value).split("\n");
      unread = lines.pop();
      yield* lines;
    }
  } finally { reader.cancel().catch(() => { /* the connection has broken */ }); }
}
const BROKEN_OFF = "the answer broke off; ask again";

// Returns a function that calls `load`. Calls during a request lead to one more, after a pause that spares the coordinator.
function reloader(load, failed) {
  let isLoading = false, isOutdated = false;
  return async () => {
    isOutdated = true;
    if (isLoading) return;
    isLoading = true;
    while (isOutdated) {
      isOutdated = false;
      const begun = Date.now();
      await load().catch(failed);
      await new Promise((done) => setTimeout(done, Math.min(5000, 3 * (Date.now() - begun))));
    }
    isLoading = false;
  };
}

// Buttons for the pages of a list. Each has the offset of its page as `data-offset`.
function pager(name, offset, limit, total, count = limit) {
  const button = (text, to, isThere) => html`<button id="${name}-${text.toLowerCase()}" ${isThere ? html`data-offset="${to}"` : html`aria-disabled="true"`}>${text}</button>`;
  return (offset > 0 || total > count) && html`<p class="more actions">${button("Previous", Math.max(0, Math.min(offset, total) - limit), offset > 0)}${button("Next", offset + count, offset + count < total)}
    ${offset < total && html`<span class="muted">${number(offset + 1)} to ${number(Math.min(total, offset + count))} of ${number(total)}</span>`}</p>`;
}

// Live updates. `handlers` has a function for each event. Three seconds without any event mean that the coordinator is gone.
// A hidden page closes its stream, because browsers open few connections to one host.
function live(url, handlers) {
  let source = null, heard = Date.now(), opened = 0;
  const alive = () => { heard = Date.now(); lost(null); };
  const open = () => {
    source = new EventSource(typeof url === "function" ? url() : url);
    opened = Date.now();
    // The browser would reconnect with the old position in its URL, and get lines twice.
    source.onerror = close;
    source.addEventListener("alive", alive);
    for (const [name, handle] of Object.entries(handlers)) source.addEventListener(name, (e) => {
      alive();
      const data = JSON.parse(e.data);
      if (data.now_ms) now = data.now_ms;
      handle(data);
    });
  };
  const close = () => { source?.close(); source = null; };
  document.addEventListener("visibilitychange", () => { close(); if (!document.hidden) { heard = Date.now(); open(); } });
  addEventListener("pagehide", close);
  setInterval(() => {
    if (document.hidden) return;
    const silent = Date.now() - heard;
    if (silent > 3000) lost(silent);
    if (Date.now() - Math.max(heard, opened) > 7000) close();
    if (!source) open();
  }, 1000);
  open();
}
function lost(ms) {
  const line = $("#lost");
  if (!line) return;
  line.hidden = ms === null;
  if (ms !== null) line.textContent = `The coordinator has not answered for ${Math.round(ms / 1000)} s. The page shows the state of ${clock(now)}.`;
}

// The top bar.
let visitor = { name: "", role: "viewer" };
const may = () => visitor.role !== "viewer";
function shell(here, who) {
  visitor = who || visitor;
  const link = (href, name) => html`<a href="${href}" ${here === name && html`aria-current="page"`}>${name}</a>`;
  document.body.insertAdjacentHTML("afterbegin", shown(html`<a class="skip" href="#main">Skip to content</a>
    <svg width="0" height="0" aria-hidden="true" class="hidden"><pattern id="hatch" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><rect width="5" height="5"/><path d="M0 0V5"/></pattern></svg>
    <header class="bar"><a class="brand" href="/">Fleetune</a>
      <nav aria-label="Pages">${link("/", "Fleet")}${link("/jobs", "Jobs")}${link("/sweeps", "Sweeps")}${link("/pipelines", "Pipelines")}${link("/results", "Adapters")}${link("/models", "Models")}</nav><span class="grow"></span>
      ${may() && html`<a class="button ${here !== "New job" && "primary"}" href="/new">New job</a>`}
      <button class="icon plain" id="theme" aria-label="Switch between light and dark" title="Light or dark"><svg width="16" height="16" aria-hidden="true"><circle cx="8" cy="8" r="6.25" fill="none" stroke="currentColor" stroke-width="1.5"/><path d="M8 2a6 6 0 0 1 0 12z" fill="currentColor"/></svg></button>
    </header><p class="lost" id="lost" role="alert" hidden></p>`));
  if (visitor.name) {
    document.body.insertAdjacentHTML("beforeend", shown(html`<footer><span>Signed in as ${visitor.name} (${visitor.role})</span><button class="plain small" id="leave">Sign out</button></footer>`));
    $("#leave").onclick = async () => { await api("/api/logout", {}); location.href = "/sign-in"; };
  }
  $("#theme").onclick = () => {
    const dark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    root.dataset.theme = dark ? "light" : "dark";
    try { localStorage.theme = root.dataset.theme; } catch { /* a private window */ }
  };
}

// Loads the first state of a page, then runs `then`. An error takes the place of the page.
async function start(here, path, then) {
  try {
    const data = await api(path);
    shell(here, data.visitor);
    await then(data);
  } catch (error) {
    if (!$(".bar")) shell(here);
    fill("#main", html`<div class="head"><div><h1>This page cannot be shown</h1><p>${prose(error.message)}</p></div></div>`);
  }
}

// Asks before something that cannot be undone.
function confirmed(title, text, yes, then) {
  document.body.insertAdjacentHTML("beforeend", shown(html`<dialog aria-labelledby="ask"><form method="dialog"><h2 id="ask">${title}</h2><p>${text}</p><div class="actions"><button value="yes" class="danger">${yes}</button><button value="no" autofocus>Keep it</button></div></form></dialog>`));
  const dialog = $("dialog:last-of-type");
  dialog.onclose = () => { if (dialog.returnValue === "yes") then(); dialog.remove(); };
  dialog.showModal();
}

// Keys that `--set` gave a job. Trials have names of their own.
const setKeys = (job) => job.sweep ? "" : Object.entries(job.sweep_keys || {}).map(([key, value]) => `${key}=${value}`).join(" ");
// Number and name of a job, as a link if the visitor may open it.
function jobLink(job, href = `/jobs/${job.id}`) {
  const text = html`<span>${job.id}</span> <span class="name"><b>${job.name}</b>${setKeys(job) && html` <span class="small">${setKeys(job)}</span>`}</span>`;
  return job.private ? html`<span class="job">${text}</span>` : html`<a class="job" href="${href}">${text}</a>`;
}
const tagLinks = (tags = []) => tags.map((tag) => html`<a class="tag" href="/jobs?${parameters({ tag })}">${tag}</a> `);
const gpuName = ({ name, device }) => `${name.replace("NVIDIA ", "").replace("GeForce ", "")}${device === "cpu" ? " (on CPU)" : ""}`;
// A job with `use_idle_gpus` has `agents`.
const agentNames = (job) => job.agents?.join(", ") || job.agent;
const placement = (job) => [agentNames(job), job.device === "cpu" && job.phase !== "queued" && (job.agent || job.started_ms) && "(CPU)"].filter(Boolean).join(" ");
const estimatedFor = (device) => ({ cpu: "estimated for a CPU", cuda: "estimated for a GPU" })[device] || "estimated";
const meter = (part) => html`<svg class="meter" role="img" aria-label="${percent(part)}"><rect class="track" width="100%" height="100%" rx="2"/><rect class="used" width="${100 * part}%" height="100%" rx="2"/></svg>`;

// Memory of a GPU. All bars of a page have the same scale, so that a small GPU looks small. `need` adds one more job.
const margin = (total) => Math.min(total / 25, GiB / 2);
function memoryBar({ total, reserved, others, away }, scale, need = 0) {
  const at = (bytes) => `${Math.max(0, 100 * bytes / scale)}%`;
  if (away) return html`<svg class="mem" role="img" aria-label="${gib(total)}, away"><rect class="away" width="${at(total)}" height="100%" rx="2"/></svg>`;
  const over = Math.max(0, others + reserved + need - (total - margin(total))), fits = need - Math.min(need, over);
  const words = `${gib(reserved)} reserved for jobs, ${gib(others)} used by others, of ${gib(total)}`;
  return html`<svg class="mem" role="img" aria-label="${words}">
    <rect class="track" width="${at(total)}" height="100%" rx="2"/><rect class="others" width="${at(others)}" height="100%"/><rect class="used" x="${at(others)}" width="${at(reserved)}" height="100%"/>
    ${need > 0 && html`<rect class="new" x="${at(others + reserved)}" width="${at(fits)}" height="100%"/><rect class="over" x="${at(others + reserved + fits)}" width="${at(need - fits)}" height="100%"/>`}</svg>`;
}
const swatch = (kind, text) => html`<span><svg aria-hidden="true"><rect class="${kind}" width="100%" height="100%" rx="2"/></svg>${text}</span>`;
const memoryKey = (...more) => html`<span class="key mem-key">${swatch("used", "reserved for jobs")}${swatch("others", "used by others")}${more}</span>`;

// Answers of all GPUs to one job, as `fleetune job explain` has them.
const VERDICTS = { fits: "fits now", busy: "busy", full: "takes no more jobs", unsuitable: "lacks what the recipe asks for", too_small: "too small", held: "kept for a job that waits longer", unavailable: "takes no jobs now", away: "away", draining: "draining", placed: "runs here" };
function verdicts(explanation) {
  const gpus = explanation.gpus, scale = Math.max(GiB, ...gpus.map((g) => Math.max(g.gpu.vram_bytes_total, g.vram_bytes_reserved + g.vram_bytes_foreign + g.vram_bytes_needed)));
  return html`<table role="table" class="fits stack"><thead class="hidden"><tr role="row"><th role="columnheader">GPU</th><th role="columnheader">Memory with this job</th></tr></thead><tbody>${gpus.map((g) => html`<tr role="row"><th role="rowheader" scope="row"><b>${g.agent}</b><div class="muted small">${gpuName(g.gpu)}, ${number(g.gpu.vram_bytes_total / GiB)} GiB</div></th>
    <td role="cell">${memoryBar({ total: g.gpu.vram_bytes_total, reserved: g.vram_bytes_reserved, others: g.vram_bytes_foreign }, scale, g.vram_bytes_needed)}<div class="answer"><span class="${g.verdict === "fits" && "good"}">${g.reason ? prose(g.reason) : VERDICTS[g.verdict] || g.verdict.replaceAll("_", " ")}</span></div></td></tr>`)}</tbody></table>`;
}
const fitsKey = () => memoryKey(swatch("new", "this job"), swatch("over", "no room"));
