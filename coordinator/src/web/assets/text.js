// Messages of the coordinator, and users' texts and conversations.
import { html } from "./render.js";

/**
 * Shows control characters by their numbers, so that none hides or reorders text.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, (it) => `\\u{${it.codePointAt(0)?.toString(16)}}`);

/**
 * Shows a message, with its `code` in the font for code.
 * @param {string | null | undefined} text
 */
export const prose = (text) =>
  visible(text ?? "")
    .split("`")
    .map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

/** @param {string | null | undefined} text */
export const said = (text) =>
  text?.trim() ? html`<p class="said">${visible(text)}</p>` : html`<p class="muted"><i>empty</i></p>`;

/** @param {Error} error */
export const problem = (error) => html`<p class="bad" role="alert">${prose(error.message)}</p>`;

/** @param {string[]} texts */
export const warningLines = (texts) => texts.map((text) => html`<p class="warn">${prose(text)}</p>`);

/**
 * Puts `separator` between items.
 * @param {Shown[]} items
 */
export const joined = (items, separator = ", ") => items.map((item, index) => html`${index > 0 && separator}${item}`);

/** @param {unknown} value */
export const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/**
 * Writes the JSON of a recipe as YAML.
 * @param {string} json
 */
export function yaml(json) {
  /** @param {unknown} value */
  const isPlain = (value) =>
    typeof value === "string" &&
    !/[:#{}[\],&*?|<>=!%@`'"\n]|^\s|\s$|^$|^(true|false|null|~)$/i.test(value) &&
    Number.isNaN(Number(value));
  return Object.entries(JSON.parse(json))
    .map(([key, value]) => `${key}: ${isPlain(value) ? value : JSON.stringify(value)}`)
    .join("\n");
}

/**
 * Returns the references to images anywhere in a value of a row.
 * @param {unknown} value
 * @returns {Values[]}
 */
export function imagesIn(value) {
  if (!value || typeof value !== "object") return [];
  const isImage = "blake3" in value && /^[0-9a-f]{64}$/.test(String(value.blake3));
  return isImage ? [value] : Object.values(value).flatMap(imagesIn);
}

/**
 * @param {number} job The job that has the images.
 * @param {Values[]} images
 */
export function thumbnails(job, images) {
  /** @type {(image: Values, index: number) => Shown} */
  const thumbnail = ({ blake3, path }, index) =>
    html`<img loading="lazy" decoding="async" src="/api/jobs/${job}/images/${blake3}" alt=${typeof path === "string" ? `Image ${path}` : `Image ${index + 1} of the row`} />`;
  return images.length > 0 && html`<div class="thumbnails">${images.map(thumbnail)}</div>`;
}

/** @param {any} call Any value of a row. */
const callText = (call) =>
  call?.function ? `${call.function.name}(${asText(call.function.arguments ?? {})})` : asText(call);

/**
 * Shows each message beside its role, and a call as `name(arguments)`.
 * @param {Message[]} messages
 */
export const turns = (messages) =>
  messages.map(({ role, content, tool_calls: calls }) => {
    const lines = [asText(content ?? ""), ...[calls ?? []].flat().map(callText)].filter(Boolean);
    return html`<div class="turn"><span class="muted small">${visible(asText(role))}</span>${said(lines.join("\n"))}</div>`;
  });
