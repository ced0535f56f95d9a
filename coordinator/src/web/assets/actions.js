// The one way in which the visitor changes the fleet: an action shows that it is under way, happens once however
// often it is clicked, can be abandoned, and reports its outcome.
import { capital } from "./format.js";
import { outage, reloadViews } from "./live.js";
import { classes, html, Store, useEffect, useLayoutEffect, useRef, useState } from "./render.js";
import { asError, newRequestId, post } from "./requests.js";
import { prose } from "./text.js";

/**
 * @typedef {object} Outcome
 * @property {string} text
 * @property {string[]} [warnings]
 * @property {string} [next] Address of the page that follows, and shows this outcome.
 * @property {boolean} [isBad]
 * @property {boolean} [isOfOutage] Whether it holds only until the coordinator answers again.
 */

/**
 * A request that adds something has `addsTo`: what the view shows of it, such as the number of trials, or else `""`.
 * @typedef {(path: string, body?: object, options?: { addsTo: string | number }) => Promise<any>} Send
 */
/** @typedef {(send: Send) => Promise<Outcome>} Work */

const ABANDONED = "Abandoned. A request that had already reached the coordinator still takes effect.";
const CARRIED = "outcome";

/**
 * A request keeps its ID until a reply or the view shows its outcome, so that another try is the same change.
 * @type {Map<string, { id: string, adds: boolean }>}
 */
const unanswered = new Map();

/**
 * Begins a new action. A request that only sets something is harmless twice, and may be needed again: a second "Pause"
 * after a "Resume", for example.
 */
function forgetSettings() {
  if (outage.value !== null) return;
  for (const [request, { adds }] of unanswered) if (!adds) unanswered.delete(request);
}

const notice = new Store(/** @type {Outcome | null} */ (null));

/** @param {Outcome} outcome */
function report(outcome) {
  if (!outcome.next) return notice.set(outcome);
  try {
    sessionStorage.setItem(CARRIED, JSON.stringify({ ...outcome, next: undefined }));
  } catch {
    // The browser forbids storage.
  }
  location.href = outcome.next;
}

/** Returns the outcome that the previous page has left. */
function carriedOutcome() {
  try {
    const text = sessionStorage.getItem(CARRIED);
    sessionStorage.removeItem(CARRIED);
    return JSON.parse(text ?? "null");
  } catch {
    // The browser forbids storage.
    return null;
  }
}

/** @param {unknown} thrown */
function failure(thrown) {
  const { message, isOutage } = asError(thrown);
  const advice = isOutage ? ". Try again; the change is not made twice." : "";
  return { text: capital(message) + advice, isBad: true, isOfOutage: isOutage };
}

/**
 * Calls `forget` when an outage ends.
 * @param {() => void} forget
 */
function useRecovery(forget) {
  const isOut = outage.use() !== null;
  useEffect(() => (isOut ? forget : undefined), [isOut]);
}

/**
 * Returns the state of an action. `run` resolves to whether its work has succeeded.
 * @param {(outcome: Outcome | null) => void} showFailure
 */
export function useAction(showFailure = (outcome) => notice.set(outcome)) {
  const [isBusy, setBusy] = useState(false);
  const underWay = useRef(/** @type {AbortController | null} */ (null));
  const end = () => {
    underWay.current = null;
    setBusy(false);
  };
  /** @param {Work} work */
  async function run(work) {
    if (underWay.current) return false;
    underWay.current = new AbortController();
    const { signal } = underWay.current;
    setBusy(true);
    showFailure(null);
    /** @type {Send} */
    const send = async (path, body = {}, options) => {
      const request = JSON.stringify([path, body, options?.addsTo]);
      const id = unanswered.get(request)?.id ?? newRequestId();
      unanswered.set(request, { id, adds: options !== undefined });
      const reply = await post(path, body, { id, signal }).catch((error) => {
        if (!asError(error).isOutage) unanswered.delete(request);
        throw error;
      });
      unanswered.delete(request);
      return reply;
    };
    try {
      const outcome = await work(send);
      report(outcome);
      // It stays under way until the next page has come.
      if (outcome.next) return false;
      end();
      reloadViews();
      return true;
    } catch (error) {
      if (signal.aborted) return false;
      showFailure(failure(error));
      end();
      reloadViews();
      return false;
    }
  }
  function abandon() {
    if (!underWay.current) return;
    underWay.current.abort();
    end();
    notice.set({ text: ABANDONED });
  }
  return { isBusy, run, abandon };
}

