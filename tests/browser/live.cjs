// Tests that views follow the fleet without disturbing their visitor, and that actions happen once or not at all.
const { userOf, withPatched } = require("./fleet.cjs");

/** Keys of a job that waits, because its only GPU is drained. */
const WAITING = { max_steps: 2, gpu: "1080" };

/** Needs the running job `long`. */
async function testSteadiness(tools, long) {
  const { page, check, wait } = tools;
  const { text, visit } = userOf(page, tools);
  const link = `.run a[href="/jobs/${long}"]`;
  await visit("/", link);
  const before = await text(".run");
  const element = await page.$(link);
  await element.evaluate((it) => {
    it.focus();
    getSelection().selectAllChildren(it);
  });
  await wait("a later step", async () => (await text(".run")) !== before);
  const isKept = await element.evaluate((it) => it === document.activeElement && getSelection().toString() !== "");
  check("an update keeps a link with its focus and its selection", isKept);
}

async function testLists(tools) {
  const { page, fleetune, recipe, check } = tools;
  const { text, shows, visit } = userOf(page, tools);
  await visit("/jobs", "#list table");
  const { id } = fleetune(["submit", recipe("followed", WAITING), "--set", "learning_rate=0.00025", "--tag", "हिन्दी"]);
  await shows(`[data-id="${id}"] .status`, /^queued$/);
  await page.type("#find", "2.5e-4");
  await shows("#count", /^1 job$/);
  fleetune(["job", "cancel", String(id)]);
  await shows(`[data-id="${id}"] .status`, /^cancelled$/);
  check("a list follows its jobs while the search keeps the focus", (await page.$("#find:focus")) !== null);

  await visit("/jobs?find=3090", "#count");
  check("the search finds a GPU", /^[1-9]/.test(await text("#count")), await text("#count"));
  await visit("/jobs?phase=stopped", "#list .status");
  check("stopped jobs can be filtered", /^(stopped\|?)+$/.test(await text("#list td .status")));
  for (const [scores, label] of [
    ["", "eval_loss"],
    ["&scores=test", "test loss"],
  ]) {
    await visit(`/jobs?sort=eval_loss${scores}`, "#list .job");
    const cells = await page.$$eval(`[data-label="${label}"]`, (all) => all.map((it) => it.textContent));
    const numbers = await page.$$eval(`[data-label="${label}"]`, (all) => all.map((it) => it.firstChild?.textContent));
    const values = numbers.filter(Boolean).map(Number);
    const isSorted = values.every((value, row) => cells[row] && (row === 0 || values[row - 1] <= value));
    check(`${label} is sorted apart from the other losses`, values.length > 1 && isSorted, cells.join());
    if (scores) check("a listed test score has its mark", cells.join().includes("measured on trained rows"));
  }
}

async function testSweep(tools) {
  const { page, second, fleetune, recipe, check, wait } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  const keys = ["learning_rate", "weight_decay", "lora_dropout", "max_grad_norm", "adam_beta1"];
  const parameters = Object.fromEntries(keys.map((key) => [key, { min: 0.001, max: 0.01 }]));
  const search = { strategy: "random", max_trials: 2, parameters };
  const { sweep } = fleetune(["sweep", recipe("extended", { max_steps: 4, eval_steps: 2, sweep: search })]);
  await visit(`/sweeps/${sweep}`, "#extend");
  await shows("#progress .status", /^ended$/);
  const colours = () => page.$$eval("#curves g.held", (all) => all.map((it) => `${it.dataset.id} ${it.classList[0]}`));
  const before = await colours();
  await press("#extend");
  await press("dialog .primary");
  await shows("#progress dd", /^6\|0\|0\|0\|0\|ended/);
  const { best_value: best } = fleetune(["sweep", "show", sweep]);
  check("an extended sweep shows its winner", (await text("h1")).endsWith(best.toFixed(4)), await text("h1"));
  const after = await wait("six curves", async () => (await colours()).length === 6 && colours());
  check("trials keep their colours", before.length === 2 && before.every((it) => after.includes(it)), `${after}`);
  check("a sweep's tab has its name", (await page.title()).startsWith(sweep));
  for (const width of [390, 1280]) {
    await page.setViewport({ width, height: 900 });
    const isWhole = await page.$eval("#trials .scroll", (box) => box.scrollWidth <= box.clientWidth);
    check(`five varied keys leave the scores on a screen of ${width} pixels`, isWhole);
  }
  await page.setViewport({ width: 1440, height: 900 });
  await userOf(second, tools).visit(`/sweeps/${sweep}`, "#trials");
  check("another user gets no controls of a sweep", (await second.$("#controls")) === null);
}

