// The tests of a comparison's best job against the next ones, and the rows on which a pair disagrees.
import { query, refilter, remembered, wholeNumber } from "./address.js";
import { answersRequest, answerTable } from "./answer-table.js";
import { select } from "./controls.js";
import { capital, many, number } from "./format.js";
import { useLive } from "./live.js";
import { html } from "./render.js";
import { differenceLine, noiseVerdict, scoreTable } from "./scores.js";
import { part, remark, section } from "./shell.js";
import { warningLines } from "./text.js";

/** @param {{ contrast: JobContrast }} props */
function Disagreements({ contrast }) {
  // A scorer orders the rows by their difference, and verdicts can be filtered.
  const {
    metric,
    of_verdicts,
    jobs,
    answers_of: [own, against],
  } = contrast;
  /** @type {import("./live.js").Live<AnswerPage>} */
  const live = useLive(answersRequest(own, { against, ...(of_verdicts ? remembered("verdict") : { metric }) }));
  return part(
    live,
    (page) =>
      html`<p class="muted" id="row-count" role="status">${number(page.total)} of ${many(page.common, "common row")}</p>
        ${differenceLine(contrast)}${warningLines(page.warnings.map((text) => `${capital(text)}.`))}
        ${answerTable(
          own,
          page,
          jobs.map((id) => `Job ${id}`),
          !of_verdicts,
        )}`,
  );
}

/**
 * @param {JobContrast[]} contrasts
 * @param {(job: number) => string} nameOf
 */
export function differenceSection(contrasts, nameOf) {
  if (!contrasts.length) return false;
  const [
    {
      jobs: [best],
      first,
      metric,
      of_verdicts,
      column,
    },
  ] = contrasts;
  const chosen = contrasts.find(({ jobs }) => jobs[1] === wholeNumber("against")) ?? contrasts[0];
  /** @type {(id: number, verdict?: Shown) => Shown} */
  const title = (id, verdict) => html`<a href="/jobs/${id}">${nameOf(id)}</a> ${verdict}`;
  const rows = [
    { title: title(best), score: first },
    ...contrasts.map((it) => ({ title: title(it.jobs[1], noiseVerdict(it)), score: it.second })),
  ];
  const others = contrasts.map(({ jobs }) => [jobs[1], nameOf(jobs[1])]);
  const verdicts = [
    ["any", "All"],
    ["right", `${best} is right`],
    ["wrong", `${best} is wrong`],
  ];
  // The key keeps the rows of one pair from standing below the names of another.
  const content = html`${scoreTable(metric, of_verdicts, rows)}<div class="filters more"><h3>Rows on which ${best} disagrees with</h3>
      ${select({ id: "against", label: "Other job", value: chosen.jobs[1] }, others, (against) => refilter({ against }))}
      ${of_verdicts && select({ id: "verdict", label: "Rows to list", value: query.get("verdict") ?? "any" }, verdicts, (verdict) => refilter({ verdict }))}</div>
    <div id="rows"><${Disagreements} key=${chosen.answers_of.join()} contrast=${chosen} /></div>`;
  const note = remark(`${column}; one run of each job, so another seed may change the outcome`);
  return section("differences", `Differences from job ${best}`, content, note);
}
