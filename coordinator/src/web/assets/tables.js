// Tables that are made from columns, and lists that the coordinator sends in pages.

const PAGE_ROWS = 50;
const STATUS_COLOURS = { running: "good", stopping: "warn", stopped: "warn", failed: "bad", cancelled: "muted" };

/** Shows the word for a sweep or a pipeline. */
export const statusWord = ({ status }) => html`<span class="${STATUS_COLOURS[status]}">${status}</span>`;

/**
 * Shows one row for each item, which becomes a block on a narrow screen. A column has a `title`, a `cell` for an item,
 * and may have `classes` and a `label`.
 */
export function stackedTable(kind, columns, items) {
  const heading = ({ title, classes }) => html`<th role="columnheader" class="${classes}">${title}</th>`;
  const row = (item) =>
    columns.map(
      ({ cell, classes, label }) =>
        html`<td role="cell" class="${classes}" ${label && html`data-label="${label}"`}>${cell(item)}</td>`,
    );
  return html`<table role="table" class="stack ${kind}"><thead><tr role="row">${columns.map(heading)}</tr></thead>
    <tbody>${items.map((item) => html`<tr role="row">${row(item)}</tr>`)}</tbody></table>`;
}

/**
 * Shows one row for each item, with the `attributes` of that item. A part has `columns`, and may have a `title` above
 * them. A column is as in `stackedTable`, and may have a `hint`. Those that are `false` are left out.
 */
export function partedTable(label, allParts, items, attributes) {
  const parts = allParts
    .map((it) => ({ ...it, columns: it.columns.filter(Boolean) }))
    .filter((it) => it.columns.length);
  const columns = parts.flatMap((part) => part.columns);
  const above = ({ title, columns: { length } }) =>
    title ? html`<th colspan="${length}"><span>${title}</span></th>` : html`<td colspan="${length}"></td>`;
  const heading = ({ title, classes, hint }) =>
    html`<th class="${classes}" ${hint && html`title="${hint}"`}>${title}</th>`;
  const row = (item) => columns.map(({ cell, classes }) => html`<td class="${classes}">${cell(item)}</td>`);
  const body = items.map((item) => html`<tr ${attributes(item)}>${row(item)}</tr>`);
  return scrollTable(label, columns.map(heading), body, parts.map(above));
}

/** Starts the page of `sweeps` or `pipelines`. `table` shows a part of the list, and `hint` stands for an empty one. */
export function startList(kind, table, hint) {
  const after = query.get("after");
  start(capital(kind), `/api/${kind}?${parameters({ limit: PAGE_ROWS, after })}`, ({ [kind]: items, total, next }) => {
    const newest = after && html`<a class="button" href="/${kind}">Newest</a>`;
    const older = next && html`<a class="button" href="/${kind}?${parameters({ after: next })}">Older ${kind}</a>`;
    const links = html`<div class="actions pages">${newest}${older}<span class="muted">${number(items.length)} of ${number(total)}</span></div>`;
    fill(
      "#main",
      html`<div class="head"><div><h1>${capital(kind)}</h1></div></div>
        ${total ? table(items) : html`<p class="empty">${prose(hint)}</p>`}${(newest || older) && links}`,
    );
  });
}
