// The results that the visitor may read: what each was made from, its size and its score, and how they answer.

const PAGE_ROWS = 200;
const PICKED_MAX = 4;
/** Kinds of results that answer questions. The list begins with these. */
const WEIGHTS = ["adapter", "model"];
const KIND_CHOICES = [
  ["", "Adapters and models"],
  ["adapter", "Adapters"],
  ["model", "Models"],
  ["report", "Reports"],
  ["rows", "Generated rows"],
  ["any", "Every kind"],
];
const AGE_CHOICES = [
  ["", "Any age"],
  ["1", "Last day"],
  ["7", "Last 7 days"],
  ["30", "Last 30 days"],
  ["365", "Last year"],
];

/** Jobs whose answers are compared. A filter may hide them. */
let picked = [];
let page;

const fileOf = (path) => path.split("/").pop();
const chosenTags = () => (query.get("tag") ?? "").split(",").filter(Boolean);
const offset = () => wholeNumber("offset") ?? 0;
const hasWeights = (job) => WEIGHTS.includes(job.result_kind);

function request() {
  const kind = query.get("kind") ?? WEIGHTS.join();
  const filters = { kind: kind === "any" ? null : kind, days: wholeNumber("days"), tag: query.get("tag") };
  return `/api/results?${parameters({ shared: true, limit: PAGE_ROWS, offset: offset(), ...filters })}`;
}

const tagButton = (tag, id) =>
  html`<button class="tag" id="tag-${id}-${tag}" data-tag="${tag}" aria-pressed="${String(chosenTags().includes(tag))}">${tag}</button> `;

function select(id, label, choices) {
  const option = ([value, text]) =>
    html`<option value="${value}" ${value === query.get(id) && html`selected`}>${text}</option>`;
  return html`<label class="hidden" for="${id}">${label}</label><select id="${id}">${choices.map(option)}</select>`;
}

function nameCell(job) {
  const box = html`<label class="pick"><input type="checkbox" value="${job.id}" aria-label="Compare answers of ${job.name}"></label> `;
  // Without its sweep, the link of a trial shows its values.
  return html`<span class="picked">${may() && hasWeights(job) && box}${jobLink({ ...job, sweep: null })}</span>
    ${job.tags.length > 0 && html`<div>${job.tags.map((tag) => tagButton(tag, job.id))}</div>`}`;
}

function originCell({ id, lineage }) {
  const named = (page.names[id]?.data ?? []).map(fileOf).join(", ");
  const data = named || (lineage.data.length > 0 && `data ${lineage.data[0].slice(0, 12)}`);
  const parent = (job) =>
    page.readable_parents.includes(job) ? html`<a href="/jobs/${job}">job ${job}</a> ` : `job ${job} `;
  return html`${lineage.parents.map(parent)}<span class="muted" title="${lineage.data.join(" ")}">${data}</span>`;
}

function tableColumns() {
  const hasScore = (job) => (job.chosen_by ?? job.rewards?.eval_reward ?? job.eval_loss) !== null;
  const bytes = (job) => job.artifact.files.reduce((all, file) => all + file.bytes, 0);
  const hasOthers = page.jobs.some((job) => job.user !== (visitor.name || page.jobs[0].user));
  return [
    { title: "Result", cell: nameCell },
    hasOthers && { title: "User", classes: "inline", cell: (job) => job.user },
    { title: "Kind", classes: "inline", cell: (job) => job.result_kind },
    { title: heldOutHeading(page.jobs), classes: "n inline", cell: (job) => hasScore(job) && heldOut(job) },
    { title: "Steps", classes: "n inline", label: "steps", cell: (job) => job.steps && number(job.steps) },
    { title: "Size", classes: "n inline", cell: (job) => size(bytes(job)) },
    { title: "Made from", classes: "inline", cell: originCell },
    { title: "Ended", classes: "inline muted", cell: (job) => ago(job.ended_ms) },
  ].filter(Boolean);
}

