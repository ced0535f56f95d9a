// Tags and note of a job, and the dialog that changes them.
import { ask } from "./actions.js";
import { parameters } from "./address.js";
import { html } from "./render.js";
import { said } from "./text.js";

/**
 * Sends only what the visitor has changed, so that a change by somebody else stays.
 * @param {JobFacts} job
 */
const edit = ({ id, tags, note }) =>
  ask({
    title: `Tags and note of job ${id}`,
    body: html`<label>Tags <span class="muted small">separated by spaces</span><input id="new-tags" name="tags" defaultValue=${tags.join(" ")} autocomplete="off" autocapitalize="none" /></label>
      <label>Note<textarea id="new-note" name="note" rows="4" defaultValue=${note}></textarea></label>`,
    submit: "Save",
    work: async (send, fields) => {
      const wanted = fields.tags.value.split(/[\s,]+/).filter(Boolean);
      await send(`/api/jobs/${id}/annotation`, {
        add: wanted.filter((tag) => !tags.includes(tag)),
        remove: tags.filter((tag) => !wanted.includes(tag)),
        note: fields.note.value === note ? undefined : fields.note.value,
      });
      return { text: "The tags and the note are saved." };
    },
  });

/**
 * @param {JobFacts} job
 * @param {boolean} canEdit
 */
export function annotation(job, canEdit) {
  const { tags, note } = job;
  const links = tags.map((tag) => html`<a key=${tag} class="tag" href="/jobs?${parameters({ tag })}">${tag}</a>`);
  const button = html`<button class="link small" id="annotate" onClick=${() => edit(job)}>${tags.length || note ? "Edit tags and note" : "Add tags or a note"}</button>`;
  return html`<div id="annotation"><p class="actions">${links}${canEdit && button}</p>${note && said(note)}</div>`;
}
