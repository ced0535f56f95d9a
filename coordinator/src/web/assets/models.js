// The registered models by name, one page at a time.
import { offset, parameters, query, remember } from "./address.js";
import { searchField } from "./controls.js";
import { many, number } from "./format.js";
import { addressOf } from "./job-names.js";
import { useLive } from "./live.js";
import { html } from "./render.js";
import { mount, page } from "./shell.js";
import { pager, stackedTable } from "./tables.js";
import { joined, prose, visible } from "./text.js";
import { ago } from "./times.js";

const PAGE_ROWS = 50;

/** @type {import("./tables.js").Column<ModelLine>[]} */
const COLUMNS = [
  {
    title: "Model",
    cell: ({ name, owner }) =>
      html`<a href=${addressOf("models", name)}><b>${name}</b></a><div class="muted small">${visible(owner)}</div>`,
  },
  {
    title: "Aliases",
    cell: ({ aliases }) =>
      joined(
        Object.entries(aliases).map(([alias, version]) => html`<span class="tag">${alias}: version ${version}</span>`),
        " ",
      ),
  },
  { title: "Newest", classes: "inline", label: "newest", cell: (model) => model.latest },
  { title: "Versions", classes: "inline", label: "versions", cell: (model) => number(model.versions) },
  { title: "Kind", classes: "inline", cell: (model) => model.kind },
  { title: "Base", cell: (model) => visible(model.base) },
  { title: "Updated", classes: "n muted", cell: (model) => ago(model.updated_ms) },
];

/** @param {{ models: ModelLine[], total: number }} reply */
function view({ models, total }) {
  const hint = query.has("find")
    ? "No model matches."
    : "No model yet. “Register” on a job's page makes its result one.";
  const table = total
    ? stackedTable("models", COLUMNS, models, (it) => it.name)
    : html`<p class="empty">${prose(hint)}</p>`;
  return html`<div class="head"><div><h1 id="count">${many(total, "model")}</h1><p class="muted">Every user of the fleet can use them.</p></div></div>
    <div class="filters" role="search">${searchField("Name, alias, owner or base")}</div>
    <section id="list">${table}${pager("models", { offset: offset(), limit: PAGE_ROWS, total }, (to) => remember({ offset: to }))}</section>`;
}

mount("Models", () =>
  page(useLive(`/api/registry?${parameters({ limit: PAGE_ROWS, offset: offset(), find: query.get("find") })}`), view),
);
