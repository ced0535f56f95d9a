// Numbers, sizes, durations and the names of metrics in words.

export const GiB = 2 ** 30;
export const MINUTE = 60e3;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

/** @type {Record<string, string | undefined>} */
export const METRIC_TITLES = {
  macro_f1: "Macro F1",
  kl: "KL",
  "completions/mean_length": "Completion length",
  "completions/clipped_ratio": "Share cut off",
  "tools/call_frequency": "Calls per completion",
  "tools/failure_frequency": "Share of failed calls",
  "tools/turns": "Turns per completion",
  "tools/unanswered_ratio": "Share ended by a limit",
  tokens_per_second: "Tokens/s",
  learning_rate: "Learning rate",
  grad_norm: "Gradient norm",
};

/** Formats by their decimals. `toLocaleString` would build one for each number. */
const FORMATS = [0, 1, 2, 3, 4].map(
  (digits) => new Intl.NumberFormat("en", { minimumFractionDigits: digits, maximumFractionDigits: digits }),
);

/** @param {number} n */
export const number = (n, digits = 0) => FORMATS[digits].format(n);

/** @param {number | null | undefined} n */
export const loss = (n) => (n === null || n === undefined ? "–" : number(n, 4));

/** @param {number} n */
export function measured(n) {
  const size = Math.abs(n);
  if (n && (size < 1e-3 || size >= 1e7)) return n.toExponential(2);
  return number(n, size >= 1000 ? 0 : size >= 100 ? 1 : 4);
}

/**
 * Begins a text with a capital, unless its first word is the name of a file.
 * @param {string} text
 */
export const capital = (text) => (/^\S*\.\w/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1));

/** @param {string} metric */
export const withoutEval = (metric) => metric.replace(/^eval_/, "");

/** @param {string} metric */
export function metricTitle(metric) {
  const name = withoutEval(metric);
  return METRIC_TITLES[name] ?? (name.includes("/") ? name : capital(name.replaceAll("_", " ")));
}

/** @param {number} bytes */
export const gib = (bytes) => `${number(bytes / GiB, 1)} GiB`;

/** @param {number} bytes */
export function size(bytes) {
  if (bytes >= GiB) return gib(bytes);
  return bytes >= 2 ** 20 ? `${number(bytes / 2 ** 20)} MiB` : `${number(bytes / 1024, 1)} KiB`;
}

/** @param {number} part */
export const percent = (part) => `${Math.round(100 * part)} %`;

/**
 * @param {number} n
 * @param {string} one
 */
export const many = (n, one, more = `${one}s`) => `${number(n)} ${n === 1 ? one : more}`;

/** @param {number} ms */
export function duration(ms) {
  const [minutes, hours] = [Math.round(ms / MINUTE), Math.round(ms / HOUR)];
  if (ms < MINUTE) return `${Math.max(1, Math.round(ms / 1000))} s`;
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 48 * 60) return `${Math.floor(minutes / 60)} h${minutes % 60 ? ` ${minutes % 60} min` : ""}`;
  if (ms < 10 * DAY) return `${Math.floor(hours / 24)} days${hours % 24 ? ` ${hours % 24} h` : ""}`;
  return `${Math.round(ms / DAY)} days`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const DATE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });

/** @param {number} ms */
export const clock = (ms) => CLOCK.format(ms);

/** @param {number} ms */
export const dateAndTime = (ms) => DATE.format(ms);

/** @param {Numbers | number[]} parts */
export const sum = (parts) => Object.values(parts).reduce((a, b) => a + b, 0);
