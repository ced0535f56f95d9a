// Error analysis of a job, and the rows on which two jobs disagree. Every figure and verdict is the coordinator's.
"use strict";
const ANSWERS_PAGE = 20, CLASSES_SHOWN = 8;
const share = (part) => `${number(100 * part, 1)} %`;
const noiseVerdict = ({ within_noise }) => html`<b class="verdict ${within_noise && "warn"}">${within_noise ? "Within the noise" : "Beyond the noise"}</b>`;
const differenceLine = (difference) => difference && html`<p class="difference ${difference.within_noise && "warn"}">${prose(difference.text)}.</p>`;

// Scores with their intervals on one scale. `rows` have a `title`, a `score` and perhaps `f1`.
function scoreTable(metric, rows) {
  const hasF1 = rows.some(({ f1 }) => f1 !== undefined);
  const bar = ({ low, value, high }) => html`<svg class="interval" aria-hidden="true"><line class="grid" x2="100%" y1="50%" y2="50%"/><rect x="${100 * low}%" width="${100 * (high - low)}%" y="25%" height="50%" rx="3"/><circle cx="${100 * value}%" cy="50%" r="5"/></svg>`;
  return html`<table role="table" class="scores stack"><thead><tr role="row"><th role="columnheader">Weights</th><th role="columnheader" class="n">${metricTitle(metric)}</th><th role="columnheader" class="n">Right</th>${hasF1 && html`<th role="columnheader" class="n">Macro F1</th>`}<th role="columnheader" colspan="2">95 % interval</th></tr></thead>
    <tbody>${rows.map(({ title, score, f1 }) => html`<tr role="row"><th role="rowheader" scope="row">${title}</th><td role="cell" class="n inline" data-label="${metricTitle(metric)}"><b>${share(score.value)}</b></td><td role="cell" class="n inline">${number(score.right)} of ${number(score.rows)}</td>
      ${hasF1 && html`<td role="cell" class="n inline" data-label="Macro F1">${loss(f1)}</td>`}<td role="cell" class="nowrap inline" data-label="95 % interval">${number(100 * score.low, 1)} to ${share(score.high)}</td><td role="cell" class="wide">${bar(score)}</td></tr>`)}</tbody></table>`;
}

const folded = (title, text) => text && html`<details class="small muted"><summary>${title}</summary>${said(text)}</details>`;
const withCalls = (text, calls) => [text, calls?.length && JSON.stringify(calls)].filter(Boolean).join("\n");
function answerCell(row, title) {
  const [colour, sign, word] = { true: ["good", "✓", "right"], false: ["bad", "✗", "wrong"] }[row.correct] ?? [];
  return html`<td role="cell" data-label="${title}"><div class="judged">${sign && html`<span class="${colour}" role="img" aria-label="${word}">${sign}</span>`}<div>${said(withCalls(row.answer, row.tool_calls))}${row.ended === "length" && html`<p class="small muted">cut at the limit of tokens</p>`}${folded("Reasoning", row.reasoning)}</div></div></td>`;
}
// A page of `/api/jobs/ID/answers`. `titles` name the job's answers, and those of the other side.
function answerTable({ rows, total }, titles) {
  const expected = (row) => withCalls(row.expected, row.expected_tool_calls);
  const question = (row) => row.prompt && row.prompt !== row.question ? html`<details class="question"><summary title="Show the whole prompt"><span class="said">${visible(row.question || "Prompt")}</span></summary><pre class="recipe wrap">${visible(row.prompt)}</pre></details>` : said(row.question);
  return html`${rows.length ? html`<table role="table" class="rows stack"><thead><tr role="row">${["Row", "Question", "Expected", ...titles].map((title) => html`<th role="columnheader">${title}</th>`)}</tr></thead>
    <tbody>${rows.map((row) => html`<tr role="row"><td role="cell" class="muted" data-label="Row">${row.row}</td><td role="cell">${question(row)}${folded("Choices", row.choices?.join("\n"))}</td><td role="cell" data-label="Expected">${expected(row) && said(expected(row))}</td>${answerCell(row, titles[0])}${row.other && answerCell(row.other, titles[1])}</tr>`)}</tbody></table>` : html`<p class="empty">No such row.</p>`}
    ${pager("rows", wholeNumber("offset") ?? 0, ANSWERS_PAGE, total, rows.length)}`;
}
const answersOf = (job, filter) => api(`/api/jobs/${job}/answers?${parameters({ ...filter, offset: wholeNumber("offset"), limit: ANSWERS_PAGE })}`);
const options = (all, chosen) => all.map(([value, text]) => html`<option value="${value}" ${String(value) === String(chosen) && html`selected`}>${text}</option>`);

