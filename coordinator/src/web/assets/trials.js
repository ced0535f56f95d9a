// Names of trials and of configurations, which are the values that were varied.
import { html } from "./render.js";
import { joined, visible } from "./text.js";

/** Keys with `Fact::Path`. */
const PATHS = [
  "model_name_or_path",
  "init_adapter",
  "dataset_name",
  "eval_dataset",
  "chat_template_path",
  "eval_tasks",
];
/** Most values in a name. The tables have all of them. */
const NAMED_MAX = 5;
/** Most keys with a column each. More would push the scores off the screen. */
const COLUMNS_MAX = 3;

/**
 * Formats a recipe's value. A fraction has at most four significant digits.
 * @param {unknown} value
 */
function valueText(value) {
  if (value === null) return "–";
  if (typeof value !== "number") return visible(typeof value === "string" ? value : JSON.stringify(value));
  if (Number.isInteger(value)) return String(value);
  const rounded = Number(value.toPrecision(4));
  return Math.abs(value) < 0.001 ? rounded.toExponential() : String(rounded);
}

/**
 * Returns the name of a model or a file without its folder, or `undefined` for any other value.
 * @param {string} key
 * @param {unknown} value
 */
export function fileName(key, value) {
  const isPath = PATHS.includes(key) && typeof value === "string" && !value.startsWith("[") && value !== "null";
  return isPath ? valueText(value).split("/").findLast(Boolean) : undefined;
}

/**
 * Orders keys as `trial_label` does: models and files first, and the seed last.
 * @param {string[]} keys
 */
function ordered(keys) {
  const place = (/** @type {string} */ key) =>
    PATHS.includes(key) ? PATHS.indexOf(key) : PATHS.length + Number(key === "seed");
  return keys.toSorted((a, b) => place(a) - place(b));
}

/** @param {Values} values */
export const withoutSeed = ({ seed: _, ...others }) => others;

/**
 * Names one job or several seeds, as in `pythia-70m r=8 (jobs 4, 5)`. `otherwise` stands in if nothing was varied.
 * @param {Values} values
 * @param {unknown[]} jobs
 */
export function trialName(values, jobs, otherwise = "") {
  const parts = ordered(Object.keys(values)).map(
    (key) => fileName(key, values[key]) ?? `${key}=${valueText(values[key])}`,
  );
  const label = [...parts.slice(0, NAMED_MAX), ...(parts.length > NAMED_MAX ? ["…"] : [])].join(" ") || otherwise;
  const numbers = `${jobs.length > 1 ? "jobs" : "job"} ${jobs.join(", ")}`;
  return label ? `${label} (${numbers})` : numbers;
}

/**
 * Returns the part of a `partedTable` for the `values` of its items. A folder is shown only if it tells two apart.
 * @param {string[]} keys
 * @param {{ values: Values }[]} items
 * @returns {import("./tables.js").Part<{ values: Values }>}
 */
export function variedPart(keys, items) {
  const columns = ordered(keys).map((key) => {
    const all = [...new Set(items.map(({ values }) => values[key]))];
    const isClear = new Set(all.map((value) => fileName(key, value) ?? value)).size === all.length;
    const cell = (/** @type {{ values: Values }} */ { values: { [key]: value } }) => {
      const name = isClear && fileName(key, value);
      return name ? html`<span title=${valueText(value)}>${name}</span>` : value !== undefined && valueText(value);
    };
    return { title: key, label: key, classes: "value", cell };
  });
  if (columns.length <= COLUMNS_MAX) return { title: "Varied", columns };
  const cell = (/** @type {{ values: Values }} */ item) =>
    joined(
      columns.filter((it) => it.cell(item)).map((it) => html`<span class="muted">${it.title}</span> ${it.cell(item)}`),
    );
  return { columns: [{ title: "Varied", classes: "values", cell }] };
}
