// First rows that a generation job has written.
import { useLive } from "./live.js";
import { html } from "./render.js";
import { linesOf, send } from "./requests.js";
import { part, remark, section } from "./shell.js";
import { scrollTable } from "./tables.js";
import { asText, imagesIn, said, thumbnails, turns, visible } from "./text.js";

const ROWS = 10;

/**
 * Reads no more of a JSONL file than its first rows.
 * @param {string} path
 * @param {RequestInit} options
 */
async function firstRows(path, options) {
  /** @type {Values[]} */
  const rows = [];
  for await (const line of linesOf(await send(path, options))) {
    if (rows.push(JSON.parse(line)) === ROWS) break;
  }
  return rows;
}

/**
 * Shows a conversation as turns, the schemas of tools by their names, and any other value as text.
 * @param {unknown} value
 */
function words(value) {
  if (!Array.isArray(value) || !value.length) return said(asText(value));
  if (value.every((it) => it?.role)) return turns(value);
  return said(
    value.every((it) => it?.function?.parameters) ? value.map((it) => it.function.name).join(", ") : asText(value),
  );
}

/**
 * @param {number} job
 * @param {unknown} value
 */
function cell(job, value) {
  const images = imagesIn(value);
  const hasOnlyImages = images.length > 0 && [value].flat().every((it) => images.some((image) => image === it));
  return value !== undefined && html`${thumbnails(job, images)}${!hasOnlyImages && words(value)}`;
}

/** @param {{ job: number, path: string }} props */
export function GeneratedRows({ job, path }) {
  return part(useLive(path, { load: firstRows, isFixed: true }), (rows) => {
    const columns = [...new Set(rows.flatMap(Object.keys))].map((key) => ({
      title: visible(key),
      classes: "generated",
      cell: (/** @type {Values} */ row) => cell(job, row[key]),
    }));
    const content = rows.length
      ? scrollTable("Generated rows", columns, rows)
      : html`<p class="empty">The first file has no row.</p>`;
    return section(
      "outcome",
      "First rows",
      content,
      remark(html`<code>fleetune generate --job ${job} --out rows.jsonl</code> downloads all`),
    );
  });
}