function labelTables({ classes, confusions, no_label, no_label_answers }, base) {
  const isWhole = query.has("classes"), first = (all) => isWhole ? all : all.slice(0, CLASSES_SHOWN), label = (text) => visible(text) || html`<i>empty</i>`;
  const baseF1 = new Map(base?.classes.map((it) => [it.label, it.f1])), part = (value) => html`<td class="n">${value === undefined ? "–" : number(value, 2)}</td>`;
  return html`<div class="side even"><section id="classes"><div class="title"><h3>Classes</h3><span class="muted small">worst first</span></div>
      ${scrollTable("Scores by class", html`<th>Class</th><th class="n">F1</th>${base && html`<th class="n">Base F1</th>`}<th class="n">Precision</th><th class="n">Recall</th><th class="n">Rows</th>`,
        first(classes).map((it) => html`<tr><td><button class="link" data-expected="${it.label}">${label(it.label)}</button></td><td class="n">${meter(it.f1)} ${number(it.f1, 2)}</td>${base && part(baseF1.get(it.label))}${part(it.precision)}${part(it.recall)}<td class="n">${number(it.support)}</td></tr>`))}
      ${Math.max(classes.length, confusions.length) > CLASSES_SHOWN && html`<p class="more"><button id="all-classes" aria-expanded="${isWhole}">${isWhole ? "Show fewer" : `Show ${classes.length} classes and ${many(confusions.length, "confusion")}`}</button></p>`}</section>
    <section id="confusions"><div class="title"><h3>Confusions</h3><span class="muted small">commonest first</span></div>
      ${confusions.length ? scrollTable("Confusions", html`<th>Expected → answered</th><th class="n">Rows</th>`, first(confusions).map((it) => html`<tr><td><button class="link" data-expected="${it.expected}" data-answered="${it.answer}">${label(it.expected)} → ${label(it.answer)}</button></td><td class="n">${number(it.count)}</td></tr>`)) : html`<p class="empty">No class was taken for another.</p>`}
      ${no_label > 0 && html`<p class="more muted">${many(no_label, "answer names", "answers name")} no class: ${no_label_answers.slice(0, 3).map((it) => html`<button class="link" data-answered="${it.answer}">${label(it.answer.slice(0, 40))}</button> (${number(it.count)}) `)}</p>`}</section></div>`;
}

