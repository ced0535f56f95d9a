// The results that the visitor may read: what each was made from, its size and its score, and how they answer.
import { offset, parameters, query, remember, toggled, wholeNumber } from "./address.js";
import { answerList } from "./answers.js";
import { filterSelect, tagButtons, tagFilter } from "./controls.js";
import { loss, many, number, size, sum, withoutEval } from "./format.js";
import { jobLink, otherJob, resultWarnings } from "./job-names.js";
import { may, useLive, visitor } from "./live.js";
import { html, useRef, useState } from "./render.js";
import { mount, page, section } from "./shell.js";
import { cells, headings, pager } from "./tables.js";
import { joined } from "./text.js";
import { ago } from "./times.js";

const PAGE_ROWS = 200;
const PICKED_MAX = 4;
/** Kinds of results that answer questions. The list begins with these. */
const WEIGHTS = ["adapter", "model"];
const KINDS = [
  ["", "Adapters and models"],
  ["adapter", "Adapters"],
  ["model", "Models"],
  ["report", "Reports"],
  ["rows", "Generated rows"],
  ["any", "Every kind"],
];
const AGES = [
  ["", "Any age"],
  ["1", "Last day"],
  ["7", "Last 7 days"],
  ["30", "Last 30 days"],
  ["365", "Last year"],
];

/** @param {string} path */
const fileOf = (path) => path.split("/").pop();

/** @param {ResultLine} job */
const hasWeights = (job) => WEIGHTS.includes(job.result_kind);

/** @param {ResultLine} job */
const baseOf = (job) => job.lineage.base.join(" ");

function request() {
  const kind = query.get("kind") ?? WEIGHTS.join();
  const filters = { kind: kind === "any" ? null : kind, days: wholeNumber("days"), tag: query.get("tag") };
  return `/api/results?${parameters({ shared: true, limit: PAGE_ROWS, offset: offset(), ...filters })}`;
}

/**
 * Returns the score by which a result was chosen, or else its held-out reward or loss.
 * @param {ResultLine} job
 */
function heldOut({ chosen_by, rewards, eval_loss }) {
  if (chosen_by) return `${withoutEval(chosen_by.metric)} ${loss(chosen_by.value)}`;
  if (rewards) return rewards.eval_reward !== null && `reward ${loss(rewards.eval_reward)}`;
  return eval_loss !== null && `loss ${loss(eval_loss)}`;
}

/**
 * @param {ResultList} list
 * @param {ResultLine} job
 */
function origin({ names, readable_parents }, { id, lineage: { data, parents } }) {
  const files = (names[id]?.data ?? []).map(fileOf).join(", ") || (data.length > 0 && `data ${data[0].slice(0, 12)}`);
  const links = parents.map((job) => otherJob(job, readable_parents.includes(job)));
  return joined([...links, html`<span class="muted" title=${data.join(" ")}>${files}</span>`], " ");
}

/**
 * Shows the results below the names of their bases.
 * @param {ResultList} list
 * @param {(job: ResultLine) => Shown} box
 */
function table(list, box) {
  const { jobs, names, result_warnings } = list;
  // Without its sweep, the link of a trial shows its values.
  const name = (/** @type {ResultLine} */ job) =>
    html`<span class="picked">${box(job)}${jobLink({ ...job, sweep: null })}</span>
      ${job.tags.length > 0 && html`<div class="actions">${tagButtons(job.tags, job.id)}</div>`}${resultWarnings(result_warnings[job.id])}`;
  /** @type {import("./tables.js").Column<ResultLine>[]} */
  const all = [
    { title: "Result", cell: name },
    { title: "User", classes: "inline", cell: (job) => job.user },
    { title: "Kind", classes: "inline", cell: (job) => job.result_kind },
    { title: "Validation", classes: "n inline", cell: heldOut },
    { title: "Steps", classes: "n inline", label: "steps", cell: (job) => job.steps && number(job.steps) },
    { title: "Size", classes: "n inline", cell: (job) => size(sum(job.artifact.files.map((file) => file.bytes))) },
    { title: "Made from", classes: "inline", cell: (job) => origin(list, job) },
    { title: "Ended", classes: "inline muted", cell: (job) => ago(job.ended_ms) },
  ];
  const hasOthers = jobs.some((job) => job.user !== (visitor.value?.name || jobs[0].user));
  const columns = all.filter(({ title }) => hasOthers || title !== "User");
  const bodies = [...Map.groupBy(jobs, baseOf)].map(([base, own]) => {
    const model = own.map((job) => names[job.id]?.model).find(Boolean);
    return html`<tbody key=${base}><tr role="row"><th role="rowheader" scope="rowgroup" colspan=${columns.length} title=${base}><b>${model ? fileOf(model) : base.slice(0, 12)}</b></th></tr>
      ${own.map((job) => html`<tr role="row" key=${job.id} data-id=${job.id}>${cells(columns, job)}</tr>`)}</tbody>`;
  });
  return html`<table role="table" class="stack"><thead>${headings(columns)}</thead>${bodies}</table>`;
}

