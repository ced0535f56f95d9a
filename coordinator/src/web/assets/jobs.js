// Every job. The coordinator filters and sorts all of them, and sends one page.
import { groupedBodies, setOpen } from "./job-groups.js";
const PHASES = ["queued", "running", "paused", "succeeded", "failed", "cancelled", "pruned"];
const PAGE = 100, colours = { failed: "bad", aborted: "bad", succeeded: "muted", cancelled: "muted", pruned: "muted", running: "good" };
// Metrics that have a column until the visitor chooses others, after the main scores of the jobs.
const USUAL = ["eval_loss", "eval_reward", "eval_exact_match", "eval_acc", "eval_macro_f1"];
const request = () => `/api/jobs?${parameters({ limit: PAGE, offset: wholeNumber("offset") ?? 0, ...remembered("find", "phase", "tag", "sort") })}`;
const listed = (key) => (query.get(key) ?? "").split(",").filter(Boolean);
let page;

const order = () => query.get("sort") || "-id";
const sortKey = () => order().replace(/^-/, "");
// Returns the columns. `first` is the order after the first click, which for a metric is best first.
function columns() {
  const names = query.has("columns") ? listed("columns") : [...page.jobs.flatMap((job) => job.main_score ? `eval_${job.main_score}` : []), ...USUAL].filter((name) => name in page.metrics);
  const isTest = (job) => Boolean(kindOf(job).tests), figure = (job, key) => job.chosen_by?.metric === key ? html`<strong title="The result was chosen by this score">${measured(job.metrics[key])}</strong>` : measured(job.metrics[key]);
  const metric = (key, ofTests) => {
    const title = ofTests ? key.replace(/^eval_/, "test ") : key;
    return { key, id: ofTests ? `test-${key}` : key, title, first: page.metrics[key] === "maximize" ? `-${key}` : key, isNumber: true, label: title, cell: (job) => key in job.metrics && isTest(job) === ofTests && figure(job, key) };
  };
  // The scores of evaluation jobs have the names of validation scores, and get columns of their own.
  const keys = [...new Set([...names, ...sortKey() in page.metrics ? [sortKey()] : []])], has = (key, ofTests) => page.jobs.some((job) => key in job.metrics && isTest(job) === ofTests);
  return [{ key: "phase", title: "Phase", cell: (job) => html`<span class="${colours[job.status] ?? colours[job.phase]}">${job.status}</span>` },
    ...keys.filter((key) => has(key, false) || !has(key, true)).map((key) => metric(key, false)), ...keys.filter((key) => has(key, true)).map((key) => metric(key, true)),
    { key: "steps", first: "-steps", title: "Steps", isNumber: true, label: "steps", cell: (job) => job.steps !== null && number(job.steps) },
    { key: "user", title: "User", cell: (job) => job.user }, { key: "agent", title: "GPU", cell: placement },
    { key: "ended_ms", first: "-ended_ms", title: "Ended", isNumber: true, cell: (job) => job.ended_ms && html`<span class="muted">${ago(job.ended_ms)}</span>` }];
}
const NAMES = [{ key: "id", first: "-id", title: "Job" }, { key: "name", title: "Name" }];
function heading(...some) {
  const isDescending = order().startsWith("-");
  const button = ({ key, id = key, title, first = key }) => html`<button class="sort" id="sort-${id}" data-sort="${key !== sortKey() ? first : isDescending ? key : `-${key}`}">${title}${key === sortKey() && html`<span aria-hidden="true">${isDescending ? "↓" : "↑"}</span>`}</button>`;
  return html`<th role="columnheader" class="${some[0].isNumber && "n"}" ${some.some(({ key }) => key === sortKey()) && html`aria-sort="${isDescending ? "descending" : "ascending"}"`}>${some.map(button)}</th>`;
}
const tagButton = (tag, id) => html`<button class="tag" id="tag-${id}-${tag}" data-tag="${tag}" aria-pressed="${listed("tag").includes(tag)}">${tag}</button> `;