async function testResults(tools, { good, evaluation }) {
  const { page, fleetune, check } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  await visit(`/jobs/${good}`, ".tested");
  const figures = await text("#figures");
  const hasBoth = figures.includes(`job ${evaluation}`) && figures.includes("began at");
  check("a training has its test score and its starting loss", hasBoth, figures);

  const warned = fleetune(["job", "list", "--all"]).find(
    (job) => job.job_kind === "train" && job.check?.warnings.length,
  );
  const expected = warned.check.warnings.join("|").replaceAll("`", "");
  await visit(`/jobs/${warned.id}`, "#register");
  await press("#register");
  await page.type("dialog [name=model]", "from-page");
  await Promise.all([page.waitForNavigation(), press("dialog .primary")]);
  await shows("#notice", /is version 1\./);
  check("a result is registered", fleetune(["model", "show", "from-page"]).versions.length === 1);
  check("its page has the warnings about it", (await text("#warnings")).includes(expected.split("|")[0]));
  for (const [where, row] of [
    ["/results", `[data-id="${warned.id}"]`],
    [`/compare?jobs=${warned.id},${good}`, `#jobs [data-id="${warned.id}"]`],
  ]) {
    await visit(where, `${row} .result-warnings`);
    check(`${where} has the warnings about a result`, (await text(`${row} .result-warnings p`)) === expected);
  }

  await visit("/results", "#tag-all-meanwhile");
  await press("#tag-all-meanwhile");
  await shows("#count", /^1 result$/);
  check("hidden results do not answer", (await page.$("#ask:disabled")) !== null);
  await visit(`/new?from=${evaluation}`, "h1");
  check("a job without a recipe says so", (await text("h1")).endsWith("has no recipe"));
  const unjudged = (reply) => Object.assign(reply.analysis, { metrics: [] });
  await withPatched(page, /\/analysis/, unjudged, () => visit(`/jobs/${good}?verdict=wrong`, "#unjudged"));
  check("rows without verdicts are all listed", (await text("#row-count")) === "40 rows");
}

/** Evaluates a checkpoint of a job, and lets the job train on. */
async function testEarlyScore(tools, { good, data }) {
  const { page, fleetune, check, wait } = tools;
  const { visit } = userOf(page, tools);
  const keys = ["max_steps=100000", "save_steps=5", "load_best_model_at_end=false"].flatMap((it) => ["--set", it]);
  const id = String(fleetune(["job", "clone", String(good), ...keys]).id);
  const checkpoint = () => fleetune(["job", "show", id]).checkpoint_step;
  await wait("a checkpoint", checkpoint);
  fleetune(["eval", `${id}@latest`, "--fleet", "--data", data, "--max-new-tokens", "2", "--wait"]);
  const tested = checkpoint();
  await wait("a later checkpoint", () => checkpoint() > tested);
  fleetune(["job", "stop", id, "--keep", "latest", "--wait"]);
  await visit(`/jobs/${id}`, "#origin a");
  check("the score of a checkpoint is not that of the result", (await page.$(".tested")) === null);

  const evaluate = (tokens) => fleetune(["eval", id, "--fleet", "--data", data, "--max-new-tokens", tokens, "--wait"]);
  ["2", "3"].forEach(evaluate);
  const [newest] = fleetune(["job", "list", "--all"]).toSorted((a, b) => b.id - a.id);
  await visit(`/jobs/${id}`, ".tested");
  const scores = await page.$$eval(".tested", (all) => all.map((it) => it.textContent));
  const isReplaced = scores.length === 1 && scores[0].includes(`job ${newest.id}`);
  check("a repeated evaluation replaces a job's score", isReplaced, scores.join());
}

