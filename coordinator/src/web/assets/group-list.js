// One page of the sweeps or of the pipelines, newest first.
import { parameters, query } from "./address.js";
import { capital, number } from "./format.js";
import { useLive } from "./live.js";
import { html } from "./render.js";
import { mount, page } from "./shell.js";
import { prose } from "./text.js";

const PAGE_ROWS = 50;

/**
 * @template {Group} T
 * @template {"sweeps" | "pipelines"} K
 * @param {K} kind
 * @param {(items: T[]) => Shown} table
 * @param {string} hint What stands for an empty list.
 */
export function mountList(kind, table, hint) {
  const after = query.get("after");
  /** @param {Record<K, T[]> & { total: number, next: string | null }} reply */
  const view = (reply) => {
    const { total, next } = reply;
    const newest = after && html`<a class="button" href="/${kind}">Newest</a>`;
    const older = next && html`<a class="button" href="/${kind}?${parameters({ after: next })}">Older ${kind}</a>`;
    const links = html`<div class="actions pages">${newest}${older}<span class="muted">${number(reply[kind].length)} of ${number(total)}</span></div>`;
    return html`<div class="head"><div><h1>${capital(kind)}</h1></div></div>
      ${total ? table(reply[kind]) : html`<p class="empty">${prose(hint)}</p>`}${(newest || older) && links}`;
  };
  mount(capital(kind), () => page(useLive(`/api/${kind}?${parameters({ limit: PAGE_ROWS, after })}`), view));
}
