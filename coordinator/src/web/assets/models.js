// The registered models by name, one page at a time.
import { stackedTable } from "./tables.js";

const PAGE_ROWS = 50;

const offset = () => wholeNumber("offset") ?? 0;
const request = () => `/api/registry?${parameters({ limit: PAGE_ROWS, offset: offset(), find: query.get("find") })}`;

const link = ({ name }) => html`<a href="/models/${encodeURIComponent(name)}"><b>${name}</b></a>`;
const aliasTags = ({ aliases }) =>
  Object.entries(aliases).map(([alias, version]) => html`<span class="tag">${alias}: version ${version}</span> `);
const COLUMNS = [
  { title: "Model", cell: (model) => html`${link(model)}<div class="muted small">${visible(model.owner)}</div>` },
  { title: "Aliases", cell: aliasTags },
  { title: "Newest", classes: "inline", label: "newest", cell: (model) => model.latest },
  { title: "Versions", classes: "inline", label: "versions", cell: (model) => number(model.versions) },
  { title: "Kind", classes: "inline", cell: (model) => model.kind },
  { title: "Base", cell: (model) => visible(model.base) },
  { title: "Updated", classes: "n muted", cell: (model) => ago(model.updated_ms) },
];

function draw({ models, total }) {
  const hint = query.has("find")
    ? "No model matches."
    : "No model yet. `fleetune model register JOB NAME` registers a result.";
  const table = total ? stackedTable("models", COLUMNS, models) : html`<p class="empty">${prose(hint)}</p>`;
  $("#count").textContent = many(total, "model");
  fill("#list", html`${table}${pager("models", offset(), PAGE_ROWS, total)}`);
}

const reload = reloader(
  async () => {
    const asked = request();
    const reply = await api(asked);
    if (asked === request()) draw(reply);
  },
  (error) => fill("#list", problem(error)),
);

function change(view) {
  remember({ offset: null, ...view });
  reload();
}

start("Models", request(), (first) => {
  fill(
    "#main",
    html`<div class="head"><div><h1 id="count"></h1><p class="muted">Every user of the fleet can use them.</p></div></div>
      <div class="filters" role="search"><label class="hidden" for="find">Find models</label>
        <input id="find" type="search" placeholder="Name, alias, owner or base" value="${query.get("find")}" autocomplete="off"></div>
      <section id="list"></section>`,
  );
  draw(first);
  $("#find").oninput = ({ target }) => change({ find: target.value.trim() || null });
  $("#list").onclick = ({ target }) => {
    const wanted = target.closest("button")?.dataset.offset;
    if (wanted) change({ offset: wanted });
  };
});