async function testPipeline(tools) {
  const { page, check, expectErrors } = tools;
  const { text, visit, press } = userOf(page, tools);
  await visit("/pipelines", ".pipelines");
  await Promise.all([page.waitForNavigation(), press('a[href="/pipelines/release"]')]);
  await page.waitForSelector("#stages");
  check("a pipeline has a page", (await text("h1")) === "release" && (await text(".stages li")).startsWith("sft"));
  const succeed = ({ pipeline }) => {
    Object.assign(pipeline, { registered: "model:qtype@2", promotions: [{ alias: "prod", outcome: "rejected" }] });
    Object.assign(pipeline.stages[1], { phase: "succeeded", job: 1, can_read: true });
  };
  await withPatched(page, /pipelines\/release/, succeed, () => visit("/pipelines/release", "#result"));
  check("it leads to its result", (await text("#result a")) === "model:qtype@2|job 1", await text("#result"));
  expectErrors("404");
  await visit("/nowhere", "h1");
  check("an unknown address says so", (await text("h1")) === "This address has no page");
  expectErrors(null);
}

async function testDoubleClick(tools, job) {
  const { page, fleetune, check } = tools;
  const { shows, visit } = userOf(page, tools);
  const count = () => fleetune(["job", "list", "--all"]).length;
  const before = count();
  await visit(`/new?from=${job}`, "#submit:enabled");
  // The keyboard's repeated clicks are all first ones.
  const click = (button) => [0, 1, 1, 2].map((detail) => button.dispatchEvent(new MouseEvent("click", { detail })));
  await Promise.all([page.waitForNavigation(), page.$eval("#submit", click)]);
  await shows("#notice", /is submitted/);
  check("several clicks submit one job", count() === before + 1);
}

/** Loses the replies to the changes of a page, until it has `window.isMended`. With `window.isStale`, a sweep gets no news. */
const loseReplies = (page) =>
  page.evaluate(() => {
    const fetchReal = window.fetch;
    window.fetch = async (path, options) => {
      if (window.isStale && options.method !== "POST" && path.startsWith("/api/sweeps/")) return new Promise(() => {});
      const reply = await fetchReal(path, options);
      if (options.method === "POST" && !window.isMended) throw new TypeError("lost");
      return reply;
    };
  });

/** Loses the replies to extensions. */
async function testLostReply(tools, sweep) {
  const { page, fleetune, check, wait } = tools;
  const { shows, visit, press } = userOf(page, tools);
  const allowed = () => fleetune(["sweep", "show", sweep]).trials_max;
  const before = allowed();
  await visit(`/sweeps/${sweep}`, "#extend");
  await loseReplies(page);
  await press("#extend");
  await press("dialog .primary");
  await wait("the extension", () => allowed() > before);
  await page.evaluate("window.isMended = true");
  await shows("#notice", /4 more trials/);
  check("another try after a lost reply is the same change", allowed() === before + 4, `${before}, ${allowed()}`);

  await page.evaluate("window.isMended = false");
  await press("#extend");
  await press("dialog .primary");
  await wait("the second extension", () => allowed() === before + 8);
  await press('dialog [value="no"]');
  await shows("#notice", /^Abandoned/);
  await page.evaluate("window.isMended = true");
  await shows(".head .muted", new RegExp(`of ${before + 8} trials`));
  await press("#extend");
  await press("dialog .primary");
  await shows("#notice", /4 more trials/);
  check("an extension after one that the view has shown is a new one", allowed() === before + 12, `${allowed()}`);

  await shows(".head .muted", new RegExp(`of ${before + 12} trials`));
  await page.evaluate("window.isMended = false; window.isStale = true");
  await press("#extend");
  await press("dialog .primary");
  await wait("the fourth extension", () => allowed() === before + 16);
  await press('dialog [value="no"]');
  await shows("#notice", /^Abandoned/);
  await page.evaluate("window.isMended = true");
  await press("#extend");
  await press("dialog .primary");
  await shows("#notice", /4 more trials/);
  check(
    "an extension before the view shows the last one is the same change",
    allowed() === before + 16,
    `${allowed()}`,
  );
}

