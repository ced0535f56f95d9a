// @ts-check
// Rows of the list of jobs, with the jobs of each pipeline and of each other sweep below one row that unfolds them.

/**
 * @typedef {object} Job
 * @property {number} id
 * @property {string} user
 * @property {string} status
 * @property {string | null} sweep
 * @property {string | null} [pipeline]
 */

/**
 * @typedef {object} Group
 * @property {"pipeline" | "sweep"} kind
 * @property {string} name
 * @property {Job[]} jobs
 */

/** Most jobs of a group that is unfolded at first. */
const UNFOLDED_MAX = 3;
/** @type {Record<string, string | undefined>} */
const STATUS_COLOURS = { running: "good", failed: "bad", aborted: "bad" };

/** @param {Pick<Group, "kind" | "name">} group */
const keyOf = ({ kind, name }) => `${kind}:${name}`;

/**
 * Returns the groups and the jobs that are in none. A group has the place of its first job.
 * @param {Job[]} jobs
 * @returns {(Group | Job)[]}
 */
function grouped(jobs) {
  /** @type {Map<string | number, Group | Job>} */
  const entries = new Map();
  for (const job of jobs) {
    const name = job.pipeline ?? job.sweep;
    if (name === null) {
      entries.set(job.id, job);
      continue;
    }
    /** @type {Group} */
    const group = { kind: job.pipeline ? "pipeline" : "sweep", name, jobs: [job] };
    const known = entries.get(keyOf(group));
    if (known && "jobs" in known) known.jobs.push(job);
    else entries.set(keyOf(group), group);
  }
  return [...entries.values()];
}

/**
 * Counts the jobs of each status, as in `2 running, 9 succeeded`.
 * @param {Job[]} jobs
 */
function statusCounts(jobs) {
  const byStatus = [...Map.groupBy(jobs, (job) => job.status)];
  return byStatus.map(
    ([status, { length }], index) =>
      html`${index > 0 && ", "}<span class="${STATUS_COLOURS[status]}">${number(length)} ${status}</span>`,
  );
}

/**
 * Links to the page of each sweep in a group.
 * @param {Group} group
 */
function sweepLinks({ kind, jobs }) {
  const names = new Set(jobs.flatMap((job) => job.sweep ?? []));
  return [...names].map((name) => {
    const text = kind === "sweep" ? "Ranking and curves" : `Sweep ${name}`;
    return html`<a href="/sweeps/${encodeURIComponent(name)}">${text}</a>`;
  });
}

/**
 * @typedef {object} Layout
 * @property {number} columns Number of the table's columns.
 * @property {boolean} isFiltered Whether the visitor has searched, and so wants to see each job.
 * @property {boolean} hasPages Whether a group may have more jobs on another page.
 * @property {(job: Job) => Html} row
 */

/**
 * @param {Group} group
 * @param {Layout} layout
 */
function groupBody(group, { columns, isFiltered, hasPages, row }) {
  const key = keyOf(group);
  const { kind, name, jobs } = group;
  const isOpenAtFirst = isFiltered || jobs.length <= UNFOLDED_MAX;
  const isOpen = query.getAll("open").includes(key) || (isOpenAtFirst && !query.getAll("folded").includes(key));
  const owner = jobs[0].user && `, by ${jobs[0].user}`;
  return html`<tbody class="grouped"><tr role="row"><th role="rowheader" scope="rowgroup" colspan="${columns}"><div>
    <button class="group" id="${encodeURIComponent(key)}" data-group="${key}" aria-expanded="${String(isOpen)}">${capital(kind)} ${name}</button>
    <span class="muted counts">${statusCounts(jobs)}${hasPages && " on this page"}${owner}</span>${sweepLinks(group)}</div></th></tr>
    ${isOpen && jobs.map(row)}</tbody>`;
}

/**
 * Returns the bodies of the table: one for each group, and one for each other job.
 * @param {Job[]} jobs
 * @param {Layout} layout
 */
export function groupedBodies(jobs, layout) {
  return grouped(jobs).map((entry) =>
    "jobs" in entry ? groupBody(entry, layout) : html`<tbody>${layout.row(entry)}</tbody>`,
  );
}

/**
 * Folds or unfolds the group of a button. The address keeps that choice.
 * @param {string} key
 * @param {boolean} isOpen
 */
export function setOpen(key, isOpen) {
  /** @type {(list: string, has: boolean) => string[]} */
  const keys = (list, has) => [...query.getAll(list).filter((other) => other !== key), ...(has ? [key] : [])];
  remember({ open: keys("open", isOpen), folded: keys("folded", !isOpen) });
}
