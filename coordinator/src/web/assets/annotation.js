// Tags and note of a job, and the dialog that changes them.
"use strict";
const annotation = ({ tags, note }, canEdit) => html`<p>${tagLinks(tags)}${canEdit && html`<button class="link small" id="annotate">${tags.length || note ? "Edit tags and note" : "Add tags or a note"}</button>`}</p>${note && said(note)}`;

// Sends only what the visitor has changed, so that a change by somebody else stays. `saved` gets the new tags and note.
function editAnnotation({ id, tags, note }, saved) {
  const dialog = document.body.appendChild(fill(document.createElement("dialog"), html`<form class="annotate"><h2 id="annotate-title">Tags and note of job ${id}</h2>
    <label>Tags <span class="muted small">separated by spaces</span><input id="new-tags" value="${tags.join(" ")}" autocomplete="off" autocapitalize="none"></label>
    <label>Note<textarea id="new-note" rows="4"></textarea></label><div id="unsaved"></div><div class="actions"><button class="primary">Save</button><button type="button">Cancel</button></div></form>`));
  dialog.setAttribute("aria-labelledby", "annotate-title");
  $("#new-note").value = note;
  dialog.onclose = () => { dialog.remove(); $("#annotate").focus(); };
  $("[type=button]", dialog).onclick = () => dialog.close();
  dialog.onsubmit = async (e) => {
    e.preventDefault();
    const wanted = $("#new-tags").value.split(/[\s,]+/).filter(Boolean), text = $("#new-note").value;
    try {
      saved(await api(`/api/jobs/${id}/annotation`, { add: wanted.filter((tag) => !tags.includes(tag)), remove: tags.filter((tag) => !wanted.includes(tag)), note: text === note ? undefined : text }));
      dialog.close();
    } catch (error) { fill($("#unsaved", dialog), problem(error)); }
  };
  dialog.showModal();
}
