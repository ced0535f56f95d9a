// One pipeline: its stages, and the way to its result.
import { pathName } from "./address.js";
import { addressOf, otherJob, statusWord } from "./job-names.js";
import { useLive } from "./live.js";
import { lostTrials, stageList, stopButton } from "./pipeline-table.js";
import { html } from "./render.js";
import { mount, page, section, useTitle } from "./shell.js";
import { ago, ending } from "./times.js";

/** @type {Record<string, string | undefined>} */
const PROMOTIONS = {
  promoted: "has moved to this version",
  unchanged: "stood for this version already",
  rejected: "has not moved, because the version has failed a test",
  alias_moved: "has not moved, because it no longer stood for the tested version",
};

/**
 * Links to the registered version, and to the jobs of the stages that no other stage needs.
 * @param {Pipeline} pipeline
 */
function results({ stages, registered, promotions = [] }) {
  const model = registered?.match(/^model:(.+)@/)?.[1];
  const last = stages.filter(
    ({ name, phase }) => phase === "succeeded" && !stages.some((it) => it.needs.includes(name)),
  );
  const lines = [
    ...(model ? [html`Registered as <a href=${addressOf("models", model)}>${registered}</a>.`] : []),
    ...promotions.map(({ alias, outcome }) => html`The alias <code>${alias}</code> ${PROMOTIONS[outcome] ?? outcome}.`),
    ...last.flatMap(({ name, job, can_read }) =>
      job === null ? [] : [html`The stage ${name} has ended with ${otherJob(job, can_read)}.`],
    ),
  ];
  return (
    lines.length > 0 &&
    section(
      "result",
      "Result",
      lines.map((line) => html`<p>${line}</p>`),
    )
  );
}

/** @param {{ pipeline: Pipeline }} reply */
const view = ({ pipeline }) =>
  html`<div class="head"><div><h1>${pipeline.name}</h1>
      <p class="muted">Pipeline, ${statusWord(pipeline)}. Submitted${pipeline.user && ` by ${pipeline.user}`} ${ago(pipeline.submitted_ms)}.</p>
      <p>${pipeline.ended_ms ? "Ended" : "Expected end:"} ${ending(pipeline)}</p>${lostTrials(pipeline)}</div>${stopButton(pipeline)}</div>
    ${results(pipeline)}${section("stages", "Stages", stageList(pipeline))}`;

mount("Pipelines", () => {
  /** @type {import("./live.js").Live<{ pipeline: Pipeline }>} */
  const live = useLive(`/api/pipelines/${pathName}`);
  useTitle(live.data?.pipeline.name ?? "Pipeline");
  return page(live, view);
});