function draw() {
  const all = columns(), isFiltered = ["find", "phase", "tag"].some((key) => query.has(key));
  // Here a trial shows its values, as a job outside a sweep does.
  const row = (job) => html`<tr role="row" data-id="${job.id}"><td role="cell"><div class="labelled"><span class="chooses">${choiceBox(job)}${jobLink({ ...job, sweep: null })}</span>${job.tags.map((tag) => tagButton(tag, job.id))}</div>${job.note && html`<p class="brief muted small" title="${visible(job.note)}">${visible(job.note)}</p>`}</td>
    ${all.map(({ isNumber, label, cell }) => html`<td role="cell" class="inline ${isNumber ? "n" : "nowrap"}" ${label && html`data-label="${label}"`}>${cell(job)}</td>`)}</tr>`;
  // Any other order ranks the jobs across their groups.
  const bodies = sortKey() === "id" ? groupedBodies(page.jobs, { columns: all.length + 1, isFiltered, hasPages: page.total > PAGE, row }) : html`<tbody>${page.jobs.map(row)}</tbody>`;
  $("#count").textContent = many(page.total, "job");
  fill("#tags", [...new Set([...page.tags, ...listed("tag")])].sort().map((tag) => tagButton(tag, "all")));
  fill("#metrics", [...new Set([...Object.keys(page.metrics), ...listed("columns")])].map((name) => html`<label class="pick"><input type="checkbox" id="column-${name}" value="${name}" ${all.some(({ key }) => key === name) && html`checked`} ${name === sortKey() && html`disabled`}> ${name}</label>`));
  $("#columns").hidden = !$("#metrics input");
  fill("#list", html`<div class="scroll"><table role="table" class="stack dense sortable"><thead><tr role="row">${heading(...NAMES)}${all.map((column) => heading(column))}</tr></thead>${bodies}</table></div>
    ${!page.total && html`<p class="empty">${isFiltered ? "No job matches." : "No job yet."}</p>`}${pager("jobs", wholeNumber("offset") ?? 0, PAGE, page.total)}`);
}
const reload = reloader(async () => {
  const asked = request();
  page = await api(asked);
  if (asked === request()) draw();
}, (error) => fill("#list", problem(error)));
function change(view) {
  remember({ offset: null, ...view });
  reload();
}

start("Jobs", request(), (first) => {
  fill("#main", html`<div class="head"><div><h1>Jobs</h1></div></div>
    <div class="filters" role="search"><label class="hidden" for="find">Find</label><input id="find" type="search" placeholder="Name, tag, note, user or GPU" value="${query.get("find")}" autocomplete="off">
      <label class="hidden" for="phase">Phase</label><select id="phase"><option value="">Any phase</option>${PHASES.map((phase) => html`<option ${phase === query.get("phase") && html`selected`}>${phase}</option>`)}</select>
      <button id="columns" aria-expanded="false" aria-controls="metrics">Columns</button><span class="muted" id="count" role="status"></span><span id="choice"></span></div>
    <div class="filters" id="metrics" role="group" aria-label="Columns" hidden></div><div class="filters" id="tags" role="group" aria-label="Filter by tag"></div><div id="list"></div>`);
  page = first;
  draw();
  drawChoice(html`<span class="muted">Choose jobs to compare them</span>`);
  $("#find").oninput = $("#phase").onchange = ({ target }) => change({ [target.id]: target.value || null });
  $("#columns").onclick = () => $("#columns").setAttribute("aria-expanded", !$("#metrics").toggleAttribute("hidden"));
  $("#metrics").onchange = () => { remember({ columns: $$("#metrics :checked").map((box) => box.value).join() }); draw(); };
  $("#main").onclick = ({ target }) => {
    const button = target.closest("button"), { sort, tag, offset, group } = button?.dataset ?? {};
    if (group) { setOpen(group, button.ariaExpanded !== "true"); draw(); }
    if (sort) change({ sort });
    if (tag) change({ tag: toggled(listed("tag"), tag).join() || null });
    if (offset) { change({ offset }); scrollTo(0, 0); }
  };
});
