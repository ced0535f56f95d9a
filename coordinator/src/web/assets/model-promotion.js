// The dialogs that test the versions of a model, and move an alias through its gate.
import { ask } from "./actions.js";
import { askForTest } from "./evaluation.js";
import { addressOf } from "./job-names.js";
import { controlOf, html, useState } from "./render.js";
import { visible } from "./text.js";

/** @param {Model} model */
export const registryRoute = ({ name }) => `/api${addressOf("registry", name)}`;

/** @param {Version[]} versions */
export const versionOptions = (versions) =>
  versions.map(
    ({ version, aliases }) =>
      html`<option value=${version}>${version}${aliases.length > 0 && ` (${aliases.join(", ")})`}</option>`,
  );

/** @param {Model} model */
export const testVersions = (model) =>
  askForTest({
    title: `Test versions of ${model.name}`,
    route: `${registryRoute(model)}/evaluations`,
    body: html`<label>Version <select name="version">${versionOptions(model.versions)}</select></label>
      <label>Beside <select name="other"><option value="">no other version</option>${versionOptions(model.versions)}</select></label>`,
    keysOf: ({ version, other }) => ({ versions: [...new Set([version.value, other.value])].filter(Boolean).join() }),
    outcome: (ids) => ({ text: `The test is submitted as ${ids.map((id) => `job ${id}`).join(" and ")}.` }),
  });

/** A gate takes no more files. */
const TESTS_MAX = 8;

/**
 * The key is unknown for an old test. The gate then says whether two files of one name can be compared.
 * @param {VersionTest} a
 * @param {VersionTest} b
 */
const mayShareRows = (a, b) =>
  a.rows_key === null || b.rows_key === null ? a.data === b.data : a.rows_key === b.rows_key;

/**
 * Returns a pair of readable evaluations for each set of rows that both versions were tested on: the newest pair with
 * equal settings, or else the newest.
 * @param {Model} model
 * @param {number} candidate
 * @param {number} incumbent
 */
function commonTests({ versions, readable_jobs }, candidate, incumbent) {
  const [own, others] = [candidate, incumbent].map((number) => {
    const tests = versions.find(({ version }) => version === number)?.tests ?? [];
    return tests.filter(({ job }) => readable_jobs.includes(job)).toSorted((a, b) => b.job - a.job);
  });
  const pairs = own.flatMap((test) =>
    others
      .filter((other) => mayShareRows(test, other))
      .map((other) => ({
        key: test.rows_key ?? test.data,
        data: test.data,
        mark: test.mark ?? other.mark,
        candidate: test.job,
        incumbent: other.job,
        areAlike: test.rows_key === other.rows_key && `${test.settings}` === `${other.settings}`,
      })),
  );
  const files = Map.groupBy(pairs, ({ key }) => key).values();
  return [...files].map((all) => all.find(({ areAlike }) => areAlike) ?? all[0]).slice(0, TESTS_MAX);
}

/** @param {{ model: Model, from: number }} props */
function GateFields({ model, from }) {
  const candidates = model.versions.filter(({ version }) => version !== from);
  const [chosen, setChosen] = useState(candidates[0].version);
  const demands = commonTests(model, chosen, from).map(
    ({ data, mark, candidate, incumbent }) =>
      html`<label key=${candidate}>On ${visible(data)} (jobs ${candidate} and ${incumbent}) <select name="demand-${candidate}">
        <option value="better">it must be better</option><option value="no_worse">it must be no worse</option><option value="">leave this file out</option></select>
        ${mark && html`<div class="warn small">${visible(mark)}</div>`}</label>`,
  );
  const none = html`<p class="warn" role="status">Versions ${chosen} and ${from} have no test on the same rows. “Test versions” makes one, from a file with rows that neither was trained on.</p>`;
  return html`<p class="muted">The alias moves only if the version meets each demand against version ${from}.</p>
    <label>Version <select name="version" value=${chosen} onChange=${(/** @type {Event} */ event) => setChosen(Number(controlOf(event).value))}>${versionOptions(candidates)}</select></label>
    ${demands.length > 0 ? demands : none}`;
}

/**
 * @param {Model} model
 * @param {string} alias
 */
export function promote(model, alias) {
  const from = model.aliases[alias];
  ask({
    title: `Promote a version to ${model.name}@${alias}`,
    body: html`<${GateFields} model=${model} from=${from} />`,
    submit: "Promote",
    work: async (send, fields) => {
      const version = Number(fields.version.value);
      const tests = commonTests(model, version, from)
        .map(({ candidate, incumbent }) => ({ candidate, incumbent, demand: fields[`demand-${candidate}`].value }))
        .filter(({ demand }) => demand);
      if (!tests.length) throw new Error("a promotion needs a test of both versions");
      const {
        outcome,
        evidence,
        tests: found,
      } = await send(`${registryRoute(model)}/promotions`, { alias, version, from, tests });
      const name = `\`model:${model.name}@${alias}\``;
      if (outcome === "alias_moved") return { text: `Somebody has moved ${name} meanwhile, so it stays.`, isBad: true };
      if (outcome !== "rejected") return { text: `${name} is version ${version}.` };
      const hasObstacle = found.some((/** @type {{ obstacle: string | null }} */ it) => it.obstacle);
      const verdict = hasObstacle ? `cannot be compared with version ${from}` : "has not passed";
      return {
        text: `Version ${version} ${verdict}, so ${name} stays version ${from}.`,
        warnings: evidence,
        isBad: true,
      };
    },
  });
}
