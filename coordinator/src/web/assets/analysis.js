// Error analysis of a job that has ended.
import { parameters, query, refilter, remembered } from "./address.js";
import { answersRequest, answerTable } from "./answer-table.js";
import { select } from "./controls.js";
import { many } from "./format.js";
import { labelSetTable, labelTables } from "./labels.js";
import { useLive } from "./live.js";
import { html } from "./render.js";
import { differenceLine, scoreTable } from "./scores.js";
import { part, remark, section } from "./shell.js";
import { visible } from "./text.js";

/** @typedef {AnalysisReply & { analysis: Analysis }} Analysed */

/**
 * @param {number} job
 * @param {string} [metric]
 */
const analysisRequest = (job, metric) => `/api/jobs/${job}/analysis?${parameters({ metric })}`;

/**
 * @param {Analysis | null} base
 * @param {AnalysedMetric} metric
 */
const ofBase = (base, metric) => base?.metrics.find(({ name }) => name === metric.name);

/**
 * Returns the rows of a score's table: the result, the base and the trivial answers.
 * @param {Analysed} reply
 * @param {AnalysedMetric} metric
 */
function sides({ analysis, base }, metric) {
  /** @type {(title: string, of: Analysis | null) => Shown} */
  const titled = (title, of) => html`${title}${of?.mark && html`<div class="warn small">${visible(of.mark)}</div>`}`;
  const before = ofBase(base, metric);
  return [
    { title: titled("Result", analysis), score: metric },
    ...(before ? [{ title: titled("Base", base), score: before }] : []),
    ...metric.baselines.map((score) => ({ title: `Always the ${score.name.replace("_", " ")}`, score })),
  ];
}

/**
 * Lists the completions by `score`. Without any score, the rows have no verdicts either.
 * @param {{ job: number, reply: Analysed, metrics: AnalysedMetric[], score?: AnalysedMetric }} props
 */
function Rows({ job, reply: { analysis, base, lower_is_better }, metrics, score }) {
  const verdict = score ? (query.get("verdict") ?? "wrong") : "any";
  const against = base && query.has("against") ? "base" : null;
  // The verdicts of the main metric need no score. Any other one lists its worst or best rows, or its largest differences.
  const isRanked =
    score &&
    ![analysis.metric, "macro_f1"].includes(score.name) &&
    (against ? Boolean(ofBase(base, score)) : verdict !== "any");
  const listing = isRanked ? { metric: score.name, order: verdict === "right" ? "best" : "worst" } : { verdict };
  /** @type {import("./live.js").Live<AnswerPage>} */
  const live = useLive(answersRequest(job, { ...listing, against, ...remembered("expected", "answered") }), {
    isFixed: true,
  });
  const isScored = score?.of_verdicts === false;
  const scores = metrics.map(({ name }) => [name, visible(name)]);
  const verdicts = [
    ["wrong", isScored ? "Worst answers" : "Wrong answers"],
    ["right", isScored ? "Best answers" : "Right answers"],
    ["any", "All answers"],
  ];
  const clearing = ["expected", "answered"]
    .filter((key) => query.has(key))
    .map((key) => {
      const clear = () => {
        refilter({ [key]: null });
        document.getElementById("verdict")?.focus();
      };
      return html`<button key=${key} class="tag" title="Remove this filter" onClick=${clear}>${key}: ${visible(query.get(key) ?? "")} ×</button>`;
    });
  const verdictChoice = score
    ? select(
        { id: "verdict", label: "Answers to list", value: verdict, disabled: Boolean(against && isRanked) },
        verdicts,
        (it) => refilter({ verdict: it }),
      )
    : html`<span class="muted" id="unjudged">No score judges these answers as right or wrong.</span>`;
  return part(
    live,
    (page) =>
      html`<div class="filters">${metrics.length > 1 && select({ id: "score", label: "Score", value: score?.name }, scores, (metric) => refilter({ metric }))}${verdictChoice}
        ${base && html`<label class="pick"><input type="checkbox" id="against" checked=${Boolean(against)} onChange=${() => refilter({ against: against ? null : "base" })} /> Only where the base differs</label>`}
        ${clearing}<span class="muted" id="row-count" role="status">${many(page.total, "row")}</span>
        ${isScored && html`<span class="muted small" id="direction">taking ${lower_is_better.includes(score.name) ? "lower" : "higher"} as better</span>`}</div>
      ${answerTable(job, page, [against ? "Result" : "Answer", "Base"], isScored)}`,
  );
}

/** @param {{ job: number, reply: Analysed, main?: string }} props */
function AnalysisSection({ job, reply, main }) {
  const { analysis, base } = reply;
  const metrics = analysis.metrics.toSorted((a, b) => Number(b.name === main) - Number(a.name === main));
  const score = metrics.find(({ name }) => name === query.get("metric")) ?? metrics.at(0);
  const isFirst = score === analysis.metrics[0];
  /** @type {import("./live.js").Live<AnalysisReply>} */
  const byScore = useLive(isFirst ? null : analysisRequest(job, score?.name), { isFixed: true });
  /** @type {import("./labels.js").ListRows} */
  const listRows = ({ expected, answered }) => {
    refilter({ expected, answered, metric: analysis.metric, verdict: null, against: null });
    document.getElementById("verdict")?.focus();
  };
  const labels = metrics.some((it) => it.label_sets)
    ? html`<p class="muted small">The score macro_f1 takes each whole set of labels for one class.</p>`
    : analysis.labels && labelTables(analysis.labels, base?.labels, listRows);
  const tools = Object.entries({ Result: analysis, Base: base }).map(
    ([title, it]) => it?.tools && html`<p class="muted tool-use">${title} with tools: ${it.tools}.</p>`,
  );
  const content = html`${metrics.map((it) => scoreTable(it.name, it.of_verdicts, sides(reply, it)))}${tools}
    <div id="contrasts">${part(isFirst ? { data: reply } : byScore, ({ contrasts }) => contrasts.map(differenceLine))}</div>
    ${metrics.map(labelSetTable)}<div id="labels">${analysis.labels && labels}</div>
    <div id="rows"><${Rows} job=${job} reply=${reply} metrics=${metrics} score=${score} /></div>`;
  return section("outcome", score ? "Error analysis" : "Answers", content, remark(many(analysis.rows, "row")));
}

/**
 * Shows nothing if the job keeps no answers.
 * @param {{ job: WholeJob }} props
 */
export function ErrorAnalysis({ job }) {
  /** @type {import("./live.js").Live<AnalysisReply>} */
  const live = useLive(analysisRequest(job.id), { isFixed: true });
  return part(
    live,
    (reply) => reply.analysis && html`<${AnalysisSection} job=${job.id} reply=${reply} main=${job.main_score} />`,
  );
}
