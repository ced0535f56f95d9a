// Buttons that change a sweep, for its owner and for admins.
import { ActionButton, ask } from "./actions.js";
import { many } from "./format.js";
import { addressOf } from "./job-names.js";
import { may } from "./live.js";
import { html } from "./render.js";

/** @type {{ key: keyof SweepSettings, title: string, hint: string, min: number, request: (value: number) => object }[]} */
const SETTINGS = [
  {
    key: "priority",
    title: "Priority",
    hint: "a higher one goes first",
    min: -(2 ** 31),
    request: (priority) => ({ change: "priority", priority }),
  },
  {
    key: "max_concurrent",
    title: "Concurrency",
    hint: "most trials queued or running at once",
    min: 1,
    request: (trials) => ({ change: "concurrency", trials }),
  },
];
const USUAL_TRIALS = 4;
const WHOLE_MAX = 2 ** 31 - 1;

/** @param {string} name */
const routeOf = (name) => `/api${addressOf("sweeps", name)}`;

/**
 * Sends only the values that the visitor has changed.
 * @param {string} name
 * @param {SweepSettings} settings
 */
const editSettings = (name, settings) =>
  ask({
    title: `Scheduling of ${name}`,
    body: SETTINGS.map(
      ({ key, title, hint, min }) =>
        html`<label>${title} <span class="muted small">${hint}</span>
          <input type="number" name=${key} defaultValue=${settings[key] ?? ""} min=${min} max=${WHOLE_MAX} placeholder="default" required=${settings[key] !== null} /></label>`,
    ),
    submit: "Save",
    work: async (send, fields) => {
      const warnings = [];
      for (const { key, request } of SETTINGS.filter(({ key }) => fields[key].value !== fields[key].defaultValue)) {
        warnings.push(...(await send(routeOf(name), request(fields[key].valueAsNumber))).warnings);
        // It is saved, also if the next request fails.
        fields[key].defaultValue = fields[key].value;
      }
      return { text: "The scheduling is saved.", warnings };
    },
  });

/**
 * @param {string} name
 * @param {number} least The number of seeds that one configuration has.
 * @param {number} allowed The number of trials that it may run so far.
 */
const extend = (name, least, allowed) =>
  ask({
    title: `Extend ${name}`,
    body: html`<label>Further trials<input type="number" name="trials" defaultValue=${least * Math.ceil(USUAL_TRIALS / least)} min=${least} step=${least} max=${WHOLE_MAX} required /></label>`,
    submit: "Extend",
    work: async (send, { trials: { valueAsNumber: trials } }) => {
      const { warnings } = await send(routeOf(name), { change: "extend", trials }, { addsTo: allowed });
      return { text: `The sweep may run ${many(trials, "more trial")}.`, warnings };
    },
  });

/** @param {string} name */
const stop = (name) =>
  ask({
    title: `Stop ${name}?`,
    body: html`<p>No further trial begins. Those that have begun end after their current step, and keep their weights.</p>`,
    submit: "Stop sweep",
    isFinal: true,
    work: async (send) => {
      await send(`${routeOf(name)}/stop`);
      return { text: "The sweep stops." };
    },
  });

/**
 * @param {string} name
 * @param {string} change
 * @param {string} text Its outcome.
 * @returns {import("./actions.js").Work}
 */
const changing = (name, change, text) => async (send) => ({
  text,
  warnings: (await send(routeOf(name), { change })).warnings,
});

/** @param {string} name */
const cancel = (name) =>
  ask({
    title: `Cancel ${name}?`,
    body: html`<p>All its trials end now, without a result; “Stop and keep” saves their weights.</p>`,
    submit: "Cancel sweep",
    isFinal: true,
    work: changing(name, "cancel", "The sweep is cancelled."),
  });

/** @param {SweepReply} reply */
export function sweepControls({ sweep, settings }) {
  if (!settings || !may()) return false;
  const { name, phase } = sweep;
  const [isOpen, isPaused] = [["running", "paused"].includes(phase), phase === "paused"];
  const pause = isPaused
    ? changing(name, "resume", "The sweep continues.")
    : changing(name, "pause", "The sweep is paused.");
  const least = settings.least_extension;
  return html`<div class="actions" id="controls">
    ${sweep.can_retry && html`<${ActionButton} id="retry" work=${changing(name, "retry", "The missing trials run again.")}>Retry missing trials<//>`}
    ${least && html`<button id="extend" onClick=${() => extend(name, least, sweep.trials_max)}>Extend</button>`}
    ${isOpen && html`<button id="settings" onClick=${() => editSettings(name, settings)}>Priority and concurrency</button>`}
    ${isOpen && !sweep.stopping && html`<${ActionButton} id="pause" work=${pause}>${isPaused ? "Resume" : "Pause"}<//>`}
    ${isOpen && html`<button id="stop" onClick=${() => stop(name)}>Stop and keep</button>`}
    ${isOpen && html`<button id="cancel" class="danger" onClick=${() => cancel(name)}>Cancel sweep</button>`}</div>`;
}
