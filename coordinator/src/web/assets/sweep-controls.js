// Buttons that change a sweep, and the dialog for its priority and concurrency.

/** Warnings or error of the last change. They stay while the page is redrawn. */
let outcome = "";

const FIELDS = [
  {
    key: "priority",
    title: "Priority",
    hint: "a higher one goes first",
    request: (priority) => ({ change: "priority", priority }),
    limits: html`min="${-(2 ** 31)}" max="${2 ** 31 - 1}"`,
  },
  {
    key: "max_concurrent",
    title: "Concurrency",
    hint: "most trials queued or running at once",
    request: (trials) => ({ change: "concurrency", trials }),
    limits: html`min="1" max="${Number.MAX_SAFE_INTEGER}"`,
  },
];

/** Sends only the values that the visitor has changed. */
function editSettings(name, settings, change) {
  const field = ({ key, title, hint, limits }) =>
    html`<label>${title} <span class="muted small">${hint}</span><input type="number" name="${key}" value="${settings[key]}" ${limits} ${settings[key] === null ? html`placeholder="default"` : html`required`}></label>`;
  const form = html`<form class="annotate"><h2 id="settings-title">Scheduling of ${name}</h2>${FIELDS.map(field)}<div id="unsaved"></div>
    <div class="actions"><button class="primary">Save</button><button type="button">Cancel</button></div></form>`;
  const dialog = document.body.appendChild(fill(document.createElement("dialog"), form));
  dialog.setAttribute("aria-labelledby", "settings-title");
  dialog.onclose = () => {
    dialog.remove();
    $("#settings")?.focus();
  };
  $("[type=button]", dialog).onclick = () => dialog.close();
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    try {
      for (const { key, request } of FIELDS) {
        const input = event.target.elements[key];
        if (input.value === input.defaultValue) continue;
        await change(request(input.valueAsNumber));
        input.defaultValue = input.value;
      }
      dialog.close();
    } catch (error) {
      fill($("#unsaved", dialog), problem(error));
    }
  };
  dialog.showModal();
}

/** Fills `#controls` and `#outcome`. `settings` are there for the sweep's owner, and `reload` follows each change. */
export function drawControls({ sweep, settings }, reload) {
  const change = async (request, path = "") => {
    const reply = await api(`/api/sweeps/${encodeURIComponent(sweep.name)}${path}`, request);
    await reload();
    return reply;
  };
  const showOutcome = async (reply) => {
    try {
      const { warnings = [] } = await reply;
      outcome = warnings.map((text) => html`<p class="warn">${prose(text)}</p>`);
    } catch (error) {
      outcome = problem(error);
    }
    fill("#outcome", outcome);
  };
  const act = (word) => showOutcome(change({ change: word }));
  const stop = () =>
    confirmed(
      `Stop ${sweep.name}?`,
      "No further trial begins. Those that have begun end after their current step, and keep their weights.",
      "Stop sweep",
      () => showOutcome(change({}, "/stop")),
    );
  const cancel = () =>
    confirmed(
      `Cancel ${sweep.name}?`,
      "All its trials end now, without a result; “Stop and keep” saves their weights.",
      "Cancel sweep",
      () => act("cancel"),
    );
  const isOpen = ["running", "paused"].includes(sweep.phase);
  const buttons = [
    sweep.can_retry && { id: "retry", text: "Retry missing trials", click: () => act("retry") },
    isOpen &&
      settings && {
        id: "settings",
        text: "Priority and concurrency",
        click: () => editSettings(sweep.name, settings, change),
      },
    sweep.phase === "running" && !sweep.stopping && { id: "pause", text: "Pause", click: () => act("pause") },
    sweep.phase === "paused" && { id: "pause", text: "Resume", click: () => act("resume") },
    isOpen && { id: "stop", text: "Stop and keep", click: stop },
    isOpen && { id: "cancel", text: "Cancel sweep", classes: "danger", click: cancel },
  ].filter((button) => button && may());
  fill(
    "#controls",
    buttons.map(({ id, text, classes }) => html`<button id="${id}" class="${classes}">${text}</button>`),
  );
  for (const { id, click } of buttons) $(`#${id}`).onclick = click;
  fill("#outcome", outcome);
}