/**
 * Returns the attributes of a button whose action may be under way. `disabled` would drop the focus.
 * @param {boolean} isBusy
 */
export const busy = (isBusy) => (isBusy ? { "aria-busy": true, "aria-disabled": true } : {});

/** @param {{ id: string, kind?: string, isDisabled?: boolean, work: Work, children: Shown }} props */
export function ActionButton({ id, kind, isDisabled, work, children }) {
  const { isBusy, run, abandon } = useAction();
  const click = (/** @type {MouseEvent} */ event) => {
    // After a quick reply, the second click of a double click would hit the opposite action, such as "Resume".
    if (event.detail > 1) return;
    forgetSettings();
    run(work);
  };
  return html`<button type="button" id=${id} class=${kind} disabled=${isDisabled} ...${busy(isBusy)} onClick=${click}>${children}</button>
    ${isBusy && html`<button type="button" class="link" id=${`${id}-abandon`} onClick=${abandon}>Abandon</button>`}`;
}

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Shown} body
 * @property {string} submit Text of the button that acts.
 * @property {boolean} [isFinal] Whether the action cannot be undone.
 * @property {(send: Send, fields: Record<string, HTMLInputElement>) => Promise<Outcome>} work
 */

const asked = new Store(/** @type {Question | null} */ (null));

/**
 * Opens a dialog for an action.
 * @param {Question} question
 */
export function ask(question) {
  forgetSettings();
  asked.set(question);
}

/** @param {Question} question */
function Dialog({ title, body, submit, isFinal, work }) {
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  const [failed, setFailed] = useState(/** @type {Outcome | null} */ (null));
  const { isBusy, run, abandon } = useAction(setFailed);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useRecovery(() => setFailed((it) => (it?.isOfOutage ? null : it)));
  const close = () => dialog.current?.close();
  const closed = () => {
    abandon();
    asked.set(null);
  };
  /** @param {SubmitEvent & { currentTarget: { elements: Record<string, HTMLInputElement> } }} event */
  const submitted = async (event) => {
    event.preventDefault();
    const { elements } = event.currentTarget;
    if (await run((send) => work(send, elements))) close();
  };
  return html`<dialog ref=${dialog} aria-labelledby="question" onClose=${closed}><form class="annotate" onSubmit=${submitted}>
    <h2 id="question">${title}</h2>${body}
    <div id="unsaved">${failed && html`<p class="bad" role="alert">${prose(failed.text)}</p>`}</div>
    <div class="actions"><button value="yes" class=${isFinal ? "danger" : "primary"} ...${busy(isBusy)}>${submit}</button>
      <button type="button" value="no" autofocus=${isFinal} onClick=${close}>${isBusy ? "Abandon" : "Back"}</button></div></form></dialog>`;
}

/** Shows the open dialog, and the outcome of the last action. */
export function Actions() {
  const [question, outcome] = [asked.use(), notice.use()];
  useLayoutEffect(() => notice.set(carriedOutcome()), []);
  useRecovery(() => notice.value?.isOfOutage && notice.set(null));
  const lines =
    outcome?.text &&
    html`<div class="notice"><div><p class=${classes(outcome.isBad && "bad")}>${prose(outcome.text)}</p>
      ${outcome.warnings?.map((text) => html`<p class="warn">${prose(text)}</p>`)}</div>
      <button class="plain small" onClick=${() => notice.set(null)}>Dismiss</button></div>`;
  return html`${question && html`<${Dialog} ...${question} />`}<aside aria-label="Outcome"><div id="notice" role="status">${lines}</div></aside>`;
}
