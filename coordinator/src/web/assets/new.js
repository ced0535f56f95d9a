// A new job with the model and data of an earlier one: change the recipe, see what it needs and where it fits, submit it.
"use strict";
const from = new URLSearchParams(location.search).get("from");

function choose({ jobs }) {
  const made = jobs.filter((job) => kindOf(job).trains && !job.private).slice(0, 50);
  fill("#main", html`<div class="head"><div><h1>New job</h1><p class="muted">Choose a job whose model and data to use. <code>fleetune submit recipe.yaml</code> uploads others.</p></div></div>
    ${made.length ? html`<table role="table" class="stack dense"><thead><tr role="row"><th role="columnheader">Job</th><th role="columnheader">Phase</th><th role="columnheader">User</th></tr></thead><tbody>${made.map((job) => html`<tr role="row"><td role="cell">${jobLink(job, `/new?from=${job.id}`)}</td><td role="cell" class="inline">${job.status}</td><td role="cell" class="inline">${job.user}</td></tr>`)}</tbody></table>` : html`<p class="empty">No job yet.</p>`}`);
}

const PROSPECTS = { awaits_permission: "Waits for an owner's permission", fits_no_gpu: "Fits no GPU of this fleet", above_priority_limit: "Priority above your limit" };

function outlook({ prospect, gpus, expected_start_ms }) {
  if (prospect !== "queued") return PROSPECTS[prospect];
  if (gpus.some((gpu) => gpu.verdict === "fits")) return "Starts at once";
  return expected_start_ms ? `Starts in about ${duration(expected_start_ms - now)}` : "Waits for a GPU";
}

// A trial can have the weights of an early step, which a copy of its recipe does not state.
function keptStep(job, scores, sweep) {
  if (!job.sweep || !scores || !(scores.step < job.steps_total)) return false;
  const kept = "The copy does not end there. It keeps its own best or last weights, by `load_best_model_at_end`.";
  return html`<p class="reason wait" id="kept-step">Job ${job.id} has the weights of step ${number(scores.step)} of ${number(job.steps_total)}. ${prose(kept)}
    <code>fleetune sweep best ${sweep}</code> gives the best trial's recipe with its length.</p>`;
}

function edit({ job, scores, sweep_in_command, written_recipe_json }) {
  fill("#main", html`<div class="head"><div><h1>Run job ${job.id} again</h1><p class="muted">Memory and GPUs follow the recipe as you change it.</p></div></div>
    ${keptStep(job, scores, sweep_in_command)}
    <form class="side even" id="form"><section><label for="recipe">Recipe (YAML)</label><textarea id="recipe" spellcheck="false" autocapitalize="off" aria-describedby="total">${yaml(written_recipe_json)}</textarea></section><div id="result" aria-live="polite"></div></form>`);
  const request = () => ({ from: job.id, recipe: $("#recipe").value, as_written: true });
  let timer, asking;
  const stopPlanning = () => { clearTimeout(timer); asking?.abort(); };
  // The estimate follows the typing. The coordinator reads the files only after a pause, and stops when the request ends.
  const plan = async (readsFiles = false) => {
    const { signal } = asking = new AbortController();
    try {
      const found = await api("/api/plan", request(), { signal, headers: { "fleetune-skip-preflight": !readsFiles } });
      if (signal.aborted) return;
      if (!readsFiles) timer = setTimeout(plan, 1500, true);
      if (!readsFiles || found.warnings.length) show(found);
    } catch (error) {
      if (!signal.aborted) fill("#result", html`<div class="reason"><h2 class="bad">The recipe cannot run</h2><p>${prose(error.message)}</p></div>`);
    }
  };
  const show = (plan) => {
    const need = sum(plan.estimate);
    fill("#result", html`<section aria-labelledby="total"><div class="head"><div><p class="total" id="total">${size(need)}</p><p class="muted">${estimatedFor(plan.gpus[0]?.gpu.device)}</p></div>
        <div class="send"><button class="primary" ${!plan.accepted && html`disabled`}>Submit job</button><p class="muted">${outlook(plan)}</p></div></div>
      <table class="pieces"><thead class="hidden"><tr><th>Part</th><th>Share</th><th>Memory</th></tr></thead><tbody>${Object.entries(plan.estimate).filter(([, bytes]) => bytes > .004 * need).map(([part, bytes]) => html`<tr><th scope="row">${part}</th><td class="wide">${meter(bytes / need)}</td><td class="n">${size(bytes)}</td></tr>`)}</tbody></table></section>
      ${[plan.prospect !== "queued" && plan.summary, plan.hint, ...plan.warnings].filter(Boolean).map((text) => html`<p class="reason wait">${prose(text)}</p>`)}
      <section aria-labelledby="where"><div class="title"><h2 id="where">Where it fits</h2>${fitsKey()}</div>${verdicts(plan)}</section>`);
  };
  $("#recipe").oninput = () => { stopPlanning(); timer = setTimeout(plan, 250); };
  $("#form").onsubmit = async (e) => {
    e.preventDefault();
    stopPlanning();
    try {
      const { id } = await api("/api/jobs", request());
      location.href = `/jobs/${id}`;
    } catch (error) {
      fill("#result", html`<div class="reason"><h2 class="bad">It was not submitted</h2><p>${prose(error.message)}</p></div>`);
    }
  };
  plan();
}
if (from) start("New job", `/api/jobs/${encodeURIComponent(from)}`, edit); else start("New job", "/api/jobs?limit=200", choose);
