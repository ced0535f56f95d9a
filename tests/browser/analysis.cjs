// Trains small classifiers, and tests the list of jobs, the charts, the error analysis and the comparison on them.
"use strict";
const fs = require("node:fs");
const path = require("node:path");
const { withPatched } = require("./fleet.cjs");

const TOPICS = { card: "card", cash: "money", loan: "credit", fee: "charge", rate: "interest", login: "password", mail: "letter", app: "phone", limit: "maximum", close: "account" };
const QUESTIONS = ["Where is my", "Help with the", "I ask about a", "What about my", "Tell me of the", "Please check my", "I lost the", "Change my", "Explain this", "Show me the", "I need a new", "Is this my"];
const MARKUP = "<img src=x>\u202e";

/** Submits the jobs. Some rows have the label of the next class, so that every result has wrong answers. */
function submit({ fleetune, recipe, folder, isPlain }) {
  const labels = Object.keys(TOPICS), write = (name, rows) => {
    fs.writeFileSync(path.join(folder, name), rows.map((row) => `${JSON.stringify(row)}\n`).join(""));
    return path.join(folder, name);
  };
  const rows = QUESTIONS.flatMap((question) => labels.map((label) => ({ prompt: `${question} ${TOPICS[label]}:`, completion: ` ${label}` })));
  const tests = rows.slice(80).map((row, i) => i % 8 ? row : { prompt: `${isPlain ? "" : MARKUP}${row.prompt}`, completion: ` ${labels[(i + 1) % 10]}` });
  const data = write("test.jsonl", tests);
  const keys = { dataset_name: write("intents.jsonl", rows.slice(0, 80)), test_split_size: undefined, eval_dataset: data, predict_with_generate: true, eval_max_new_tokens: 8, metric_for_best_model: "exact_match", use_peft: false, max_steps: 120, eval_steps: 20 };
  const train = (...args) => fleetune(["submit", recipe("intents", keys), ...args]).id;
  // Each reply is the first word of its reference, so longer references score lower.
  const sentences = write("sentences.jsonl", rows.slice(0, 6).map((row, i) => ({ ...row, completion: `${rows[i % 5].completion} <img src=x>${" now".repeat(i % 5)}` })));
  return {
    training: keys.dataset_name, data, sentences, good: train("--tag", "paper", "--tag", "v2", "--note", "Ten intents, full fine-tuning."), weak: train("--tag", "v2", "--set", "learning_rate=1e-4", "--set", "lr_scheduler_type=constant_with_warmup"), twin: train(),
    scored: fleetune(["sweep", recipe("intent-rate", { ...keys, max_steps: 40, eval_steps: 10, sweep: { strategy: "grid", parameters: { learning_rate: [1e-4, 3e-3], save_steps: [500, 600] } } })]).sweep,
    generation: fleetune(["submit", recipe("replies", { task: "generate", dataset_name: data, test_split_size: undefined, learning_rate: undefined, rename_columns: { completion: "label" }, max_completion_length: 8 })]).id,
  };
}

/** Waits for the jobs, and adds an evaluation. */
async function evaluate({ fleetune, wait }, study) {
  for (const name of ["good", "weak", "twin", "generation"]) fleetune(["job", "wait", String(study[name])]);
  study.evaluation = fleetune(["eval", String(study.good), "--fleet", "--data", study.data, "--max-new-tokens", "8"]).id;
  fleetune(["job", "wait", String(study.evaluation)]);
  await wait("the sweep by exact match", () => fleetune(["sweep", "show", study.scored]).phase === "ended", 120);
}