/**
 * Returns the models that answer. With `withBases`, the base of adapters stands before the first of them.
 * @param {ResultLine[]} jobs
 * @param {boolean} withBases
 */
const answerersOf = (jobs, withBases) =>
  jobs.flatMap((job) => {
    const own = { title: `${job.id} ${job.name}`, model: `job:${job.id}` };
    const first = jobs.find((it) => it.result_kind === "adapter" && baseOf(it) === baseOf(job));
    return withBases && first === job ? [{ title: `Base of ${job.id}`, model: `base:${job.id}` }, own] : [own];
  });

/** @param {{ picked: ResultLine[], canPick: boolean }} props */
function Questions({ picked, canPick }) {
  const [asked, setAsked] = useState(/** @type {Parameters<typeof answerList>[0]} */ ([]));
  const [prompt, bases] = [0, 1].map(() => useRef(/** @type {HTMLInputElement | null} */ (null)));
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    if (!prompt.current) return;
    setAsked([
      ...asked,
      { question: prompt.current.value.trim(), answerers: answerersOf(picked, Boolean(bases.current?.checked)) },
    ]);
    prompt.current.value = "";
  };
  const hint = picked.length ? `Ask ${many(picked.length, "result")}` : `Choose up to ${PICKED_MAX} results above`;
  const form = html`<form class="ask" onSubmit=${submit}><input ref=${prompt} id="prompt" aria-label="Question" autocomplete="off" required placeholder=${hint} />
    <label class="pick"><input ref=${bases} type="checkbox" id="bases" defaultChecked /> Base too</label><button id="ask" disabled=${!picked.length}>Ask</button></form>`;
  return (
    (canPick || asked.length > 0) &&
    section("asking", "Answers side by side", [form, html`<div id="answers">${answerList(asked)}</div>`])
  );
}

/** @param {{ list: ResultList }} props */
function Results({ list }) {
  const { jobs, total } = list;
  const [ids, setIds] = useState(() =>
    jobs
      .filter(hasWeights)
      .slice(0, 2)
      .map((job) => job.id),
  );
  // A result that a filter hides does not answer.
  const picked = ids.flatMap((id) => jobs.find((job) => job.id === id) ?? []);
  // One too many takes the place of the first.
  const pick = (/** @type {ResultLine} */ job) =>
    setIds(
      toggled(picked, job)
        .slice(-PICKED_MAX)
        .map((it) => it.id),
    );
  const box = (/** @type {ResultLine} */ job) =>
    may() &&
    hasWeights(job) &&
    html`<label class="pick"><input type="checkbox" aria-label="Compare answers of ${job.name}" checked=${picked.includes(job)} onChange=${() => pick(job)} /></label>`;
  const empty = ["kind", "days", "tag"].some((key) => query.has(key))
    ? html`<p class="empty">No result matches.</p>`
    : html`<div class="empty"><strong>No adapter or model yet</strong>A job that succeeds leaves its adapter here.</div>`;
  return html`<div class="head"><div><h1 id="count">${many(total, "result")}</h1>
      <p class="muted"><code>fleetune adapters pull JOB --out DIR</code> downloads all files of one and verifies them.</p></div></div>
    <div class="filters" role="search">${filterSelect("kind", "Kind", KINDS)}${filterSelect("days", "Age", AGES)}</div>${tagFilter(list.tags)}
    <section id="list">${total ? table(list, box) : empty}${pager("results", { offset: offset(), limit: PAGE_ROWS, total }, (to) => remember({ offset: to }))}</section>
    ${may() && html`<${Questions} picked=${picked} canPick=${jobs.some(hasWeights)} />`}`;
}

mount("Adapters", () => page(useLive(request()), (list) => html`<${Results} list=${list} />`));
