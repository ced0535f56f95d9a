// The address holds the view, so that a link or a reload shows the same.
import { Store } from "./render.js";

/** @typedef {Record<string, string | number | boolean | string[] | null | undefined>} Keys */

export const query = new URLSearchParams(location.search);
/** Changes with `query`. */
export const search = new Store(location.search);
/** The name or the reference in the path, still encoded. */
export const pathName = location.pathname.split("/").at(-1);

/** @param {string} key */
export const wholeNumber = (key) => (/^\d{1,15}$/.test(query.get(key) ?? "") ? Number(query.get(key)) : null);

/** @param {string} key */
export const listed = (key) => (query.get(key) ?? "").split(",").filter(Boolean);

export const offset = () => wholeNumber("offset") ?? 0;

/**
 * Sets keys of a query. A list repeats its key, and null removes it.
 * @param {Keys} values
 */
export function parameters(values, all = new URLSearchParams()) {
  for (const [key, value] of Object.entries(values)) {
    all.delete(key);
    for (const one of [value ?? []].flat()) all.append(key, String(one));
  }
  return all;
}

/**
 * Changes the view.
 * @param {Keys} view
 */
export function remember(view) {
  const text = `?${parameters(view, query)}`.replace(/\?$/, "").replaceAll("%2C", ",");
  history.replaceState(null, "", `${location.pathname}${text}${location.hash}`);
  search.set(text);
}

/**
 * Changes what a list has, and returns to its first page.
 * @param {Keys} view
 */
export const refilter = (view) => remember({ offset: null, ...view });

/** @param {string[]} keys */
export const remembered = (...keys) => Object.fromEntries(keys.map((key) => [key, query.getAll(key)]));

/**
 * @template T
 * @param {T[]} list
 * @param {T} item
 */
export const toggled = (list, item) => (list.includes(item) ? list.filter((other) => other !== item) : [...list, item]);