/** Loses the reply to a pause. The command line resumes the sweep, and the page pauses it again. */
async function testPauseAfterLostReply(tools) {
  const { page, fleetune, recipe, check, wait } = tools;
  const { shows, visit, press } = userOf(page, tools);
  const { sweep } = fleetune(["sweep", recipe("paused", { ...WAITING, sweep: { parameters: { r: [4, 8] } } })]);
  const phase = () => fleetune(["sweep", "show", sweep]).phase;
  await visit(`/sweeps/${sweep}`, "#pause");
  await loseReplies(page);
  await press("#pause");
  await wait("the pause", () => phase() === "paused");
  await press("#pause-abandon");
  await page.evaluate("window.isMended = true");
  await shows("#pause", /^Resume$/);
  fleetune(["sweep", "resume", sweep]);
  await shows("#pause", /^Pause$/);
  await press("#pause");
  await shows("#notice", /^The sweep is paused/);
  check("a pause after a lost reply and a resumption pauses", phase() === "paused");
  fleetune(["sweep", "cancel", sweep]);
}

async function testRevocation(tools, sweep) {
  const { second, fleetune, check, wait, expectErrors } = tools;
  const { visit } = userOf(second, tools);
  const where = `/sweeps/${sweep}?smoothing=0`;
  await visit(where, "#trials");
  expectErrors("401");
  fleetune(["token", "revoke", "--user", "sam"]);
  await second.waitForSelector("#token");
  await second.type("#token", `${fleetune(["token", "create", "--user", "sam"]).token}\n`);
  await wait("the sweep again", () => second.url() === tools.base + where);
  check("a revoked token leads to the sign-in page, and back", true);
  await second.goto(`${tools.base}/sign-in?next=//elsewhere.invalid/`);
  await second.locator("#token").fill(fleetune(["token", "create", "--user", "tom"]).token);
  await Promise.all([second.waitForNavigation(), second.click("form button")]);
  check("signing in leads to no other host", second.url() === `${tools.base}/`);
  expectErrors(null);
}

async function test(tools, { study, done, sweep }) {
  await testLists(tools);
  await testSweep(tools);
  await testResults(tools, study);
  await testEarlyScore(tools, study);
  await testPipeline(tools);
  await testDoubleClick(tools, done);
  await testLostReply(tools, sweep);
  await testPauseAfterLostReply(tools);
  await testRevocation(tools, sweep);
}

/** Needs the model `name`, whose alias `prod` is version 2. */
async function testOutage(tools, name, { stop, start }) {
  const { page, viewer, second, fleetune, check } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  await userOf(viewer, tools).visit("/jobs", "#find");
  await userOf(second, tools).visit("/sweeps", ".sweeps");
  await visit(`/models/${name}`, "#new-alias");
  await press("#new-alias");
  await page.type("dialog [name=alias]", "prod");
  await page.select("dialog select", "1");
  check("a new alias says that it exists", (await text("#taken")) === "prod is version 2 now. Saving moves it.");
  stop();
  for (const each of [page, viewer, second]) await each.waitForSelector("#lost:not([hidden])");
  check("every view notices a lost coordinator", true);
  await viewer.type("#find", "followed");
  await press("dialog .primary");
  await page.waitForSelector("dialog [aria-busy]");
  await press('dialog [value="no"]');
  await shows("#notice", /^Abandoned/);
  await press("#move-prod");
  await press("dialog .primary");
  await shows("dialog .bad", /does not answer/);

  // An action that was not abandoned would still be retried when the coordinator returns.
  await press('dialog [value="no"]');
  await press("#move-prod");
  await page.select("dialog select", "1");
  await press("dialog .primary");
  await page.keyboard.press("Escape");
  start();
  for (const each of [page, viewer, second]) await each.waitForSelector("#lost[hidden]");
  await userOf(viewer, tools).shows("#count", /^1 job$/);
  check("a search during an outage is answered afterwards", true);
  await new Promise((done) => setTimeout(done, 2000));
  check("an abandoned change is not made", fleetune(["model", "show", name]).aliases.prod === 2);
}

module.exports = { test, testOutage, testSteadiness };
