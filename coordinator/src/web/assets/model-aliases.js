// The aliases of a registered model, and the dialogs that change them.
import { ask } from "./actions.js";
import { may } from "./live.js";
import { promote, registryRoute, versionOptions } from "./model-promotion.js";
import { controlOf, html, useState } from "./render.js";

/** @param {Model} model */
const routeOf = (model) => `${registryRoute(model)}/aliases`;

/** @param {{ model: Model, alias?: string }} props */
function AliasFields({ model: { aliases, versions }, alias }) {
  const [typed, setTyped] = useState(alias ?? "");
  const [chosen, setChosen] = useState(String(alias ? aliases[alias] : versions[0].version));
  const name = typed.trim();
  return html`<p class="muted">The next request or job that names the alias gets this version. Those that have begun keep theirs.</p>
    <label hidden=${Boolean(alias)}>Alias<input name="alias" value=${typed} placeholder="prod" required autocomplete="off" autocapitalize="none"
      onInput=${(/** @type {Event} */ event) => setTyped(controlOf(event).value)} /></label>
    <label>Version <select name="version" value=${chosen} onChange=${(/** @type {Event} */ event) => setChosen(controlOf(event).value)}>${versionOptions(versions)}</select></label>
    <p class="warn" id="taken" role="status">${!alias && Object.hasOwn(aliases, name) && `${name} is version ${aliases[name]} now. Saving moves it.`}</p>`;
}

/**
 * Opens the dialog for an alias, or without `alias` for a new one.
 * @param {Model} model
 * @param {string} [alias]
 */
const edit = (model, alias) =>
  ask({
    title: alias ? `Move ${model.name}@${alias}` : `Set an alias of ${model.name}`,
    body: html`<${AliasFields} model=${model} alias=${alias} />`,
    submit: "Save",
    work: async (send, fields) => {
      const change = { alias: fields.alias.value.trim(), version: Number(fields.version.value) };
      await send(routeOf(model), change);
      return { text: `\`model:${model.name}@${change.alias}\` is version ${change.version}.` };
    },
  });

/**
 * @param {Model} model
 * @param {string} alias
 */
const remove = (model, alias) =>
  ask({
    title: `Remove the alias ${alias}?`,
    body: html`<p>Requests and new jobs that name model:${model.name}@${alias} will fail. Its version stays.</p>`,
    submit: "Remove alias",
    isFinal: true,
    work: async (send) => {
      await send(routeOf(model), { alias, remove: true });
      return { text: `The alias ${alias} is removed.` };
    },
  });

/** @param {Model} model */
export function aliasList(model) {
  const canChange = may() && model.can_change;
  const buttons = (/** @type {string} */ alias) =>
    html`${model.versions.length > 1 && html`<button id="promote-${alias}" aria-label="Promote a version to ${alias}" onClick=${() => promote(model, alias)}>Promote</button>`}
      <button id="move-${alias}" aria-label="Move ${alias}" onClick=${() => edit(model, alias)}>Move</button>
      <button id="remove-${alias}" aria-label="Remove ${alias}" onClick=${() => remove(model, alias)}>Remove</button>`;
  const lines = Object.entries(model.aliases).map(
    ([alias, version]) =>
      html`<li key=${alias} class="actions"><span><code>model:${model.name}@${alias}</code> is version <b>${version}</b></span>${canChange && buttons(alias)}</li>`,
  );
  const list = lines.length
    ? html`<ul class="aliases">${lines}</ul>`
    : html`<p class="muted">None yet. An alias such as <code>prod</code> stands for one version at a time.</p>`;
  const more = canChange
    ? html`<button id="new-alias" onClick=${() => edit(model)}>Set an alias</button>`
    : html`<span class="muted small">Only the model's owner and admins move aliases.</span>`;
  return html`${list}<p class="more">${more}</p>`;
}
