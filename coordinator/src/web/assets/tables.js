// Tables that are made from columns, and the pages of long lists. A row becomes a block on a narrow screen.
import { number } from "./format.js";
import { html } from "./render.js";

/**
 * @template T
 * @typedef {object} Column
 * @property {string} title
 * @property {(item: T) => Shown} cell
 * @property {string} [classes]
 * @property {string} [label] What a narrow screen says before the cell.
 * @property {string} [hint]
 */

/**
 * @template T
 * @typedef {object} Part
 * @property {string | false} [title] Heading above the columns.
 * @property {(Column<T> | false)[]} columns
 */

/**
 * @template T
 * @param {Column<T>[]} columns
 */
export const headings = (columns) =>
  html`<tr role="row">${columns.map((it) => html`<th role="columnheader" class=${it.classes} title=${it.hint}>${it.title}</th>`)}</tr>`;

/**
 * @template T
 * @param {Column<T>[]} columns
 * @param {T} item
 */
export const cells = (columns, item) =>
  columns.map((it) => html`<td role="cell" class=${it.classes} data-label=${it.label}>${it.cell(item)}</td>`);

/**
 * @template T
 * @param {string} kind
 * @param {Column<T>[]} columns
 * @param {T[]} items
 * @param {(item: T) => unknown} keyOf Tells the rows apart, so that each keeps its elements when it moves.
 */
export const stackedTable = (kind, columns, items, keyOf) =>
  html`<table role="table" class="stack ${kind}"><thead>${headings(columns)}</thead>
    <tbody>${items.map((item) => html`<tr role="row" key=${keyOf(item)}>${cells(columns, item)}</tr>`)}</tbody></table>`;

/**
 * @template T
 * @param {string} label
 * @param {Part<T>[]} allParts
 * @param {T[]} items
 * @param {(item: T, index: number) => object} attributes Those of a row, with its `key`.
 */
export function partedTable(label, allParts, items, attributes) {
  const parts = allParts
    .map(({ title, columns }) => ({ title, columns: columns.filter((it) => it !== false) }))
    .filter((it) => it.columns.length);
  const columns = parts.flatMap((part) =>
    part.columns.map((it) => ({
      label: [part.title, it.title].filter(Boolean).join(" "),
      ...it,
      classes: `inline ${it.classes ?? ""}`,
    })),
  );
  const above = parts.map(({ title, columns: { length } }) =>
    title
      ? html`<th role="columnheader" colspan=${length}><span>${title}</span></th>`
      : html`<td role="cell" colspan=${length}></td>`,
  );
  return html`<div class="scroll" tabindex="0" role="region" aria-label=${label}><table role="table" class="stack dense compared">
    <thead>${parts.some((it) => it.title) && html`<tr role="row" class="parts">${above}</tr>`}${headings(columns)}</thead>
    <tbody>${items.map((item, index) => html`<tr role="row" ...${attributes(item, index)}>${cells(columns, item)}</tr>`)}</tbody></table></div>`;
}

/**
 * Shows a table without headings above its columns, whose rows do not move.
 * @template T
 * @param {string} label
 * @param {(Column<T> | false)[]} columns
 * @param {T[]} items
 */
export const scrollTable = (label, columns, items) => partedTable(label, [{ columns }], items, () => ({}));

/**
 * Shows the buttons for the pages of a list. `go` gets the offset of a page.
 * @param {string} name
 * @param {{ offset: number, limit: number, total: number, count?: number }} page
 * @param {(offset: number) => void} go
 */
export function pager(name, { offset, limit, total, count = limit }, go) {
  /** @type {(text: string, to: number, isThere: boolean) => Shown} */
  const button = (text, to, isThere) =>
    html`<button id="${name}-${text.toLowerCase()}" aria-disabled=${!isThere} onClick=${() => isThere && go(to)}>${text}</button>`;
  const previous = button("Previous", Math.max(0, Math.min(offset, total) - limit), offset > 0);
  const range = `${number(offset + 1)} to ${number(Math.min(total, offset + count))} of ${number(total)}`;
  return (
    (offset > 0 || total > count) &&
    html`<p class="more actions">${previous}${button("Next", offset + count, offset + count < total)}
      ${offset < total && html`<span class="muted">${range}</span>`}</p>`
  );
}
