// What surrounds every view: the top bar, the line of an outage, the footer and the actions.
import { ActionButton, Actions } from "./actions.js";
import { search } from "./address.js";
import { clock } from "./format.js";
import { may, outage, visitor, watchFleet } from "./live.js";
import { classes, html, render, useEffect } from "./render.js";
import { problem } from "./text.js";

const PAGES = [
  ["/", "Fleet"],
  ["/jobs", "Jobs"],
  ["/sweeps", "Sweeps"],
  ["/pipelines", "Pipelines"],
  ["/results", "Adapters"],
  ["/models", "Models"],
];
const LOADING = html`<p class="muted">Loading…</p>`;

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  try {
    localStorage.theme = dataset.theme;
  } catch {
    // The browser forbids storage.
  }
}

/** @type {import("./actions.js").Work} */
async function signOut(send) {
  await send("/api/logout");
  return { text: "You are signed out.", next: "/sign-in" };
}

function OutageLine() {
  const lost = outage.use();
  const state = lost && visitor.value ? ` The page shows the state of ${clock(lost.since)}.` : "";
  // A screen reader would read an alert again whenever its seconds change.
  return html`<p class="lost" id="lost" role="alert" hidden=${!lost}>The coordinator has not answered<span aria-hidden="true"> for ${Math.round((lost?.ms ?? 0) / 1000)} s</span>.${state}</p>`;
}

/** @param {{ here: string, View: () => Shown }} props */
function Shell({ here, View }) {
  const who = visitor.use();
  search.use();
  const link = (/** @type {string[]} */ [href, name]) =>
    html`<a href=${href} aria-current=${here === name ? "page" : undefined}>${name}</a>`;
  const footer =
    who?.name &&
    html`<footer><span>Signed in as ${who.name} (${who.role})</span><${ActionButton} id="leave" kind="plain small" work=${signOut}>Sign out<//></footer>`;
  return html`<a class="skip" href="#main">Skip to content</a>
    <svg width="0" height="0" aria-hidden="true" class="hidden"><pattern id="hatch" width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><rect width="5" height="5"/><path d="M0 0V5"/></pattern></svg>
    <header class="bar"><a class="brand" href="/">Fleetune</a>
      <nav aria-label="Pages">${PAGES.map(link)}</nav><span class="grow"></span>
      ${may() && html`<a class=${classes("button", here !== "New job" && "primary")} href="/new">New job</a>`}
      <button class="icon plain" id="theme" aria-label="Switch between light and dark" title="Light or dark" onClick=${switchTheme}><svg width="16" height="16" aria-hidden="true"><circle cx="8" cy="8" r="6.25" fill="none" stroke="currentColor" stroke-width="1.5"/><path d="M8 2a6 6 0 0 1 0 12z" fill="currentColor"/></svg></button>
    </header><${OutageLine} /><main id="main">${who ? html`<${View} />` : LOADING}</main>${footer}<${Actions} />`;
}

/** @param {Shown} content */
export function fillBody(content) {
  document.body.replaceChildren();
  render(content, document.body);
  // "Back" may restore a page whose action was under way.
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
}

/**
 * Shows a view. `here` is its entry in the top bar.
 * @param {string} here
 * @param {() => Shown} View
 */
export function mount(here, View) {
  fillBody(html`<${Shell} here=${here} View=${View} />`);
  watchFleet();
}

/** @param {string} title */
export function useTitle(title) {
  useEffect(() => {
    document.title = `${title} · Fleetune`;
  }, [title]);
}

/**
 * Shows a part of a page once it is loaded, and its error unless the line of an outage has that.
 * @template T
 * @param {import("./live.js").Live<T>} live
 * @param {(data: T) => Shown} view
 */
export const part = ({ data, error }, view) =>
  html`${error && error.status !== 0 && problem(error)}${data !== undefined && view(data)}`;

/**
 * Does the same for a whole page.
 * @template T
 * @param {import("./live.js").Live<T>} live
 * @param {(data: T) => Shown} view
 */
export function page(live, view) {
  if (live.data !== undefined) return part(live, view);
  if (!live.error || live.error.status === 0) return LOADING;
  return html`<div class="head"><div><h1>This page cannot be shown</h1>${problem(live.error)}</div></div>`;
}

/**
 * Shows a section below its heading. `aside` stands at the heading's other end.
 * @param {string} id
 * @param {Shown} title
 * @param {Shown} content
 * @param {Shown} [aside]
 */
export const section = (id, title, content, aside) =>
  html`<section id=${id} aria-labelledby=${`${id}-title`}><div class="title"><h2 id=${`${id}-title`}>${title}</h2>${aside}</div>${content}</section>`;

/** @param {Shown} text */
export const remark = (text) => html`<span class="muted small">${text}</span>`;
