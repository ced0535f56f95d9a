// Tests bookings, pipelines, temporary agents, a machine's page and the controls of sweeps and pipelines. No job of it trains.
const fs = require("node:fs");
const path = require("node:path");

/**
 * What test.cjs gives to each part of the test.
 * @typedef {object} Tools
 * @property {import("puppeteer-core").Page} page The page of an admin.
 * @property {string} base Address of the coordinator.
 * @property {string} folder Folder for the test's files.
 * @property {(args: string[], variables?: Record<string, string>) => any} fleetune Returns a command's JSON.
 * @property {(name: string, keys: object) => string} recipe Writes a recipe, and returns its path.
 * @property {(name: string, passed: unknown, found?: string) => void} check
 * @property {(what: string, ask: () => unknown, seconds?: number) => Promise<unknown>} wait
 */

const NOTE = "<img src=x>";
/** Keys of a job that waits, because its only GPU is drained. */
const WAITING = { max_steps: 2, gpu: "1080" };

/** Books `desk` twice, lets `node-8` leave, and submits a pipeline. Then other jobs get neither agent. */
async function prepare({ fleetune, recipe, folder, wait }) {
  fleetune(["agent", "drain", "node-8"]);
  fleetune(["book", "4h", "--user", "ann", "--note", NOTE, "--wait"]);
  fleetune(["book", "90m", "--user", "bob"]);
  await wait("the end of node-8", () => !fleetune(["agents"]).find(({ name }) => name === "node-8").connected);
  const file = path.join(folder, "pipeline.yaml");
  const stages = { sft: { recipe: recipe("captain-sft", WAITING) }, merged: { merge: "sft" } };
  fs.writeFileSync(file, JSON.stringify({ name: "release", stages }));
  fleetune(["pipeline", file]);
}

/** Returns what a test does with one page. */
function userOf(page, { base, wait }) {
  const text = (selector) =>
    page.$$eval(selector, (all) => all.map((element) => element.textContent.replace(/\s+/g, " ").trim()).join("|"));
  return {
    text,
    shows: (selector, pattern) => wait(`${pattern} in ${selector}`, async () => pattern.test(await text(selector))),
    visit: async (where, selector) => {
      await page.goto(base + where);
      await page.waitForSelector(selector);
    },
    press: async (selector) => {
      await page.waitForSelector(selector);
      await page.evaluate((it) => document.querySelector(it).focus(), selector);
      await page.keyboard.press("Enter");
    },
  };
}

/** Lets `patch` change the JSON of the replies whose path matches `pattern`, on the page that `visit` opens. */
async function withPatched(page, pattern, patch, visit) {
  const install = (pattern, patch) => {
    const fetchReal = window.fetch;
    window.fetch = async (path, options) => {
      const reply = await fetchReal(path, options);
      if (!pattern.test(path)) return reply;
      const json = await reply.json();
      patch(json);
      return Response.json(json);
    };
  };
  const { identifier } = await page.evaluateOnNewDocument(`(${install})(${pattern}, ${patch})`);
  await visit();
  await page.removeScriptToEvaluateOnNewDocument(identifier);
}

async function testFleet(tools) {
  const { page, viewer, fleetune, check } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  await visit("/", ".bookings");
  const gpus = await text(".gpus tbody tr");
  check("a GPU says who has booked it", /desk[^|]*booked by ann until/.test(gpus), gpus);
  check("a temporary agent is marked", /bench[^|]*temporary/.test(gpus) && !gpus.includes("node-8"));
  const bookings = await text(".bookings tbody tr");
  check("bookings are listed as text", /ann.*active.*<img src=x>.*desk.*\|.*bob.*waiting/.test(bookings), bookings);
  const stages = await text(".stages li");
  check("a pipeline has its stages", /^sft queued job \d+\|merged waiting after sft$/.test(stages), stages);
  check("a stage links to its job", (await page.$('.stages a[href^="/jobs/"]')) !== null);

  const other = userOf(viewer, tools);
  await other.visit("/", ".bookings");
  const isHidden = !(await other.text(".bookings")).includes(NOTE) && !(await viewer.$(".stages a"));
  check("a viewer gets no note and no link to a job", isHidden);

  await press("#gone-title");
  fleetune(["pipeline", "cancel", "release"]);
  await shows(".stages", /^$/);
  check("agents that have left stay unfolded", (await text("#gone[open] a")) === "node-8");

  await Promise.all([page.waitForNavigation(), press("#agent-desk")]);
  await page.waitForSelector(".hours rect.booked");
  check("a machine has its booked hours", (await text("h1")) === "desk", await text("#totals dd"));
  await visit("/pipelines", ".pipelines");
  check("an ended pipeline is listed", /^release.*cancelled/.test(await text(".pipelines td")));
}

