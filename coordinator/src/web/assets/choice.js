// Choice of jobs for a comparison: a checkbox for each training job that the visitor may read, and a link.
import { toggled } from "./address.js";
import { many } from "./format.js";
import { kindOf } from "./job-names.js";
import { html, Store } from "./render.js";

const chosen = new Store(/** @type {number[]} */ ([]));

/** @param {JobFacts | undefined} job */
export const choiceBox = (job) =>
  job &&
  kindOf(job).trains &&
  !job.private &&
  html`<input type="checkbox" class="choose" value=${job.id} aria-label="Compare job ${job.id}" checked=${chosen.value.includes(job.id)}
    onChange=${() => chosen.set(toggled(chosen.value, job.id))} />`;

/**
 * Returns the link, or `otherwise` while no job is chosen.
 * @param {Shown} otherwise
 */
export function useChoice(otherwise) {
  const ids = chosen.use().toSorted((a, b) => a - b);
  const link = html`<a class="button primary" id="compare" href="/compare?jobs=${ids.join(",")}">Compare ${many(ids.length, "job")}</a>`;
  return html`<span id="choice">${ids.length ? link : otherwise}</span>`;
}
