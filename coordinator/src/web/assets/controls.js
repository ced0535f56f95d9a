// Controls whose state is in the address.
import { listed, query, refilter, toggled } from "./address.js";
import { controlOf, html } from "./render.js";

/**
 * Shows a choice among values with their texts.
 * @param {{ id: string, label: string, value: unknown, disabled?: boolean }} attributes
 * @param {unknown[][]} choices
 * @param {(value: string) => void} choose
 */
export const select = ({ id, label, value, disabled }, choices, choose) =>
  html`<select id=${id} aria-label=${label} value=${String(value)} disabled=${disabled} onChange=${(/** @type {Event} */ event) => choose(controlOf(event).value)}>
    ${choices.map(([own, text]) => html`<option key=${own} value=${own}>${text}</option>`)}</select>`;

/**
 * Shows the choice of a list's filter, whose key is `id`.
 * @param {string} id
 * @param {string} label
 * @param {string[][]} choices
 */
export const filterSelect = (id, label, choices) =>
  select({ id, label, value: query.get(id) ?? "" }, choices, (value) => refilter({ [id]: value || null }));

/** @param {string} placeholder */
export const searchField = (placeholder) =>
  html`<input id="find" type="search" aria-label="Find" placeholder=${placeholder} autocomplete="off" value=${query.get("find") ?? ""}
    onInput=${(/** @type {Event} */ event) => refilter({ find: controlOf(event).value || null })} />`;

/**
 * Shows buttons that filter a list by tags. `place` tells their ids apart.
 * @param {string[]} tags
 * @param {string | number} place
 */
export const tagButtons = (tags, place) =>
  tags.map((tag) => {
    const toggle = () => refilter({ tag: toggled(listed("tag"), tag).join() || null });
    return html`<button key=${tag} class="tag" id="tag-${place}-${tag}" aria-pressed=${listed("tag").includes(tag)} onClick=${toggle}>${tag}</button>`;
  });

/** @param {string[]} tags */
export const tagFilter = (tags) =>
  html`<div class="filters" id="tags" role="group" aria-label="Filter by tag">${tagButtons([...new Set([...tags, ...listed("tag")])].sort(), "all")}</div>`;
