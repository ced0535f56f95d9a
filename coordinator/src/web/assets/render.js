// Preact with htm's templates. `html` shows every value as text, and a view changes only the elements that differ.
import htm from "./htm.min.js";
import { h } from "./preact.min.js";
import { useLayoutEffect, useState } from "./preact-hooks.min.js";

export { render } from "./preact.min.js";
export { useEffect, useLayoutEffect, useRef, useState } from "./preact-hooks.min.js";

/** @type {(parts: TemplateStringsArray, ...values: unknown[]) => Shown} */
export const html = htm.bind(h);

/**
 * Joins the names of classes, and leaves out all that is no text.
 * @param {unknown[]} names
 */
export const classes = (...names) => names.filter((name) => name && typeof name === "string").join(" ") || undefined;

/**
 * A value that several components show.
 * @template T
 */
export class Store {
  /** @type {Set<() => void>} */
  #listeners = new Set();

  /** @param {T} value */
  constructor(value) {
    this.value = value;
  }

  /** @param {T} value */
  set(value) {
    if (value === this.value) return;
    this.value = value;
    for (const listener of this.#listeners) listener();
  }

  /** Returns the value, and draws the calling component again when it changes. */
  use() {
    const [, redraw] = useState(this.value);
    useLayoutEffect(() => {
      const listener = () => redraw(() => this.value);
      this.#listeners.add(listener);
      listener();
      return () => void this.#listeners.delete(listener);
    }, []);
    return this.value;
  }
}

/**
 * Returns a `ref` for an element, and that element's width.
 * @returns {[(element: Element | null) => void, number]}
 */
export function useWidth() {
  const [element, setElement] = useState(/** @type {Element | null} */ (null));
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    if (!element) return;
    const observer = new ResizeObserver(() => requestAnimationFrame(() => setWidth(element.clientWidth)));
    observer.observe(element);
    setWidth(element.clientWidth);
    return () => observer.disconnect();
  }, [element]);
  return [setElement, width];
}

/** @param {Event} event */
export const controlOf = (event) => /** @type {HTMLInputElement} */ (event.currentTarget);
