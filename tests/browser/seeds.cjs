// Trains two configurations with two seeds each, and tests their names, curves and tables.
const fs = require("node:fs");
const path = require("node:path");
const { userOf } = require("./fleet.cjs");

const MARKUP = "<img src=x>";

/** Runs the sweep on the file `training`, tests its trials on `data`, and returns its name. */
async function prepare({ fleetune, recipe, wait }, { training, data }) {
  const parameters = { seed: [1, 2], system_prompt: [MARKUP, "Classify."] };
  const keys = { dataset_name: training, split_seed: 1, max_steps: 8, eval_steps: 4, load_best_model_at_end: false };
  const scoring = { predict_with_generate: true, eval_max_new_tokens: 4 };
  const { sweep } = fleetune([
    "sweep",
    recipe("seeded", { ...keys, ...scoring, sweep: { strategy: "grid", metric: "exact_match", parameters } }),
  ]);
  await wait("the sweep with seeds", () => fleetune(["sweep", "show", sweep]).phase === "ended", 120);
  fleetune(["eval", "--sweep", sweep, "--data", data, "--max-new-tokens", "4", "--wait"]);
  return sweep;
}

/** Checks that a chart has a line with a band for each group, which ends at the mean of the command. */
async function testCurves({ page, check, text }, chart, groups, metric = "eval_loss") {
  const legend = await text(`${chart} .readout > span`);
  const entry = ({ values, jobs, metrics }) =>
    `system_prompt=${values.system_prompt} (jobs ${jobs.join(", ")}) ${metrics[metric].mean.toFixed(4)} at 8`;
  check("a legend has values and means", legend.split("|").sort().join() === groups.map(entry).sort().join(), legend);
  check("seeds share a line with a band", (await page.$$(`${chart} g.held .band`)).length === groups.length);
  check("a line has its name as a tooltip", (await text(`${chart} g.held title`)).includes(`=${MARKUP} (jobs`));
  await page.hover(`tr[data-id="${groups[0].jobs[1]}"]`);
  const marked = await page.$$eval(`${chart} g.held.on`, (all) => all.map((line) => line.dataset.id).join());
  check("a seed's row marks its line", marked === groups[0].jobs.join(" "), marked);
  await page.type("#to", "6\n");
}

/** Checks that the table of test scores has the figures of the command. */
async function testScores({ page, check, text }, { columns: [main], configurations, baselines, tests }) {
  const wanted = [
    ...configurations.map(({ scores: { [main]: it } }) => `${it.mean.toFixed(4)} ± ${it.std.toFixed(4)}`),
    ...baselines.map(({ scores }) => scores[main]?.toFixed(4) ?? "–"),
  ];
  const found = await text("#study tbody td:nth-child(4)");
  check("test scores are those of the command", found === wanted.join("|"), found);
  const names = await text("#study .baseline td:first-child");
  check("bases and the trivial answer have rows", /^base.*\|commonest answer/.test(names), names);
  check("configurations are tested", (await text("#study .difference")) === `${tests[0].text}.`);
  check("values stay text", !(await page.$("#main img")) && (await text("#study .value")).includes(MARKUP));
}

/** Checks the exports of the sweep's open page, and that it shows a new evaluation of the base alone. */
async function testExports({ page, fleetune, folder, check, wait }, sweep, data) {
  const download = (format) => page.$eval(`#study-${format}`, async (link) => (await fetch(link.href)).text());
  for (const format of ["markdown", "latex"]) {
    const file = path.join(folder, `study.${format}`);
    fleetune(["compare", "--sweep", sweep, `--${format}`, file]);
    check(`the page exports the command's ${format}`, (await download(format)) === fs.readFileSync(file, "utf8"));
  }
  const csv = await download("csv");
  check("the study's CSV has the baselines", csv.includes(MARKUP) && /^commonest answer,/m.test(csv), csv);

  const baselines = async () => (await page.$$("#study .baseline")).length;
  const [before, [{ job }]] = [await baselines(), fleetune(["sweep", "show", sweep]).trials];
  fleetune(["eval", `base:${job}`, "--fleet", "--data", data, "--max-new-tokens", "3", "--wait"]);
  await wait("a further baseline", async () => (await baselines()) > before);
  check("an open sweep shows a new evaluation of its base", true);
}

async function test(tools, sweep, data) {
  const { page, fleetune, check } = tools;
  const { text, visit } = userOf(page, tools);
  const { groups, study } = fleetune(["compare", "--sweep", sweep]);

  await visit(`/sweeps/${sweep}`, "#study table");
  const headings = await text(".trials thead tr:last-child th");
  check("a trial's values come first, the seed last", headings.startsWith("Job|system_prompt|seed|Mean"), headings);
  await testCurves({ ...tools, text }, "#curves", groups, "eval_exact_match");
  await testScores({ ...tools, text }, study);

  await visit(`/compare?sweep=${sweep}`, "#study table");
  const parts = await text("#jobs .parts th");
  check("test and validation scores stand apart", parts === "Varied|Validation|Test on test.jsonl|Training", parts);
  await testCurves({ ...tools, text }, "[data-chart=loss]", groups);
  await testScores({ ...tools, text }, study);
  const mean = await page.evaluate(async () => {
    const { meanCurve } = await asset("scales.js");
    const line = (steps, slope) => steps.map((step) => [step, slope * step]);
    return meanCurve([line([0, 2, 4], 1), line([1, 5], 2), undefined, line([2, 9], 3)]).join("|");
  });
  check("a mean covers the steps that all seeds span", mean === "2,4,2,6|4,8,4,12", mean);

  await visit("/jobs?find=seeded", "#list .job");
  const count = async (label) => (await page.$$(`[data-label="${label}"]:not(:empty)`)).length;
  const counts = [await count("eval_loss"), await count("test loss")].join();
  check("so they do in the list of jobs", counts === "4,4", counts);

  await visit(`/sweeps/${sweep}`, "#study table");
  await testExports(tools, sweep, data);
}

module.exports = { prepare, test };
