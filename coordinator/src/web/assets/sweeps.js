// One page of sweeps, newest first.
"use strict";
const after = new URLSearchParams(location.search).get("after");
start("Sweeps", `/api/sweeps?limit=50${after ? `&after=${encodeURIComponent(after)}` : ""}`, ({ sweeps, next }) => {
  fill("#main", html`<div class="head"><div><h1>Sweeps</h1></div></div>
    ${sweeps.length ? html`<table role="table" class="stack"><thead><tr role="row"><th role="columnheader">Sweep</th><th role="columnheader">Phase</th><th role="columnheader">User</th><th role="columnheader" class="n">Trials</th><th role="columnheader" class="n">Best</th><th role="columnheader">Values</th></tr></thead><tbody>${sweeps.map((sweep) => {
      const best = sweep.best_value === null ? "" : `${sweep.metric} ${loss(sweep.best_value)}`;
      return html`<tr role="row"><td role="cell"><a href="/sweeps/${encodeURIComponent(sweep.name)}"><b>${sweep.name}</b></a></td><td role="cell" class="inline">${sweep.phase}</td><td role="cell" class="inline">${sweep.user}</td><td role="cell" class="n inline" data-label="trials">${sweep.trials_begun} of ${sweep.trials_max}</td><td role="cell" class="n inline">${best}</td><td role="cell">${bestValues(sweep)}</td></tr>`;
    })}</tbody></table>${next && html`<p><a href="/sweeps?after=${encodeURIComponent(next)}">Older sweeps</a></p>`}` : html`<p class="empty">No sweep yet. <code>fleetune sweep recipe.yaml</code> starts one.</p>`}`);
});
