// The aliases of a registered model, and the dialog that sets one.

/** Opens the dialog for an alias, or without `alias` for a new one. `opener` gets the focus back. */
function editAlias({ name, aliases, versions }, alias, send, opener) {
  const chosen = alias ? aliases[alias] : versions[0].version;
  const option = ({ version, aliases: own }) =>
    html`<option value="${version}" ${version === chosen && html`selected`}>${version}${own.length > 0 && ` (${own.join(", ")})`}</option>`;
  const form = html`<form class="annotate"><h2 id="alias-title">${alias ? `Move ${name}@${alias}` : `Set an alias of ${name}`}</h2>
    <p class="muted">The next request or job that names the alias gets this version. Those that have begun keep theirs.</p>
    <label ${alias && html`hidden`}>Alias<input name="alias" value="${alias}" placeholder="prod" required autocomplete="off" autocapitalize="none"></label>
    <label>Version <select name="version">${versions.map(option)}</select></label><div id="unsaved"></div>
    <div class="actions"><button class="primary">Save</button><button type="button">Cancel</button></div></form>`;
  const dialog = document.body.appendChild(fill(document.createElement("dialog"), form));
  dialog.setAttribute("aria-labelledby", "alias-title");
  dialog.onclose = () => {
    dialog.remove();
    document.getElementById(opener)?.focus();
  };
  $("[type=button]", dialog).onclick = () => dialog.close();
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    const fields = event.target.elements;
    try {
      await send({ alias: fields.alias.value.trim(), version: Number(fields.version.value) });
      dialog.close();
    } catch (error) {
      fill($("#unsaved", dialog), problem(error));
    }
  };
  dialog.showModal();
}

/** Fills `#aliases`. `send` asks for a change, and draws the page anew. */
export function drawAliases(model, send) {
  const canChange = may() && model.can_change;
  const button = (action, alias) =>
    html`<button id="${action}-${alias}" data-${action}="${alias}" aria-label="${capital(action)} ${alias}">${capital(action)}</button>`;
  const line = ([alias, version]) =>
    html`<li class="actions"><span><code>model:${model.name}@${alias}</code> is version <b>${version}</b></span>
      ${canChange && [button("move", alias), button("remove", alias)]}</li>`;
  const lines = Object.entries(model.aliases).map(line);
  const list = lines.length
    ? html`<ul class="aliases">${lines}</ul>`
    : html`<p class="muted">None yet. An alias such as <code>prod</code> stands for one version at a time.</p>`;
  const more = canChange
    ? html`<button id="new-alias">Set an alias</button>`
    : html`<span class="muted small">Only the model's owner and admins move aliases.</span>`;
  const remove = (alias) =>
    confirmed(
      `Remove the alias ${alias}?`,
      `Requests and new jobs that name model:${model.name}@${alias} will fail. Its version stays.`,
      "Remove alias",
      () => send({ alias, remove: true }).catch((error) => fill("#outcome", problem(error))),
    );
  fill("#aliases", html`${list}<p class="more">${more}</p><div id="outcome"></div>`).onclick = ({ target }) => {
    const pressed = target.closest("button");
    if (pressed?.dataset.remove) remove(pressed.dataset.remove);
    else if (pressed) editAlias(model, pressed.dataset.move, send, pressed.id);
  };
}
