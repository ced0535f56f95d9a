// A page of a job's saved completions, beside what was expected.
import { offset, parameters, remember } from "./address.js";
import { loss } from "./format.js";
import { html } from "./render.js";
import { pager, stackedTable } from "./tables.js";
import { imagesIn, said, thumbnails, turns, visible } from "./text.js";

const PAGE_ROWS = 20;
/** Longest answer that gets a narrow column. */
const LABEL_CHARS = 30;
/** @type {Record<string, string | undefined>} */
const UNANSWERED = {
  iterations: "the last calls got no results, because of max_tool_calling_iterations",
  length: "the results of the last calls did not fit the limit of tokens",
};

/**
 * @param {number} job
 * @param {import("./address.js").Keys} filter
 */
export const answersRequest = (job, filter) =>
  `/api/jobs/${job}/answers?${parameters({ ...filter, marks: true, offset: offset(), limit: PAGE_ROWS })}`;

/**
 * @param {string} title
 * @param {string | undefined} text
 */
const folded = (title, text) =>
  text && html`<details class="small muted"><summary>${title}</summary>${said(text)}</details>`;

/**
 * Shows a text in the parts that the coordinator made, with the changed ones in the element `tag`.
 * @param {Span[]} spans
 * @param {"ins" | "del"} tag
 */
export function marked(spans, tag) {
  const parts = spans.map(({ text, changed }) => (changed ? html`<${tag}>${visible(text)}<//>` : visible(text)));
  return spans.length ? html`<p class="said">${parts}</p>` : said("");
}

/**
 * Shows the calls and results before a model's last turn.
 * @param {Answer} answer
 */
function earlierTurns({ messages = [] }) {
  const last = messages.findLastIndex((it) => it.role === "assistant");
  return last > 0 && html`<div class="calls">${turns(messages.slice(0, last))}</div>`;
}

/**
 * @param {Answer} answer
 * @param {Span[]} spans
 * @param {boolean} isScored Whether scores take the place of the verdict by exact match.
 */
export function judged(answer, spans, isScored) {
  const { correct, scores, reward, rewards } = answer;
  const verdict =
    !isScored &&
    typeof correct === "boolean" &&
    html`<span class=${correct ? "good" : "bad"} role="img" aria-label=${correct ? "right" : "wrong"}>${correct ? "✓" : "✗"}</span>`;
  const values = [scores, reward === undefined ? {} : { reward }, rewards]
    .flatMap((all) => Object.entries(all ?? {}))
    .map(([name, value]) => `${visible(name)} ${loss(value)}`);
  const cut = UNANSWERED[answer.unanswered ?? ""] ?? (answer.ended === "length" && "cut at the limit of tokens");
  return html`<div class="judged">${verdict}<div>${earlierTurns(answer)}${marked(spans, "ins")}
    ${values.length > 0 && html`<p class="small muted values">${values.join(" · ")}</p>`}${cut && html`<p class="small muted">${cut}</p>`}${folded("Reasoning", answer.reasoning)}</div></div>`;
}

/**
 * Shows the expected text, and each different reference with the names of its scorers.
 * @param {AnswerRow} row
 */
function expected({ marks, references = {} }) {
  const byText = Map.groupBy(Object.keys(references), (name) => [references[name]].flat().join(" | "));
  const others = [...byText].map(
    ([text, names]) => html`<p class="small muted">Reference of ${visible(names.join(", "))}</p>${said(text)}`,
  );
  return html`${marks.expected && marked(marks.expected, "del")}${others}`;
}

/**
 * @param {number} job
 * @param {AnswerRow} row
 */
function asked(job, { question, prompt, images, observation, choices }) {
  const text =
    prompt && prompt !== question
      ? html`<details class="question"><summary title="Show the whole prompt"><span class="said">${visible(question || "Prompt")}</span></summary><pre class="recipe wrap">${visible(prompt)}</pre></details>`
      : said(question);
  return html`${thumbnails(job, imagesIn(images))}${text}${folded("Observation", observation)}${folded("Choices", choices?.join("\n"))}`;
}

/**
 * @param {number} job
 * @param {AnswerPage} page
 * @param {string[]} titles Those of the job's answers, and of the other side's.
 * @param {boolean} isScored
 */
export function answerTable(job, { rows, total }, [own, other], isScored) {
  /** @type {import("./tables.js").Column<AnswerRow>[]} */
  const columns = [
    { title: "Row", label: "Row", classes: "muted", cell: (row) => row.row },
    { title: "Question", cell: (row) => asked(job, row) },
    { title: "Expected", label: "Expected", cell: expected },
    { title: own, label: own, cell: (row) => judged(row, row.marks.answer, isScored) },
  ];
  if (rows.some((row) => row.other)) {
    columns.push({
      title: other,
      label: other,
      cell: (row) => row.other && judged(row.other, row.marks.other, isScored),
    });
  }
  const areLong = rows.some(
    ({ messages = [], answer, expected }) =>
      messages.length > 1 || Math.max(answer.length, expected?.length ?? 0) > LABEL_CHARS,
  );
  const table = rows.length
    ? stackedTable(areLong ? "rows texts" : "rows", columns, rows, (row) => row.row)
    : html`<p class="empty">No such row.</p>`;
  const go = (/** @type {number} */ to) => {
    remember({ offset: to });
    document.getElementById("rows")?.scrollIntoView();
  };
  return html`${table}${pager("rows", { offset: offset(), limit: PAGE_ROWS, total, count: rows.length }, go)}`;
}
