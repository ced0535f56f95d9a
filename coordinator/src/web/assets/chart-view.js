// The view of a page's charts, which the address holds: `from`, `to` and `smoothing` for all, and `log=NAME` and
// `y.NAME=LOW,HIGH` for each.
import { query, remember, wholeNumber } from "./address.js";

const SMOOTHING = 40;

/** @param {string} name */
export const isLog = (name) => query.getAll("log").includes(name);

export const smoothing = () => Math.min(100, wholeNumber("smoothing") ?? SMOOTHING);

export function zoomedSteps() {
  const [from, to] = [wholeNumber("from"), wholeNumber("to")];
  return to !== null && to <= (from ?? 0) ? { from: null, to: null } : { from, to };
}

/** @param {string} name */
export function zoomedValues(name) {
  const [low, high] = (query.get(`y.${name}`) ?? "").split(",").map(Number);
  return low < high && Number.isFinite(high - low) && (low > 0 || !isLog(name)) ? [low, high] : null;
}

/**
 * Returns the steps that the charts show.
 * @param {number} last The last step of all curves.
 */
export function stepRange(last) {
  const { from, to } = zoomedSteps();
  return [from ?? 0, to ?? Math.max(last, (from ?? 0) + 1)];
}

/**
 * Shows `span` steps from `start`. A range that reaches the `last` step follows a running job.
 * @param {{ start: number, span: number, last: number }} steps
 * @param {import("./address.js").Keys} [more]
 */
export function zoom({ start, span, last }, more) {
  const steps = Math.min(last, Math.max(2, Math.round(span)));
  const from = Math.max(0, Math.min(last - steps, Math.round(start)));
  remember({ from: from || null, to: from + steps < last ? from + steps : null, ...more });
}

export const zoomKeys = () => [...query.keys()].filter((key) => /^(from$|to$|y\.)/.test(key));

export const resetZoom = () => remember(Object.fromEntries(zoomKeys().map((key) => [key, null])));
