// Rows of the list of jobs, with the jobs of each pipeline and of each other sweep below one row that unfolds them.
import { query, remember } from "./address.js";
import { capital, number } from "./format.js";
import { addressOf, statusWord } from "./job-names.js";
import { html } from "./render.js";
import { joined } from "./text.js";

/** Most jobs of a group that is unfolded at first. */
const UNFOLDED_MAX = 3;

/**
 * @typedef {object} Layout
 * @property {number} columns Number of the table's columns.
 * @property {boolean} isFiltered Whether the visitor has searched, and so wants to see each job.
 * @property {boolean} hasPages Whether a group may have more jobs on another page.
 * @property {(job: ListedJob) => Shown} row
 */

/**
 * Returns the key of a job's group, or its number if it is in none.
 * @param {ListedJob} job
 */
function groupOf({ id, pipeline, sweep }) {
  if (pipeline) return `pipeline:${pipeline}`;
  return sweep ? `sweep:${sweep}` : id;
}

/**
 * Counts the jobs of each status, as in `2 running, 9 succeeded`.
 * @param {ListedJob[]} jobs
 */
const statusCounts = (jobs) =>
  joined(
    [...Map.groupBy(jobs, (job) => job.status)].map(([status, { length }]) =>
      statusWord({ status }, `${number(length)} ${status}`),
    ),
  );

/**
 * Links to the pages of a group's pipeline and sweeps.
 * @param {ListedJob[]} jobs
 */
function links(jobs) {
  const [{ pipeline }] = jobs;
  const sweeps = [...new Set(jobs.flatMap((job) => job.sweep ?? []))].map(
    (name) =>
      html`<a key=${name} href=${addressOf("sweeps", name)}>${pipeline ? `Sweep ${name}` : "Ranking and curves"}</a>`,
  );
  return html`${pipeline && html`<a href=${addressOf("pipelines", pipeline)}>Stages</a>`}${sweeps}`;
}

/**
 * Folds or unfolds a group. The address keeps that choice.
 * @param {string} key
 * @param {boolean} isOpen
 */
function setOpen(key, isOpen) {
  /** @type {(list: string, has: boolean) => string[]} */
  const keys = (list, has) => [...query.getAll(list).filter((other) => other !== key), ...(has ? [key] : [])];
  remember({ open: keys("open", isOpen), folded: keys("folded", !isOpen) });
}

/**
 * @param {string} key
 * @param {ListedJob[]} jobs
 * @param {Layout} layout
 */
function groupBody(key, jobs, { columns, isFiltered, hasPages, row }) {
  const isOpenAtFirst = isFiltered || jobs.length <= UNFOLDED_MAX;
  const isOpen = query.getAll("open").includes(key) || (isOpenAtFirst && !query.getAll("folded").includes(key));
  const owner = jobs[0].user && `, by ${jobs[0].user}`;
  return html`<tbody key=${key} class="grouped"><tr role="row"><th role="rowheader" scope="rowgroup" colspan=${columns}><div>
    <button class="group" data-group=${key} aria-expanded=${isOpen} onClick=${() => setOpen(key, !isOpen)}>${capital(key.replace(":", " "))}</button>
    <span class="muted counts">${statusCounts(jobs)}${hasPages && " on this page"}${owner}</span>${links(jobs)}</div></th></tr>
    ${isOpen && jobs.map(row)}</tbody>`;
}

/**
 * Returns the bodies of the table: one for each group at the place of its first job, and one for each other job.
 * @param {ListedJob[]} jobs
 * @param {Layout} layout
 */
export const groupedBodies = (jobs, layout) =>
  [...Map.groupBy(jobs, groupOf)].map(([key, own]) =>
    typeof key === "string" ? groupBody(key, own, layout) : html`<tbody key=${key}>${layout.row(own[0])}</tbody>`,
  );