async function test({ page, viewer, base, fleetune, check, wait, expectErrors }, { good, weak, twin, evaluation, generation, scored, sentences, long }) {
  const texts = (selector, on = page) => on.$$eval(selector, (all) => all.map((element) => element.textContent.trim()));
  const text = async (selector, on) => (await texts(selector, on)).join();
  const shows = (selector, wanted) => wait(`${wanted} in ${selector}`, async () => await text(selector) === String(wanted));
  const visit = async (where, selector, on = page) => { await on.goto(base + where); await on.waitForSelector(selector); };
  const reload = async (selector) => { await page.reload(); await page.waitForSelector(selector); };
  const press = async (selector, key = "Enter") => { await page.$eval(selector, (element) => element.focus()); await page.keyboard.press(key); };
  const address = (key) => new URL(page.url()).searchParams.get(key);
  const answers = (job, ...args) => fleetune(["answers", String(job), "--all", ...args.map(String)]);
  const report = answers(good), score = report.analysis.scores.exact_match, percent = (part) => (100 * part).toFixed(1);

  // The list of jobs, by keyboard.
  const IDS = "#list .job > :first-child";
  await visit("/jobs", "#tag-all-v2");
  await press("#tag-all-v2");
  await shows(IDS, [weak, good]);
  await press("#sort-eval_exact_match");
  await shows(IDS, [good, weak]);
  await page.keyboard.press("Enter");
  await shows(IDS, [weak, good]);
  await press("#columns");
  await press("#column-eval_loss", "Space");
  await reload(IDS);
  check("tag, order and columns are in the address", await text(IDS) === `${weak},${good}` && await text("[aria-sort=ascending]") === "eval_exact_match↑" && !await page.$("#sort-eval_loss"), page.url());
  check("a column has the result's score", await text(`[data-id="${good}"] [data-label=eval_exact_match]`) === score.value.toFixed(4));
  await page.setViewport({ width: 360, height: 780 });
  check("a name stays whole beside its keys", await page.$eval(`[data-id="${weak}"] b`, (name) => name.offsetHeight < 30));
  await page.setViewport({ width: 1440, height: 900 });
  await page.type("#find", "ten INTENTS fine");
  await shows(IDS, good);

  // Smoothing and axes, on seeded curves.
  check("smoothing invents no value, and ticks stay on their axis", await page.evaluate(async () => {
    const { logTicks, rangeOf, smooth, ticks } = await asset("scales.js");
    let seed = 1;
    const random = () => (seed = seed * 48271 % 2147483647) / 2147483647;
    return Array.from({ length: 200 }, (_, length) => {
      const noisy = Array.from({ length }, (_, step) => [step, random()]), falling = noisy.map(([step]) => [step, 8 * .7 ** step]), reach = length % 41;
      const range = rangeOf([10 ** (20 * random() - 10), 10 ** (20 * random() - 10)], true);
      return String(smooth(falling, reach)) === String(falling) && String(smooth(noisy, 0)) === String(noisy) && smooth(noisy, reach).every(([, value]) => noisy.some((point) => point[1] === value))
        && [ticks, logTicks].map((find) => find(...range, 5)).every((all) => all.length >= 2 && all.every((tick) => range[0] - 1e-9 * range[1] <= tick && tick <= range[1]));
    }).every(Boolean);
  }));

  // Charts.
  const LOSS = "[data-chart=loss]", PLOT = `${LOSS} > svg`, drawing = () => page.$eval(`${PLOT} > g`, (group) => group.innerHTML);
  await visit(`/jobs/${good}`, "#rows table");
  check("scores have curves from step 0", (await page.$$("[data-chart=exact_match] .dot, [data-chart=macro_f1] .dot")).length === 14);
  await press(`${LOSS} .toggle`);
  const marks = await page.$$eval(`${LOSS} text.y`, (all) => all.map((mark) => [Math.log(mark.textContent), mark.getAttribute("y")]));
  const slopes = marks.slice(1).map(([log, y]) => (y - marks[0][1]) / (log - marks[0][0]));
  check("an axis is logarithmic", slopes.length > 1 && slopes.every((slope) => Math.abs(slope / slopes[0] - 1) < 1e-6), await text(`${LOSS} text.y`));
  await press("[data-chart=exact_match] .toggle");
  check("a log axis says that it leaves out 0", (await text("[data-chart=exact_match] p")).includes("leaves out"));
  await press("#smoothing", "Home");
  const shownBox = () => page.$eval(PLOT, (plot) => {
    plot.scrollIntoView({ block: "center" });
    return plot.getBoundingClientRect().toJSON();
  });
  let box = await shownBox();
  await page.mouse.move(box.x + 150, box.y + 50);
  await page.mouse.down();
  await page.mouse.move(box.x + 300, box.y + 200);
  await page.mouse.up();
  const zoomed = await drawing();
  await reload(`${LOSS} .line`);
  check("axis, zoom and smoothing are in the address", ["from", "to", "y.loss"].every(address) && await drawing() === zoomed && !await page.$(".raw"), page.url());
  await press(PLOT, "0");
  await page.mouse.move(0, 0);
  for (const key of ["+", "ArrowLeft"]) await page.keyboard.press(key);
  const { losses } = fleetune(["job", "show", String(good)]);
  check("keys zoom and read a measured value", address("from") === "60" && !address("y.loss") && (await text(`${LOSS} .readout`)).startsWith(`training ${losses[118].toFixed(4)} at 119`), await text(`${LOSS} .readout`));
  await press("#unzoom");
  box = await shownBox();
  await page.touchscreen.touchStart(box.x + 150, box.y + 50);
  for (const x of [200, 300]) await page.touchscreen.touchMove(box.x + x, box.y + 50);
  await page.touchscreen.touchEnd();
  await wait("a zoom by touch", () => address("to"));
  for (const odd of ["from=9&to=3&y.loss=a,b&smoothing=-1&offset=999", "from=999999&log=loss&y.loss=-1,1"]) await visit(`/jobs/${good}?${odd}`, "#row-count");
  await visit(`/jobs/${long}`, `${LOSS} .band`);
  await page.type("#to", "200\n");
  await wait("the single steps of a zoom", () => page.$eval(`${LOSS} .raw`, (line) => line.getAttribute("d").split("L").filter((it) => parseFloat(it) <= line.ownerSVGElement.parentNode.ownerSVGElement.clientWidth).length >= 199));
  await visit(`/sweeps/${scored}`, "#curves .dot");
  check("a sweep's chart has its winner", await page.$$eval("#curves .dot", (dots) => dots.every((dot) => dot.cy.baseVal.value > 0 && dot.cy.baseVal.value < dot.ownerSVGElement.height.baseVal.value)));
  await visit("/sweeps", "tbody");
  check("a key without an effect has no best value", (await text("tbody")).includes("learning_rate 0.003") && !(await text("tbody")).includes("save_steps"));

  // The error analysis has the figures of `fleetune answers`.
  const ROWS = "#rows td:first-child", numbers = ({ rows }) => rows.map(({ row }) => row);
  await visit(`/jobs/${good}`, ROWS);
  const figures = ({ scores: { exact_match: it } }) => `${percent(it.value)} %,${it.right} of 40,${percent(it.low)} to ${percent(it.high)} %`;
  const [accuracy, f1] = report.analysis.metrics, ACCURACY = "[data-metric=exact_match] td.inline";
  check("the base and the baseline stand beside the result", await text(ACCURACY) === `${[report.analysis, report.base].map(figures)},${percent(accuracy.baselines[0].value)} %,,`, await text(ACCURACY));
  check("macro F1 has an interval", (await text("[data-metric=macro_f1] td.inline")).startsWith(`${f1.value.toFixed(4)},40 rows,${f1.low.toFixed(4)} to ${f1.high.toFixed(4)}`));
  await shows("#contrasts p", report.contrasts.map((it) => `${it.text}.`));
  await shows(ROWS, numbers(report).slice(0, 20));
  check("rows stay text", !await page.$("#main img") && (await text("#rows")).includes("<img src=x>\\u{202e}"));
  await press("#all-classes");
  await shows("#classes td:first-child", report.analysis.labels.classes.map(({ label }) => label));
  await page.select("#verdict", "any");
  await page.locator("#rows-next[aria-disabled=false]").click();
  await reload(ROWS);
  await shows(ROWS, Array.from({ length: 20 }, (_, i) => 21 + i));
  await press("#confusions td button");
  const [{ expected, answer, count }] = report.analysis.labels.confusions;
  await shows("#rows [data-label] .said", Array(count).fill([expected, answer]));
  await visit(`/jobs/${good}?verdict=right&against=base`, "#rows [data-label=Base]");
  check("answers are paged and filtered", await text("#row-count") === `${report.difference.paired.only_first} rows`);

  await visit(`/compare?jobs=${good},${weak},${twin}`, "#rows .difference");
  check("only equal runs are within the noise", await text(".scores .verdict") === "Within the noise,Beyond the noise" && !await page.$(ROWS));
  await page.select("#against", String(weak));
  await reload(ROWS);
  check("two jobs disagree on the command's rows", await text(ROWS) === numbers(answers(good, "--against", weak, "--verdict", "any")).slice(0, 20).join() && !await page.$("#main img"), await text("#row-count"));

  await visit(`/jobs/${good}`, ROWS);
  const large = await texts("#leading h3"), [figure] = await texts("#figures dt");
  check("the main score leads the figures and the charts", [figure, large[0]].every((it) => /exact.match/i.test(it)) && /loss/i.test(large[1]), `${figure}; ${large}`);

  // Jobs that do not train.
  await visit(`/jobs/${evaluation}`, ROWS);
  check("an evaluation names its job and data", new RegExp(`^Evaluates job ${good} on test.jsonl, with completions of at most \\d+ tokens.$`).test(await text("#origin")) && !/not evaluated|Step/.test(await text("#figures")), await text("#origin"));
  const { evaluates } = fleetune(["job", "show", String(evaluation)]);
  check("so does `job show`", evaluates.job === good && evaluates.data.join() === "test.jsonl");
  await visit(`/jobs/${generation}`, "#outcome table");
  check("a generation has rows and no loss", (await texts("#outcome tbody tr")).length === 10 && !await page.$("#main img") && !/loss|learning|README/i.test(await text("#figures, #curves, #downloads")), await text("#figures dt"));

  // A conversation with tools, whose results stay text.
  const call = { role: "assistant", content: "", tool_calls: [{ function: { name: "sql", arguments: { id: 1 } } }] };
  const episode = { answer: "", messages: [call, { role: "tool", content: MARKUP }, call], unanswered: "iterations" };
  await page.evaluate(async (row) => {
    const [{ render }, { judged }] = [await asset("render.js"), await asset("answer-table.js")];
    render(judged(row, [{ text: "<b>", changed: true }], true), document.body.appendChild(Object.assign(document.createElement("div"), { id: "episode" })));
  }, episode);
  check("marked parts stay text", await text("#episode ins") === "<b>");
  const turns = await texts("#episode .said");
  check("an answer follows its calls and results", turns.join("|") === 'sql({"id":1})|<img src=x>\\u{202e}|<b>' && /got no results/.test(await text("#episode")), turns.join("|"));
  const withTools = ({ job }) => Object.assign(job.summary.results, { "tools/call_frequency": 1.2, "tools/failure_frequency": 0.03, "tools/turns": 2.2, "tools/unanswered_ratio": 0 });
  await withPatched(page, /api\/jobs\/\d+\?/, withTools, () => reload("#tool-use"));
  check("the metrics of tools share one figure", await text("#tool-use dd") === "1.20per completion, 3.0 % failed" && !/Turns|tools\//.test(await text("#figures")), await text("#figures"));

  // Tags and note.
  await visit(`/jobs/${good}`, "#annotate");
  check("the model card can be downloaded", await page.$eval('#downloads [href$="README.md"]', async (link) => (await (await fetch(link.href)).text()).startsWith("---")));
  await press("#annotate");
  expectErrors("400");
  await page.locator("#new-tags").fill("<b>");
  await press("#new-tags");
  await page.waitForSelector("#unsaved .bad");
  fleetune(["job", "tag", String(good), "meanwhile"]);
  await page.locator("#new-tags").fill("v2, a+b");
  await page.locator("#new-note").fill("<img src=x>");
  await press("#new-tags");
  await shows("#annotation :is(.tag, .said)", "a+b,meanwhile,v2,<img src=x>");
  check("tags and note are saved", fleetune(["job", "show", String(good)]).tags.join() === "a+b,meanwhile,v2");
  await Promise.all([page.waitForNavigation(), page.click("#annotation .tag")]);
  await shows(IDS, good);

  // A viewer sees all this only after the job is shared, and changes nothing.
  expectErrors("403");
  await visit("/jobs?sort=-eval_exact_match", IDS, viewer);
  check("a viewer sees no tag, note or score", !await viewer.$(".tag, .brief, [data-label^=eval_]:not(:empty)"));
  await visit(`/jobs/${good}`, "h1", viewer);
  check("a viewer sees no answers", await text("h1", viewer) === "This page cannot be shown");
  fleetune(["job", "share", String(good), "--with", "vic"]);
  await visit(`/jobs/${good}`, ROWS, viewer);
  check("a reader sees answers, and cannot edit", !await viewer.$("#annotate, #origin a"));
  fleetune(["job", "share", String(good), "--with", "vic", "--undo"]);
  await wait("the end of the share", async () => await text("h1", viewer) === "This page cannot be shown");
  await viewer.goto("about:blank");
  expectErrors(null);

  // A scorer lists its worst rows, with their differences marked.
  const rated = fleetune(["eval", String(good), "--fleet", "--data", sentences, "--max-new-tokens", "8", "--score", "rougeL"]).id;
  fleetune(["job", "wait", String(rated)]);
  await visit(`/jobs/${rated}`, ROWS);
  const worst = answers(rated), [rouge] = worst.analysis.metrics, cells = await texts("[data-metric=rougeL] td.inline");
  check("a scorer has an interval", cells.slice(0, 3).join() === `${rouge.value.toFixed(4)},6 rows,${rouge.low.toFixed(4)} to ${rouge.high.toFixed(4)}`, cells.join());
  check("and two baselines", cells.slice(-6).join() === rouge.baselines.map(({ value }) => `${value.toFixed(4)},,`).join(), cells.join());
  const values = worst.rows.map(({ scores }) => scores.rougeL);
  check("its lowest rows come first", await text(ROWS) === numbers(worst).join() && values[0] < values[5] && await text("#direction") === "taking higher as better", values.join());
  check("markup in a marked difference stays text", (await text("#rows del")).includes("<img src=x>") && !await page.$("#main img"), await text("#rows del"));
  await page.select("#verdict", "right");
  await shows(ROWS, numbers(answers(rated, "--best")));

  // A job without a result has the answers of its checkpoint.
  const cancelled = String(fleetune(["job", "clone", String(twin), "--set", "max_steps=100000", "--set", "save_steps=20"]).id);
  await wait("a checkpoint with answers", () => fleetune(["job", "show", cancelled]).checkpoint_step, 120);
  fleetune(["job", "cancel", cancelled]);
  await visit(`/jobs/${cancelled}`, "#row-count");
  check("a cancelled job lists its wrong answers", parseInt(await text("#row-count")) === answers(cancelled).total);
}

module.exports = { submit, evaluate, test };
