// One registered model: its aliases, its versions with their scores, and how to use it.
import { pathName, remember, wholeNumber } from "./address.js";
import { loss, many, size } from "./format.js";
import { may, useLive } from "./live.js";
import { aliasList } from "./model-aliases.js";
import { testVersions } from "./model-promotion.js";
import { html } from "./render.js";
import { mount, page, section, useTitle } from "./shell.js";
import { pager, stackedTable } from "./tables.js";
import { joined, prose, said, visible, warningLines } from "./text.js";
import { moment } from "./times.js";

const PAGE_ROWS = 25;
/** Scores of an evaluation that a cell has. The main one comes first. */
const SCORES_MAX = 4;

/** @param {string | number | null} value */
const orDash = (value) => (value === null || value === "" ? "–" : visible(String(value)));

/** @param {NamedScore} score */
const scoreText = ({ name, value }) => `${visible(name)} ${loss(value)}`;

/**
 * @param {Model} model
 * @param {number | null} job
 * @param {string} text
 */
const jobOrText = ({ readable_jobs }, job, text) =>
  job !== null && readable_jobs.includes(job) ? html`<a href="/jobs/${job}">${visible(text)}</a>` : visible(text);

/**
 * @param {Model} model
 * @param {VersionTest} test
 */
function testLines(model, { job, data, rows, settings, scores, base_scores, mark, kept }) {
  const [main, ...others] = scores.slice(0, SCORES_MAX);
  const ofBase = Object.hasOwn(base_scores, main.name) && ` (base ${loss(base_scores[main.name])})`;
  const remarks = [...(mark ? [mark] : []), ...(kept ? [] : [`only the readers of job ${job} see these`])];
  return html`<div class="test" key=${job}><b>${scoreText(main)}</b>${ofBase}${others.map((other) => `, ${scoreText(other)}`)}
    <p class="muted small">on ${jobOrText(model, job, data)}, ${visible([many(rows, "row"), ...settings].join(", "))}</p>
    ${remarks.map((remark) => html`<div class="warn small">${visible(remark)}</div>`)}</div>`;
}

/**
 * @param {Model} model
 * @returns {import("./tables.js").Column<Version>[]}
 */
const versionColumns = (model) => [
  {
    title: "Version",
    label: "version",
    cell: (it) =>
      joined([html`<b>${it.version}</b>`, ...it.aliases.map((alias) => html`<span class="tag">${alias}</span>`)], " "),
  },
  {
    title: "From",
    label: "from",
    cell: (it) =>
      html`${jobOrText(model, it.job, it.from)}<div class="muted small">${it.kind}, ${size(it.bytes)}</div>`,
  },
  { title: "Base", label: "base", cell: (it) => orDash(it.base) },
  {
    title: "Validation",
    label: "validation",
    cell: (it) => (it.validation.length ? scoreText(it.validation[0]) : "–"),
  },
  {
    title: "Test scores",
    label: "test",
    cell: (it) => (it.tests.length ? it.tests.map((test) => testLines(model, test)) : "–"),
  },
  {
    title: "Registered",
    cell: (it) => html`${moment(it.registered_ms)}<div class="muted small">${visible(it.author)}</div>`,
  },
  { title: "Note", classes: "note", cell: (it) => it.note && said(it.note) },
];

/** @type {import("./tables.js").Column<AliasMove>[]} */
const HISTORY_COLUMNS = [
  { title: "Alias", classes: "inline", cell: (move) => html`<b>${move.alias}</b>` },
  { title: "From", classes: "inline", label: "from", cell: (move) => orDash(move.from) },
  { title: "To", classes: "inline", label: "to", cell: (move) => move.to ?? "removed" },
  { title: "User", classes: "inline", cell: (move) => orDash(move.user) },
  { title: "Time", classes: "inline", cell: (move) => moment(move.at_ms) },
  { title: "Evidence", cell: (move) => move.evidence.map((line) => html`<p class="test">${visible(line)}</p>`) },
];

/**
 * Shows the page of a list that the address names under `key`.
 * @template T
 * @param {string} key
 * @param {import("./tables.js").Column<T>[]} columns
 * @param {T[]} all
 * @param {(item: T) => unknown} keyOf
 */
function pagedTable(key, columns, all, keyOf) {
  const offset = wholeNumber(key) ?? 0;
  const table = stackedTable("models", columns, all.slice(offset, offset + PAGE_ROWS), keyOf);
  return [table, pager(key, { offset, limit: PAGE_ROWS, total: all.length }, (to) => remember({ [key]: to }))];
}

/**
 * Shows commands for the alias `prod`, or else for the first alias or the newest version.
 * @param {Model} model
 */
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

/** @param {Model} model */
function view(model) {
  const { name, owner, versions, history, warnings } = model;
  const moves = history.length
    ? pagedTable("history", HISTORY_COLUMNS, history, (it) => `${it.at_ms} ${it.alias}`)
    : html`<p class="empty">No alias has been set.</p>`;
  return html`<div class="head"><div><h1>${name}</h1><p class="muted">${many(versions.length, "version")}${owner && `, owned by ${visible(owner)}`}</p>
      <div id="warnings">${warningLines(warnings)}</div></div>
    ${may() && html`<div class="actions"><button id="test" onClick=${() => testVersions(model)}>Test versions</button></div>`}</div>
    ${section("aliases", "Aliases", aliasList(model))}${section(
      "versions",
      "Versions",
      pagedTable("versions", versionColumns(model), versions, (it) => it.version),
    )}
    ${section("history", "History of the aliases", moves)}${section("usage", "Use it", usage(model))}`;
}

mount("Models", () => {
  /** @type {import("./live.js").Live<Model>} */
  const live = useLive(`/api/registry/${pathName}`);
  useTitle(live.data?.name ?? "Model");
  return page(live, view);
});