// Fills `section` with the analysis of a job, if it keeps answers.
async function drawAnalysis(section, job) {
  const { analysis, base, difference } = await api(`/api/jobs/${job}/analysis`);
  if (!analysis) return;
  const sides = (metric) => [["Result", analysis], ["Base", base]].filter(([, it]) => it?.scores[metric]).map(([title, it]) => ({ title, score: it.scores[metric], f1: metric === analysis.metric ? it.labels?.macro_f1 : undefined }));
  const verdict = () => query.get("verdict") ?? (analysis.metric ? "wrong" : "any"), against = () => base && query.has("against") ? "base" : null;
  fill(section, html`<div class="title"><h2>${analysis.metric ? "Error analysis" : "Answers"}</h2><span class="muted small">${many(analysis.rows, "row")}</span></div>
    ${Object.keys(analysis.scores).map((metric) => scoreTable(metric, sides(metric)))}${differenceLine(difference)}<div id="labels"></div><div id="rows"></div>`);
  const drawLabels = () => fill("#labels", analysis.labels && labelTables(analysis.labels, base?.labels));
  const reload = reloader(async () => {
    const page = await answersOf(job, { verdict: verdict(), against: against(), ...remembered("expected", "answered") });
    fill("#rows", html`<div class="filters"><select id="verdict" aria-label="Answers to list">${options([["wrong", "Wrong answers"], ["right", "Right answers"], ["any", "All answers"]], verdict())}</select>
      ${base && html`<label class="pick"><input type="checkbox" id="against" ${against() && html`checked`}> Only where the base differs</label>`}
      ${["expected", "answered"].filter((key) => query.has(key)).map((key) => html`<button class="tag" data-clear="${key}" title="Remove this filter">${key}: ${visible(query.get(key))} ×</button>`)}<span class="muted" id="row-count" role="status">${many(page.total, "row")}</span></div>
      ${answerTable(page, against() ? ["Result", "Base"] : ["Answer"])}`);
  }, (error) => fill("#rows", problem(error)));
  const change = (view) => { remember({ offset: null, ...view }); reload(); };
  section.onchange = () => change({ verdict: $("#verdict").value, against: $("#against")?.checked ? "base" : null });
  section.onclick = ({ target }) => {
    const { expected, answered, clear, offset } = target.closest("button")?.dataset ?? {};
    if (target.id === "all-classes") { remember({ classes: query.has("classes") ? null : "all" }); drawLabels(); }
    if ((expected ?? answered ?? clear ?? offset) === undefined) return;
    change(offset ? { offset } : clear ? { [clear]: null } : { expected, answered, verdict: null, against: null });
    if (offset) $("#rows").scrollIntoView(); else $("#verdict")?.focus();
  };
  drawLabels();
  reload();
}

// Fills `section` with the `differences` of a comparison, and the rows on which the chosen pair disagrees.
function drawDifferences(section, differences, nameOf) {
  if (!differences.length) return fill(section, "");
  const pair = () => differences.find(({ jobs }) => jobs[1] === wholeNumber("against")) ?? differences[0], [{ jobs: [best], first, metric, column }] = differences;
  const title = (id, verdict) => html`<a href="/jobs/${id}">${nameOf(id)}</a> ${verdict}`;
  fill(section, html`<div class="title"><h2>Differences from job ${best}</h2><span class="muted small">${column}</span></div>
    ${scoreTable(metric, [{ title: title(best), score: first }, ...differences.map((it) => ({ title: title(it.jobs[1], noiseVerdict(it)), score: it.second }))])}
    <div class="filters more"><h3>Rows on which ${best} disagrees with</h3><select id="against" aria-label="Other job">${options(differences.map(({ jobs }) => [jobs[1], nameOf(jobs[1])]), pair().jobs[1])}</select>
      <select id="verdict" aria-label="Rows to list">${options([["any", "All"], ["right", `${best} is right`], ["wrong", `${best} is wrong`]], query.get("verdict"))}</select><span class="muted" id="row-count" role="status"></span></div><div id="rows"></div>`);
  const reload = reloader(async () => {
    const difference = pair(), [own, against] = difference.answers_of, page = await answersOf(own, { against, ...remembered("verdict") });
    $("#row-count").textContent = `${number(page.total)} of ${many(page.common, "common row")}`;
    fill("#rows", html`${differenceLine(difference)}${answerTable(page, difference.jobs.map((id) => `Job ${id}`))}`);
  }, (error) => fill("#rows", problem(error)));
  section.onchange = ({ target }) => { remember({ offset: null, [target.id]: target.value }); reload(); };
  section.onclick = ({ target: { dataset: { offset } } }) => { if (offset) { remember({ offset }); reload(); $("#rows").scrollIntoView(); } };
  reload();
}
