// One registered model: its aliases, its versions with their scores, and how to use it.
import { drawAliases } from "./model-aliases.js";
import { stackedTable } from "./tables.js";
import { moment } from "./times.js";

const PAGE_ROWS = 25;
/** Scores of an evaluation that a cell has. The main one comes first. */
const SCORES_MAX = 4;
const ROUTE = `/api/registry/${location.pathname.split("/").pop()}`;

let model;

const orDash = (value) => (value === null || value === "" ? "–" : visible(String(value)));
const jobOrText = (job, text) =>
  model.readable_jobs.includes(job) ? html`<a href="/jobs/${job}">${visible(text)}</a>` : visible(text);
const score = ({ name, value }) => `${visible(name)} ${loss(value)}`;

function testLines({ job, data, rows, settings, scores, base_scores, mark, kept }) {
  const [main, ...others] = scores.slice(0, SCORES_MAX);
  const ofBase = Object.hasOwn(base_scores, main.name) && ` (base ${loss(base_scores[main.name])})`;
  const remarks = [mark, !kept && `only the readers of job ${job} see these`].filter(Boolean);
  return html`<div class="test"><b>${score(main)}</b>${ofBase}${others.map((other) => `, ${score(other)}`)}
    <p class="muted small">on ${jobOrText(job, data)}, ${visible([many(rows, "row"), ...settings].join(", "))}</p>
    ${remarks.map((remark) => html`<div class="warn small">${visible(remark)}</div>`)}</div>`;
}

const VERSION_COLUMNS = [
  {
    title: "Version",
    label: "version",
    cell: (it) => html`<b>${it.version}</b> ${it.aliases.map((alias) => html`<span class="tag">${alias}</span> `)}`,
  },
  {
    title: "From",
    label: "from",
    cell: (it) => html`${jobOrText(it.job, it.from)}<div class="muted small">${it.kind}, ${size(it.bytes)}</div>`,
  },
  { title: "Base", label: "base", cell: (it) => orDash(it.base) },
  { title: "Validation", label: "validation", cell: (it) => (it.validation.length ? score(it.validation[0]) : "–") },
  { title: "Test scores", label: "test", cell: (it) => (it.tests.length ? it.tests.map(testLines) : "–") },
  {
    title: "Registered",
    cell: (it) => html`${moment(it.registered_ms)}<div class="muted small">${visible(it.author)}</div>`,
  },
  { title: "Note", classes: "note", cell: (it) => it.note && said(it.note) },
];

const HISTORY_COLUMNS = [
  { title: "Alias", classes: "inline", cell: (move) => html`<b>${move.alias}</b>` },
  { title: "From", classes: "inline", label: "from", cell: (move) => orDash(move.from) },
  { title: "To", classes: "inline", label: "to", cell: (move) => move.to ?? "removed" },
  { title: "User", classes: "inline", cell: (move) => orDash(move.user) },
  { title: "Time", classes: "inline", cell: (move) => moment(move.at_ms) },
  { title: "Evidence", cell: (move) => move.evidence.map((line) => html`<p class="test">${visible(line)}</p>`) },
];

/** Fills the element `#key` with the page of `model[key]` that the address names. */
function drawPage(key, columns, hint) {
  const all = model[key];
  const offset = wholeNumber(key) ?? 0;
  const table = all.length
    ? stackedTable("models", columns, all.slice(offset, offset + PAGE_ROWS))
    : html`<p class="empty">${hint}</p>`;
  fill(`#${key}`, html`${table}${pager(key, offset, PAGE_ROWS, all.length)}`).onclick = ({ target }) => {
    const wanted = target.closest("button")?.dataset.offset;
    if (!wanted) return;
    remember({ [key]: wanted });
    drawPage(key, columns, hint);
  };
}

/** Shows commands for the alias `prod`, or else for the first alias or the newest version. */
function usage({ name, aliases, versions }) {
  const revision = Object.hasOwn(aliases, "prod") ? "prod" : (Object.keys(aliases)[0] ?? versions[0].version);
  const reference = `model:${name}@${revision}`;
  const examples = [
    ["In a terminal", `fleetune chat ${reference}\nfleetune adapters pull ${reference} --out ${name}`],
    ["With OpenAI's client, after `fleetune env`", `client.chat.completions.create(model="${reference}", messages=…)`],
    [
      "With Hugging Face's libraries",
      // With an alias, `snapshot_download` would return its cached version after any error.
      [
        `hub = {"endpoint": "${location.origin}", "token": …}`,
        `commit = HfApi(**hub).model_info("models/${name}", revision="${revision}").sha`,
        `snapshot_download("models/${name}", revision=commit, **hub)`,
      ].join("\n"),
    ],
  ];
  return examples.map(([title, code]) => html`<h3>${prose(title)}</h3><pre class="recipe wrap">${code}</pre>`);
}

function draw(reply) {
  model = reply;
  const owner = model.owner && `, owned by ${visible(model.owner)}`;
  fill("#facts", `${many(model.versions.length, "version")}${owner}`);
  fill(
    "#warnings",
    model.warnings.map((text) => html`<p class="warn">${prose(visible(text))}</p>`),
  );
  drawAliases(model, async (change) => draw(await api(`${ROUTE}/aliases`, change)));
  drawPage("versions", VERSION_COLUMNS, "No versions.");
  drawPage("history", HISTORY_COLUMNS, "No alias has been set.");
  fill("#usage", usage(model));
}

start("Models", ROUTE, (first) => {
  const section = (id, title) =>
    html`<section aria-labelledby="${id}-title"><div class="title"><h2 id="${id}-title">${title}</h2></div><div id="${id}"></div></section>`;
  document.title = `${first.name} · Fleetune`;
  fill(
    "#main",
    html`<div class="head"><div><h1>${first.name}</h1><p class="muted" id="facts"></p><div id="warnings"></div></div></div>
      ${section("aliases", "Aliases")}${section("versions", "Versions")}
      ${section("history", "History of the aliases")}${section("usage", "Use it")}`,
  );
  draw(first);
});
