// The files of a job's result and checkpoint, and how long they stay.
import { dateAndTime, number, size } from "./format.js";
import { html } from "./render.js";
import { remark, section } from "./shell.js";
import { prose } from "./text.js";

const CARD = "README.md";

/**
 * @param {number} job
 * @param {string} name
 * @param {string} [weights] Those of the checkpoint; without it, the result.
 */
export const fileAddress = (job, name, weights) =>
  `/api/jobs/${job}/files/${name.split("/").map(encodeURIComponent).join("/")}${weights ? `?weights=${weights}` : ""}`;

/**
 * @param {number} job
 * @param {string} title
 * @param {Artifact | null | undefined} artifact
 * @param {string} [weights]
 */
function fileSection(job, title, artifact, weights) {
  if (!artifact) return false;
  /** @type {(name: string, note: Shown) => Shown} */
  const row = (name, note) =>
    html`<tr key=${name}><td><a href=${fileAddress(job, name, weights)} download="">${name}</a></td><td class="n">${note}</td></tr>`;
  const getsCard = artifact.kind !== "report" && !artifact.files.some((file) => file.name === CARD);
  const table = html`<table><thead class="hidden"><tr><th>File</th><th>Size</th></tr></thead><tbody>
    ${artifact.files.map((file) => row(file.name, size(file.bytes)))}${getsCard && row(CARD, html`<span class="muted">model card</span>`)}</tbody></table>`;
  const hasHashes = artifact.files.some((file) => file.name === "trained_prompts.hashes");
  const archive =
    ["adapter", "model"].includes(artifact.kind) &&
    html`<p class="more"><a class="button" id="archive-${weights ?? "result"}" href="/api/models/jobs/${job}/archive/${weights ?? "main"}" download="">Download the ${artifact.kind}</a></p>
      ${hasHashes && html`<p class="muted small">The archive has hashes of the training prompts. <code>fleetune adapters publish</code> leaves them out.</p>`}`;
  return section(
    `files-${weights ?? "result"}`,
    title,
    [table, archive],
    weights && remark(`step ${number(artifact.step)}`),
  );
}

/** @param {JobReply} reply */
function saveSection({ saves }) {
  const rows = saves.map(
    ({ path, step }) => html`<tr key=${path}><td><code>${path}</code></td><td class="n">step ${number(step)}</td></tr>`,
  );
  const table = html`<table><thead class="hidden"><tr><th>Path</th><th>Step</th></tr></thead><tbody>${rows}</tbody></table>`;
  return rows.length > 0 && section("saves", "Named checkpoints", table);
}

/** @param {WholeJob} job */
function retentionText({ retention, files_removed_ms: removed }) {
  if (removed) return `Its files were removed on ${dateAndTime(removed)}.`;
  if (!retention) return null;
  const { expires_ms, kept_by, keep_tags: tags } = retention;
  if (kept_by) return `Its files are kept by ${kept_by}.`;
  const keeping = tags.length ? ` The tag ${tags.map((tag) => `\`${tag}\``).join(" or ")} keeps them.` : "";
  return `Its files expire on ${dateAndTime(expires_ms)}.${keeping}`;
}

/** @param {JobReply} reply */
export function downloads(reply) {
  const { job, weights } = reply;
  const retention = retentionText(job);
  return html`<div id="downloads">${fileSection(job.id, "Result", job.artifact)}${!job.artifact && fileSection(job.id, "Checkpoint", weights.latest, "latest")}
    ${fileSection(job.id, "Best weights", weights.best, "best")}${saveSection(reply)}</div>
    ${retention && html`<section><p id="retention" class="muted small">${prose(retention)}</p></section>`}`;
}
