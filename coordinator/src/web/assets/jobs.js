// Every job, newest first. Pages of 500 jobs are loaded; only the rows that are shown are in the page.
"use strict";
const query = new URLSearchParams(location.search);
const PHASES = ["queued", "running", "paused", "succeeded", "failed", "cancelled", "pruned"];
const PAGE = 500, colours = { failed: "bad", succeeded: "muted", cancelled: "muted", pruned: "muted", running: "good" };
let all = [], next = null, total = 0, rows = 200;

async function load() {
  const phase = $("#phase")?.value ?? query.get("phase") ?? "";
  const page = await api(`/api/jobs?limit=${PAGE}${phase && `&phase=${phase}`}${next ? `&after=${next}` : ""}`);
  all = next ? [...all, ...page.jobs] : page.jobs;
  ({ next, total } = page);
  return page;
}
function list() {
  const words = $("#find").value.toLowerCase().split(/\s+/);
  const found = all.filter((job) => words.every((word) => `${job.id} ${job.name} ${job.user} ${job.agent || ""} ${job.sweep || ""}`.toLowerCase().includes(word)));
  $("#count").textContent = words.join("") ? `${many(found.length, "job")} of the last ${number(all.length)}` : many(total, "job");
  $("#held-out").textContent = heldOutHeading(found);
  $("#more").hidden = found.length <= rows && !next;
  fill("tbody", found.length ? found.slice(0, rows).map((job) => html`<tr role="row"><td role="cell" class="chooses">${choiceBox(job)}${jobLink(job)}</td><td role="cell" class="inline ${colours[job.phase]}">${phaseOf(job)}</td><td role="cell" class="inline">${job.user}</td><td role="cell" class="inline">${placement(job)}</td>
    <td role="cell" class="n inline">${heldOut(job)}</td><td role="cell" class="n muted inline">${job.ended_ms && ago(job.ended_ms)}</td></tr>`) : html`<tr><td colspan="6" class="muted">${all.length ? "No job matches." : "No job yet."}</td></tr>`);
}
async function restart() { next = null; rows = 200; await load(); list(); }

start("Jobs", "/api/jobs?limit=0", async () => {
  fill("#main", html`<div class="head"><div><h1>Jobs</h1></div></div>
    <form class="filters" role="search"><label class="hidden" for="find">Find</label><input id="find" type="search" placeholder="Number, name, user or GPU" value="${query.get("find")}" autocomplete="off">
      <label class="hidden" for="phase">Phase</label><select id="phase"><option value="">Any phase</option>${PHASES.map((phase) => html`<option ${phase === query.get("phase") && html`selected`}>${phase}</option>`)}</select>
      <span class="muted" id="count" role="status"></span><span id="choice"></span></form>
    <table role="table" class="stack dense"><thead><tr role="row"><th role="columnheader">Job</th><th role="columnheader">Phase</th><th role="columnheader">User</th><th role="columnheader">GPU</th><th role="columnheader" class="n" id="held-out">Held-out loss</th><th role="columnheader" class="n">Ended</th></tr></thead><tbody></tbody></table>
    <p class="more"><button id="more">Show more</button></p>`);
  await restart();
  drawChoice(html`<span class="muted">Choose jobs to compare them</span>`);
  $("#find").oninput = () => { rows = 200; list(); };
  $("#phase").onchange = restart;
  $(".filters").onsubmit = (e) => e.preventDefault();
  $("#more").onclick = async () => { rows += 200; if (rows > all.length && next) await load(); list(); };
});