async function testSweep(tools) {
  const { page, fleetune, recipe, check, wait } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  const grid = { strategy: "grid", parameters: { r: [2, 4] } };
  const { sweep } = fleetune(["sweep", recipe("steered", { ...WAITING, sweep: grid })]);
  const first = await wait("a trial", () => fleetune(["sweep", "show", sweep]).trials[0]?.job);
  fleetune(["job", "cancel", String(first)]);
  await wait("a cancelled trial", () => fleetune(["sweep", "show", sweep]).trials[0].excluded);
  await visit("/sweeps", ".sweeps");
  const counts = await text(".sweeps tbody tr:first-child .n.inline");
  check("the list of sweeps counts trials", counts === "0|0|1|0|0", counts);

  await visit(`/sweeps/${sweep}`, "#retry");
  await press("#settings");
  await page.type("[name=priority]", "3");
  await page.type("[name=max_concurrent]", "2");
  await page.keyboard.press("Enter");
  await page.waitForFunction(() => !document.querySelector("dialog"));
  await press("#retry");
  await shows("#progress dd", /^0\|0\|2\|0\|0\|/);
  const settings = await page.evaluate(
    async (name) => (await (await fetch(`/api/sweeps/${name}`)).json()).settings,
    sweep,
  );
  const isSet = settings.priority === 3 && settings.max_concurrent === 2;
  check("a sweep gets a retry, a priority and a concurrency", isSet, JSON.stringify(settings));
  fleetune(["sweep", "cancel", sweep]);
}

async function testStops(tools) {
  const { page, viewer, fleetune, recipe, folder, check, wait } = tools;
  const { shows, visit, press } = userOf(page, tools);
  const confirm = "dialog button[value=yes]";
  const grid = { strategy: "grid", max_concurrent: 1, parameters: { r: [2, 4] } };
  const { sweep } = fleetune(["sweep", recipe("halted", { ...WAITING, sweep: grid })]);
  await wait("a trial", () => fleetune(["sweep", "show", sweep]).trials[0]?.job);
  await visit(`/sweeps/${sweep}`, "#stop");
  await press("#stop");
  await press(confirm);
  await shows("#stop", /^$/);
  await shows("#progress dd", /\|cancelled\|/);
  const { phase, trials } = fleetune(["sweep", "show", sweep]);
  check("the page stops a sweep", phase === "cancelled" && trials.length === 1, `${phase}, ${trials.length} trials`);

  const file = path.join(folder, "halted.json");
  const stages = { sft: { recipe: recipe("halted-sft", WAITING) }, merged: { merge: "sft" } };
  fs.writeFileSync(file, JSON.stringify({ name: "halted", stages }));
  fleetune(["pipeline", file]);
  const button = "[data-stop=halted]";
  await userOf(viewer, tools).visit("/pipelines", ".pipelines");
  check("a viewer cannot stop a pipeline", (await viewer.$(button)) === null);
  await visit("/pipelines", button);
  await press(button);
  await press(confirm);
  await shows(button, /^$/);
  const ended = await wait("the stop", () => {
    const pipeline = fleetune(["pipeline", "show", "halted"]);
    return pipeline.phase !== "running" && pipeline;
  });
  check("the page stops a pipeline", ended.phase === "cancelled" && ended.stages[1].job === null, ended.phase);
}

async function test(tools) {
  await testFleet(tools);
  await testSweep(tools);
  await testStops(tools);
}

module.exports = { prepare, test, userOf, withPatched };
