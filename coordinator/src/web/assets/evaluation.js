// The dialog that tests weights on a new or a stored file.
import { ask } from "./actions.js";
import { parameters } from "./address.js";
import { size } from "./format.js";
import { useLive } from "./live.js";
import { controlOf, html, useState } from "./render.js";
import { visible, warningLines } from "./text.js";

/** The coordinator breaks off a larger body, and a browser may then get no reply. */
const FILE_BYTES_MAX = 2 ** 21;
const EVALUATIONS_LISTED = 200;

function RowFields() {
  const [stored, setStored] = useState("");
  /** @type {import("./live.js").Live<ResultList>} */
  const { data, error } = useLive(`/api/results?kind=report&shared=true&limit=${EVALUATIONS_LISTED}`, {
    isFixed: true,
  });
  const options = data?.evaluated_rows.map(
    ({ job, user, name }) =>
      html`<option key=${job} value=${job}>${visible(name)}, the rows of job ${job}${user && ` by ${visible(user)}`}</option>`,
  );
  return html`<label>Rows <select name="stored" value=${stored} onChange=${(/** @type {Event} */ event) => setStored(controlOf(event).value)}>
      <option value="">A new file</option>${options}</select></label>
    ${error && warningLines([`The stored files cannot be listed: ${error.message}`])}
    ${!stored && html`<label>File with the columns of the training data, up to ${size(FILE_BYTES_MAX)}<input type="file" name="file" required /></label>`}
    ${stored && html`<p class="muted small">The settings of job ${stored} are not used.</p>`}
    <label>Built-in scorers, with commas; needed if the training had scorers<input name="scorers" placeholder="such as rougeL" autocomplete="off" autocapitalize="none" /></label>
    <label>Maximum length of an answer, in tokens<input type="number" name="tokens" min="1" step="1" placeholder="as the expected answers need" /></label>`;
}

/** @param {Record<string, HTMLInputElement>} fields */
async function rowsOf({ stored, file }) {
  const chosen = stored.value ? null : file.files?.[0];
  if (!chosen) return { keys: { rows_of: stored.value }, body: new Blob(), stamp: "" };
  const name = visible(chosen.name);
  if (chosen.size > FILE_BYTES_MAX) {
    throw new Error(`the file ${name} is larger than ${size(FILE_BYTES_MAX)}; \`fleetune eval --fleet\` takes it`);
  }
  // A file that has changed since its choice cannot be sent, which would look like an outage.
  const bytes = await chosen.arrayBuffer().catch(() => {
    throw new Error(`the file ${name} has changed or cannot be read; choose it again`);
  });
  return { keys: { file: chosen.name }, body: new Blob([bytes]), stamp: `${chosen.size} ${chosen.lastModified}` };
}

/**
 * Opens the dialog.
 * @param {object} test
 * @param {string} test.title
 * @param {string} test.route
 * @param {Shown} test.body Content that precedes the choice of the rows.
 * @param {(fields: Record<string, HTMLInputElement>) => import("./address.js").Keys} [test.keysOf]
 * @param {(ids: number[]) => import("./actions.js").Outcome} test.outcome
 */
export const askForTest = ({ title, route, body, keysOf, outcome }) =>
  ask({
    title,
    body: html`${body}<${RowFields} />`,
    submit: "Test",
    work: async (send, fields) => {
      const rows = await rowsOf(fields);
      const scorers = fields.scorers.value.split(/[\s,]+/).filter(Boolean);
      const settings = { scorers: scorers.join() || null, max_new_tokens: fields.tokens.valueAsNumber || null };
      const path = `${route}?${parameters({ ...keysOf?.(fields), ...rows.keys, ...settings })}`;
      const { ids, warnings } = await send(path, rows.body, { addsTo: rows.stamp });
      return { ...outcome(ids), warnings };
    },
  });