/** Shows the results below the names of their bases. */
function table() {
  const columns = tableColumns();
  const bases = new Map();
  for (const job of page.jobs) {
    const base = job.lineage.base.join(" ");
    bases.set(base, [...(bases.get(base) ?? []), job]);
  }
  const heading = ({ title, classes }) =>
    html`<th role="columnheader" class="${classes?.startsWith("n ") && "n"}">${title}</th>`;
  const row = (job) =>
    html`<tr role="row" data-id="${job.id}">${columns.map(
      ({ cell, classes, label }) =>
        html`<td role="cell" class="${classes}" ${label && html`data-label="${label}"`}>${cell(job)}</td>`,
    )}</tr>`;
  const group = ([base, jobs]) => {
    const named = jobs.map((job) => page.names[job.id]?.model).find(Boolean);
    return html`<tr role="row"><th role="rowheader" scope="rowgroup" colspan="${columns.length}" title="${base}">
      <b>${named ? fileOf(named) : base.slice(0, 12)}</b></th></tr>${jobs.map(row)}`;
  };
  return html`<table role="table" class="stack"><thead><tr role="row">${columns.map(heading)}</tr></thead>
    <tbody>${[...bases].map(group)}</tbody></table>`;
}

/** Returns the columns of answers. With `withBases`, the base of adapters stands before the first of them. */
function answerColumns(withBases) {
  const bases = new Set();
  return picked.flatMap(({ id, name, result_kind, lineage }) => {
    const own = { title: `${id} ${name}`, model: `job:${id}` };
    const base = lineage.base.join(" ");
    if (!withBases || result_kind !== "adapter" || bases.has(base)) return [own];
    bases.add(base);
    return [{ title: `Base of ${id}`, model: `base:${id}` }, own];
  });
}

function drawPicked() {
  for (const box of $$("td .pick input")) box.checked = picked.some((job) => job.id === Number(box.value));
  $("#asking").hidden = !may() || !(picked.length > 0 || page.jobs.some(hasWeights));
  $("#ask").disabled = picked.length === 0;
  $("#prompt").placeholder = picked.length
    ? `Ask ${many(picked.length, "result")}`
    : `Choose up to ${PICKED_MAX} results above`;
}

function draw() {
  const isFiltered = ["kind", "days", "tag"].some((key) => query.has(key));
  const empty = isFiltered
    ? html`<p class="empty">No result matches.</p>`
    : html`<div class="empty"><strong>No adapter or model yet</strong>A job that succeeds leaves its adapter here.</div>`;
  const tags = [...new Set([...page.tags, ...chosenTags()])].sort();
  $("#count").textContent = many(page.total, "result");
  fill(
    "#tags",
    tags.map((tag) => tagButton(tag, "all")),
  );
  fill("#list", html`${page.total ? table() : empty}${pager("results", offset(), PAGE_ROWS, page.total)}`);
  drawPicked();
}

const reload = reloader(
  async () => {
    const asked = request();
    const reply = await api(asked);
    if (asked !== request()) return;
    page = reply;
    draw();
  },
  (error) => fill("#list", problem(error)),
);

function change(view) {
  remember({ offset: null, ...view });
  reload();
}

/** Adds or removes the result of a checkbox. One too many takes the place of the first. */
function pick(box) {
  const id = Number(box.value);
  const added = page.jobs.filter((job) => box.checked && job.id === id);
  picked = [...picked.filter((job) => job.id !== id), ...added].slice(-PICKED_MAX);
  drawPicked();
}

start("Adapters", request(), (first) => {
  fill(
    "#main",
    html`<div class="head"><div><h1 id="count"></h1>
        <p class="muted"><code>fleetune adapters pull JOB --out DIR</code> downloads all files of one and verifies them.</p></div></div>
      <div class="filters" role="search">${select("kind", "Kind", KIND_CHOICES)}${select("days", "Age", AGE_CHOICES)}</div>
      <div class="filters" id="tags" role="group" aria-label="Filter by tag"></div><section id="list"></section>
      <section id="asking" aria-labelledby="compare"><div class="title"><h2 id="compare">Answers side by side</h2></div>
        <form class="ask"><label class="hidden" for="prompt">Question</label><input id="prompt" autocomplete="off" required>
          <label class="pick"><input type="checkbox" id="bases" checked> Base too</label><button id="ask">Ask</button></form>
        <div id="answers"></div></section>`,
  );
  page = first;
  picked = page.jobs.filter(hasWeights).slice(0, 2);
  draw();
  $("#main").onchange = ({ target }) => {
    if (target.matches("select")) change({ [target.id]: target.value || null });
    if (target.matches("td .pick input")) pick(target);
  };
  $("#main").onclick = ({ target }) => {
    const { tag, offset: wanted } = target.closest("button")?.dataset ?? {};
    if (tag) change({ tag: toggled(chosenTags(), tag).join() || null });
    if (wanted) change({ offset: wanted });
  };
  $(".ask").onsubmit = (event) => {
    event.preventDefault();
    askAll($("#prompt").value.trim(), answerColumns($("#bases").checked));
    $("#prompt").value = "";
  };
});
