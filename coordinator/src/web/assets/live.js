// The one way in which views follow the fleet.
//
// The page asks for the fleet's revision each second. A view is loaded again when that has changed, and each second
// while it shows something that moves without a revision, such as the steps of a running job.
import { Store, useEffect, useState } from "./render.js";
import { asError, pause, RequestError, read } from "./requests.js";

const BEAT_MS = 1000;
/** Silence after which the page reports an outage. */
const SILENCE_MAX_MS = 3000;
const BEAT_TIMEOUT_MS = 10e3;
const LOAD_TIMEOUT_MS = 60e3;
const TOO_SLOW = "the coordinator takes long for this view; the page asks again, and waits longer";
/** Age at which any view is loaded again, for its times and forecasts. */
const AGE_MAX_MS = 30e3;
/** A view rests for so many times as long as it took to load, which spares the coordinator. */
const REST_FACTOR = 4;
const REST_MAX_MS = 10e3;

/** Known once the coordinator has answered. */
export const visitor = new Store(/** @type {Visitor | null} */ (null));
/** The length of an outage so far, and the coordinator's time at its start. */
export const outage = new Store(/** @type {{ ms: number, since: number } | null} */ (null));

let revision = "";
let ownChanges = 0;
let clockLead = 0;
let beat = Promise.withResolvers();

/** Returns the coordinator's time. */
export const now = () => Date.now() + clockLead;

/** Returns whether the visitor's role allows changes. */
export const may = () => visitor.value !== null && visitor.value.role !== "viewer";

function wakeViews() {
  beat.resolve(undefined);
  beat = Promise.withResolvers();
}

/** Loads all views at once, after an action of the visitor. */
export function reloadViews() {
  ownChanges++;
  wakeViews();
}

/** Follows the fleet while the page is visible. */
export async function watchFleet() {
  let heard = Date.now();
  let awaited = heard;
  setInterval(() => {
    if (document.hidden) awaited = Date.now();
    if (Date.now() - awaited > SILENCE_MAX_MS) outage.set({ ms: Date.now() - heard, since: heard + clockLead });
  }, BEAT_MS);
  document.addEventListener("visibilitychange", () => {
    awaited = Date.now();
  });
  for (; ; await pause(BEAT_MS)) {
    if (document.hidden && visitor.value) continue;
    // A failure shows as silence.
    const reply = await read("/api/revision", { signal: AbortSignal.timeout(BEAT_TIMEOUT_MS) }).catch(() => null);
    if (!reply) continue;
    heard = awaited = Date.now();
    [revision, clockLead] = [reply.revision, reply.now_ms - heard];
    if (JSON.stringify(reply.visitor) !== JSON.stringify(visitor.value)) visitor.set(reply.visitor);
    outage.set(null);
    wakeViews();
  }
}

/**
 * @template T
 * @typedef {object} Live
 * @property {T} [data] The last reply. It stays during an outage, and while another path loads.
 * @property {RequestError} [error]
 */

/**
 * @template T
 * @typedef {object} Following
 * @property {(data: T) => boolean} [isMoving] Whether the reply changes without a revision.
 * @property {boolean} [isFixed] Whether the reply changes only with the path and the `stamp`.
 * @property {string} [stamp]
 * @property {(path: string, options: RequestInit) => Promise<T>} [load]
 */

/**
 * @template T
 * @param {string} path
 * @param {Following<T>} following
 * @param {(change: (before: Live<T>) => Live<T>) => void} show
 * @param {AbortSignal} signal
 */
async function follow(path, { isMoving, isFixed, load = read }, show, signal) {
  let limit = LOAD_TIMEOUT_MS;
  while (!signal.aborted) {
    const [loaded, late] = [{ revision, ownChanges, begun: Date.now() }, AbortSignal.timeout(limit)];
    let isDue = false;
    try {
      const data = await load(path, { signal: AbortSignal.any([signal, late]) });
      if (signal.aborted) return;
      show(() => ({ data }));
      if (isFixed) return;
      isDue = isMoving?.(data) ?? false;
    } catch (thrown) {
      if (signal.aborted) return;
      const error = late.aborted ? new RequestError(TOO_SLOW, 504) : asError(thrown);
      if (late.aborted) limit *= 2;
      show(({ data }) => (error.isOutage ? { data, error } : { error }));
      isDue = error.isOutage;
    }
    const ended = Date.now();
    const rest = Math.min(REST_MAX_MS, REST_FACTOR * (ended - loaded.begun));
    while (ownChanges === loaded.ownChanges) {
      await beat.promise;
      const age = Date.now() - ended;
      if (age >= rest && (isDue || revision !== loaded.revision || age > AGE_MAX_MS)) break;
    }
  }
}

/**
 * Returns the reply to a request, and draws the calling component again whenever it changes.
 * @template T
 * @param {string | null} path `null` asks for nothing.
 * @param {Following<T>} following
 * @returns {Live<T>}
 */
export function useLive(path, following = {}) {
  const [live, show] = useState(/** @type {Live<T>} */ ({}));
  useEffect(() => {
    if (path === null) return;
    const leaving = new AbortController();
    follow(path, following, show, leaving.signal);
    return () => leaving.abort();
  }, [path, following.stamp]);
  return path === null ? {} : live;
}
