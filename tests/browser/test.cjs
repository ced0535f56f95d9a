// Starts a coordinator with TLS and tokens and an agent, and uses the page as an admin, a viewer and a stranger.
"use strict";
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const net = require("node:net");
const os = require("node:os");
const path = require("node:path");
const analysis = require("./analysis.cjs");
const chromium = require("./chromium.cjs");
const failover = require("./failover.cjs");
const fleet = require("./fleet.cjs");
const groups = require("./groups.cjs");
const live = require("./live.cjs");
const models = require("./models.cjs");
const manual = require("./pictures.cjs");
const results = require("./results.cjs");
const seeds = require("./seeds.cjs");

const root = path.resolve(__dirname, "../..");
const program = path.resolve(root, process.env.FLEETUNE_PROGRAM || "target/debug/fleetune");
const axe = fs.readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
/** Folder for the pictures of the documentation. */
const pictures = process.argv[2] === "--pictures" ? path.resolve(process.argv[3]) : null;
/** Folder for screenshots of all pages. */
const screenshots = process.argv[2] === "--screenshots" ? path.resolve(process.argv[3]) : null;
const folder = fs.mkdtempSync(path.join(os.tmpdir(), "fleetune-browser-"));
const running = [];
const failures = [];
let port;

const pause = (ms) => new Promise((done) => setTimeout(done, ms));
const check = (name, passed, found = "") => {
  console.log(passed ? "ok    " : "FAILED", name, found);
  if (!passed) failures.push(name);
};

/** Waits until `ask` returns something true. The pauses grow, because `ask` often starts a process. */
async function wait(what, ask, seconds = 60) {
  const begun = Date.now();
  while (Date.now() - begun < 1000 * seconds) {
    const answer = await ask();
    if (answer) return answer;
    await pause(Math.min(100 + (Date.now() - begun) / 8, 1000));
  }
  throw new Error(`waited ${seconds} s for ${what}`);
}

const environment = (user) => {
  const home = path.join(folder, user);
  fs.mkdirSync(home, { recursive: true });
  const { XDG_DATA_HOME, XDG_CONFIG_HOME, ...others } = process.env;
  // The models are so small that further threads would only spin.
  return { ...others, HOME: home, RAYON_NUM_THREADS: "1", FLEETUNE_COORDINATOR: `https://127.0.0.1:${port}` };
};
const fleetune = (args, variables) =>
  JSON.parse(execFileSync(program, ["--output", "json", ...args], { env: { ...environment("admin"), ...variables }, encoding: "utf8", stdio: ["ignore", "pipe", "ignore"] }) || "null");
function start(name, args) {
  const log = fs.openSync(path.join(folder, `${name}.log`), "a");
  const child = spawn(program, args, { env: environment(name), stdio: ["ignore", log, log] });
  running.push(child);
  return child;
}
/** Sends a signal to all trainers of this fleet. */
function signalTrainers(signal) {
  for (const pid of fs.readdirSync("/proc").filter((name) => /^\d+$/.test(name))) {
    try {
      const [, verb, order] = fs.readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
      if (verb === "trainer" && order.startsWith(`${folder}/`)) process.kill(Number(pid), signal);
    } catch (error) {
      // The process has ended meanwhile.
      if (!["ENOENT", "ESRCH"].includes(error.code)) throw error;
    }
  }
}
const freePort = () => new Promise((done) => {
  const server = net.createServer().listen(0, "127.0.0.1", () => {
    const { port } = server.address();
    server.close(() => done(port));
  });
});

function recipe(name, keys) {
  const file = path.join(folder, `${encodeURIComponent(name)}.yaml`);
  const all = { name, model_name_or_path: path.join(root, "tests/fixtures/models/tiny-llama"), dataset_name: path.join(root, "tests/fixtures/captain.jsonl"), test_split_size: 8, max_length: 96, learning_rate: 3e-3, ...keys };
  fs.writeFileSync(file, JSON.stringify(all));
  return file;
}

async function main() {
  port = await freePort();
  const coordinator = start("admin", ["coordinator", "--listen", `0.0.0.0:${port}`]);
  const tries = () => { try { return fleetune(["agents"]); } catch { return null; } };
  await wait("the coordinator", tries);
  const agents = pictures ? manual.AGENTS : { attic: ["24GiB", "NVIDIA GeForce RTX 3090"], bench: ["12GiB", "NVIDIA GeForce RTX 3060", "--exit-after-idle", "never"], corner: ["8GiB", "NVIDIA GeForce GTX 1080"],
    desk: ["16GiB", "NVIDIA GeForce RTX 4080", "--label", "bookable"], "node-8": ["12GiB", "NVIDIA GeForce RTX 3060", "--exit-after-idle", "never"] };
  for (const [name, [memory, gpu, ...flags]] of Object.entries(agents)) {
    const { token } = fleetune(["token", "create", "--agent"]);
    start(name, ["agent", "--join", `127.0.0.1:${port}`, "--token", token, "--name", name, "--device", "cpu", "--vram", memory, "--gpu-name", gpu, ...flags]);
  }
  const tokens = Object.fromEntries(["admin", "viewer"].map((role) => [role, fleetune(["token", "create", "--user", role === "admin" ? "ann" : "vic", "--role", role]).token]));
  await wait("the agents", () => fleetune(["agents"]).filter((agent) => agent.connected).length === Object.keys(agents).length);

  const browser = await chromium.launch();
  running.push(browser.process());
  const base = `https://127.0.0.1:${port}`, hosts = new Set(), errors = [];
  let expected = null;
  const open = async () => {
    const page = await (await browser.createBrowserContext()).newPage();
    page.setDefaultTimeout(120_000);
    await page.evaluateOnNewDocument(() => Object.assign(window, {
      $: (selector, within = document) => within.querySelector(selector),
      $$: (selector) => [...document.querySelectorAll(selector)],
      asset: (name) => import(new URL(name, document.querySelector("[rel=stylesheet]").href)),
    }));
    page.on("request", (request) => request.url().startsWith("http") && hosts.add(new URL(request.url()).host));
    page.on("pageerror", (error) => errors.push(`${page.url()}: ${error}`));
    page.on("console", (line) => line.type() === "error" && !(expected && line.text().includes(expected)) && errors.push(`${page.url()}: ${line.text()}`));
    return page;
  };
  const text = (page, selector) => page.$eval(selector, (element) => element.textContent);
  const signIn = async (page, token) => {
    await page.goto(`${base}/sign-in`);
    await page.locator("#token").fill(token);
    await Promise.all([page.waitForNavigation(), page.click("form button")]);
    await page.waitForSelector("h1");
  };

  if (pictures) {
    const page = await open();
    await signIn(page, tokens.admin);
    const asAnn = (args, variables) => fleetune(args, { FLEETUNE_TOKEN: tokens.admin, ...variables });
    await manual.take({ page, base, fleetune: asAnn, recipe, folder, wait }, pictures);
    return browser.close();
  }

  fleetune(["agent", "drain", "corner"]);
  await fleet.prepare({ fleetune, recipe, folder, wait });
  const submit = (name, keys) => fleetune(["submit", recipe(name, keys)]).id;
  const done = submit("<b>first</b>", { max_steps: 60, eval_steps: 10 });
  const study = analysis.submit({ fleetune, recipe, folder });
  const long = submit("captain", { max_steps: 200000, eval_steps: 100 });
  const waiting = submit("captain-rank-64", { max_steps: 60, r: 64, gpu: "1080" });
  const prompts = path.join(folder, "prompts.jsonl");
  fs.writeFileSync(prompts, Array.from({ length: 12 }, (_, i) => `${JSON.stringify({ prompt: `<img src=x> ${i}` })}\n`).join(""));
  const rewarded = submit("short-answers", { task: "grpo", dataset_name: prompts, test_split_size: 2, max_steps: 8, eval_steps: 4, beta: 0.04, num_generations: 4, per_device_train_batch_size: 4, max_completion_length: 8, rewards: [{ expression: "-(completion | length)", name: "brevity" }] });
  const { sweep } = fleetune(["sweep", recipe("captain-rate", { max_steps: 30, eval_steps: 5, sweep: { max_trials: 12, parameters: { learning_rate: { min: 1e-4, max: 1e-1, distribution: "log_uniform" }, r: [4, 16, 64] } } })]);

  // A stranger sees nothing.
  expected = "401";
  const stranger = await open();
  await stranger.goto(`${base}/jobs/${long}`);
  await stranger.waitForSelector("#token");
  const asked = ["/api/fleet", "/api/jobs", `/api/jobs/${long}`, "/api/pipelines", "/api/registry", "/api/results", "/api/revision", "/api/sweeps", "/events/fleet", "/metrics"];
  const answers = await stranger.evaluate((paths) => Promise.all(paths.map(async (path) => (await fetch(path)).status)), asked);
  check("a stranger sees nothing", answers.every((status) => status === 401), answers.join(" "));
  await stranger.type("#token", "fleetune-user-0-0");
  await stranger.click("form button");
  await wait("a refusal", () => text(stranger, "#refused"));
  check("a wrong token is refused", stranger.url().includes("/sign-in?next="), await text(stranger, "#refused"));
  expected = null;

  // An admin watches a running job.
  const page = await open();
  await page.setViewport({ width: 1440, height: 900 });
  await signIn(page, tokens.admin);
  await page.goto(`${base}/jobs/${long}`);
  await page.waitForSelector("[data-chart=loss] path.line");
  const curve = () => page.$$eval("[data-chart=loss] path.line", (paths) => paths.at(-1).getAttribute("d") + paths[0].getAttribute("d"));
  const step = () => page.$$eval("#figures dt", (names) => names.find((name) => name.textContent === "Step").nextSibling.firstChild.data);
  const [curveBefore, stepBefore] = [await curve(), await step()];
  await wait("a longer curve", async () => await curve() !== curveBefore && await step() !== stepBefore, 30);
  check("a curve grows", true, `step ${stepBefore}, then ${await step()}`);
  await live.testSteadiness({ page, base, check, wait }, long);

  // Every page at four widths, and in both colour schemes.
  await wait("the sweep", () => fleetune(["sweep", "show", sweep]).phase === "ended", 120);
  await wait("the first job", () => fleetune(["job", "show", String(done)]).phase === "succeeded", 60);
  await wait("the job with rewards", () => fleetune(["job", "show", String(rewarded)]).phase === "succeeded", 60);
  const pages = { fleet: "/", machine: "/agents/attic", pipelines: "/pipelines", pipeline: "/pipelines/release", jobs: "/jobs", "job-running": `/jobs/${long}`, "job-waiting": `/jobs/${waiting}`, "job-done": `/jobs/${done}`, sweeps: "/sweeps", sweep: `/sweeps/${sweep}`, compare: `/compare?sweep=${sweep}`, adapters: "/results", "new-job": `/new?from=${done}`, "sign-in": "/sign-in" };
  await analysis.evaluate({ fleetune, wait }, study);
  Object.assign(pages, { "job-rewards": `/jobs/${rewarded}`, job: `/jobs/${study.good}`, evaluation: `/jobs/${study.evaluation}`, generation: `/jobs/${study.generation}`, differences: `/compare?jobs=${study.good},${study.weak},${study.twin}` });
  const lastParts = { job: "#rows table", evaluation: "#rows table", differences: "#rows .difference", generation: "#outcome table" };
  const visit = async (name) => {
    await page.goto(base + pages[name]);
    await page.waitForSelector(lastParts[name] ?? "h1");
    await pause(150);
  };
  const seeded = await seeds.prepare({ fleetune, recipe, wait }, study);
  Object.assign(pages, { "sweep-seeds": `/sweeps/${seeded}`, "compare-seeds": `/compare?sweep=${seeded}` });
  Object.assign(lastParts, { "sweep-seeds": "#study table", "compare-seeds": "#rows .difference" });
  const registered = models.prepare({ fleetune }, study);
  Object.assign(pages, { models: "/models", model: `/models/${registered}` });
  // Only the endless job trains now. It would take a core until it is cancelled.
  await wait("a long curve", () => fleetune(["job", "show", String(long)]).steps > 400, 120);
  signalTrainers("SIGSTOP");
  const views = [[360, "light"], [768, "dark"], [1440, "light"], [1440, "dark"], [2560, "light"]];
  for (const [width, theme] of views) for (const name of Object.keys(pages)) {
    await page.setViewport({ width, height: width === 360 ? 780 : 900 });
    await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value: theme }]);
    await visit(name);
    if (screenshots) await page.screenshot({ path: path.join(screenshots, `${name}-${width}-${theme}.png`), fullPage: true });
    const over = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    if (over > 0) check(`${name} fits ${width} pixels`, false, `${over} too wide`);
    if (width !== 360 && width !== 1440) continue;
    const session = await page.createCDPSession();
    await session.send("Runtime.evaluate", { expression: axe });
    const found = await page.evaluate(async () => {
      const result = await axe.run(document, { preload: false });
      if (!result.passes.length) throw new Error("axe found nothing to check");
      return result.violations.map((it) => `${it.id} at ${it.nodes[0].target}: ${it.nodes[0].failureSummary}`);
    });
    for (const violation of found) check(`${name}, ${width} pixels, ${theme}`, false, violation);
  }
  check("every page fits and passes axe", true, `${Object.keys(pages).length} pages`);
  await page.setViewport({ width: 1440, height: 900 });

  await page.goto(`${base}/jobs/${done}`);
  await page.waitForSelector("h1");
  check("names are escaped", await text(page, "h1") === "<b>first</b>");
  const bytes = await page.evaluate(async () => (await (await fetch(document.querySelector("a[download]").href)).arrayBuffer()).byteLength);
  check("files can be downloaded", bytes > 100, `${bytes} bytes`);

  const viewer = await open();
  await signIn(viewer, tokens.viewer);
  await analysis.test({ page, viewer, base, fleetune, check, wait, expectErrors: (text) => { expected = text; } }, { ...study, long });
  await seeds.test({ page, base, folder, fleetune, check, wait }, seeded, study.data);
  await models.test({ page, viewer, base, fleetune, check, wait, expectErrors: (text) => { expected = text; } }, registered, study.data);
  const tools = { page, viewer, base, fleetune, recipe, folder, check, wait };
  await fleet.test(tools);
  await groups.testList(tools, seeded);
  await groups.testReaders(tools, done);

  // Three jobs are chosen and compared, and one of them is stopped meanwhile.
  const day = [["=1+1", 3e-3, 40], ["<i>fast</i>", 1e-2, 40], ["endless", 1e-3, 200000]].map(([name, learning_rate, max_steps]) => submit(name, { learning_rate, max_steps, eval_steps: 10, save_steps: 10 }));
  await page.goto(`${base}/jobs`);
  for (const id of day) await (await page.waitForSelector(`.choose[value="${id}"]`)).click();
  await Promise.all([page.waitForNavigation(), page.click("#compare")]);
  const statuses = () => page.$$eval("#jobs .status", (cells) => cells.map((cell) => cell.textContent).sort().join());
  await wait("three held-out curves", async () => (await page.$$("[data-chart=loss] .held path.line")).length === 3 && await statuses() === "running,succeeded,succeeded", 120);
  const tab = await page.browserContext().newPage();
  await tab.goto(`${base}/jobs/${day[2]}`);
  await tab.locator("#stop").click();
  await tab.locator('dialog [value="yes"]').click();
  await wait("the end of the job", () => fleetune(["job", "show", String(day[2])]).phase === "succeeded");
  await Promise.all([tab.waitForNavigation(), tab.locator("#resume").click()]);
  const resumed = fleetune(["job", "show", tab.url().split("/").pop()]);
  check("buttons stop and resume a job", resumed.resumed_from === day[2], `job ${resumed.id}`);
  fleetune(["job", "cancel", String(resumed.id)]);
  await tab.close();
  await wait("the stopped job", async () => await statuses() === "stopped,succeeded,succeeded");
  const strokes = await page.evaluate((ids) => ids.map((id) => $$(`[data-chart=loss] [data-id="${id}"] path.line`).map((line) => getComputedStyle(line).stroke)), day);
  check("each job has two curves of one colour", strokes.every((it) => it.length === 2 && it[0] === it[1]) && new Set(strokes.flat()).size === 3, strokes.join(" "));
  const compared = fleetune(["compare", ...day.map(String)]), headings = await text(page, "#jobs thead");
  const ranked = await page.$$eval("#jobs tbody tr", (rows) => rows.map((row) => `${row.dataset.id} ${row.querySelector("b").textContent}`).join());
  check("the page has the table of the command", ranked === compared.jobs.map((job) => `${job.id} ${job.name}`).join() && compared.keys.join() === "learning_rate,max_steps" && compared.keys.every((key) => headings.includes(key)), ranked);
  const training = () => page.$eval("[data-chart=loss] .training path.line", (line) => line.getAttribute("d")), smoothed = await training();
  await page.focus("#smoothing");
  await page.keyboard.press("Home");
  check("smoothing can be turned off", await training() !== smoothed);
  const csv = await page.evaluate(async () => (await fetch($("#csv").href)).text());
  check("the CSV file has no formula", csv.includes(`\r\n${day[0]},'=1+1,`) && csv.trim().split("\r\n").length === 4, csv.split("\r\n")[0]);

  // A job that learns from rewards shows them first, and its answers as text.
  await page.goto(`${base}/jobs/${rewarded}`);
  await page.waitForSelector("[data-chart=kl] path.line");
  const figures = await page.$$eval("#figures dt", (names) => names.map((name) => name.textContent).join());
  check("reward comes first", figures.startsWith("Reward,Validation reward,KL,Completion length") && !/loss/i.test(figures) && await text(page, "#leading h3") === "Reward", figures);
  const byEnvironment = { job_kind: "train", recipe_json: JSON.stringify({ task: "grpo", environment_factory: "game.py:Game" }) };
  check("an environment counts as a reward", await page.evaluate(async (job) => (await asset("job-figures.js")).hasRewards(job), byEnvironment));
  const { answers: sent } = fleetune(["job", "show", String(rewarded)]).samples;
  const rewards = await page.$$eval("#samples td.n", (cells) => cells.map((cell) => Number(cell.textContent)));
  check("sample answers have their rewards", sent.length === 4 && rewards.join() === sent.map((it) => it.reward).join() && await text(page, "#samples tbody th") === sent[0].prompt, rewards.join());
  const withMarkup = ({ samples }) => Object.assign(samples.answers[0], { completion: "<img src=x>\u202e\x1b\n", rewards: { "<img>": 1 } });
  await fleet.withPatched(page, /api\/jobs\/\d+\?/, withMarkup, () => page.reload());
  await page.waitForSelector("#samples");
  check("sample answers stay text", await page.$("#samples img") === null && await text(page, "#samples td .said") === "<img src=x>\\u{202e}\\u{1b}\n");

  // The filters of the results stay in the address.
  await page.goto(`${base}/results`);
  await page.waitForSelector("#list [data-id]");
  await page.select("#kind", "rows");
  await page.waitForFunction(() => !$("#list .pick"));
  const kinds = await page.$$eval("#list [data-id]", (rows) => rows.map((row) => [...row.cells].some((cell) => cell.textContent === "rows")));
  check("results are filtered by kind", page.url().endsWith("?kind=rows") && kinds.length > 0 && kinds.every(Boolean), `${page.url()} ${kinds}`);

  // Two results and their base answer a question side by side.
  expected = "503";
  await page.goto(`${base}/results`);
  const ask = async (question) => {
    await page.type("#prompt", question);
    await page.click("#ask");
    await page.waitForFunction(() => $(".answers") && !$(".answers [aria-busy]"));
    return page.$$eval(".answers:first-child .columns > div", (all) => all.map((column) =>
      ({ title: $("b", column).textContent, said: $(".said", column).textContent, error: $(".bad", column)?.textContent, top: column.offsetTop })));
  };
  await page.waitForSelector("#prompt");
  const question = "What is <b>this</b>?", columns = await ask(question);
  check("two results and their base answer", columns.length === 3 && columns[0].said && columns.every((it) => !it.error && it.top === columns[0].top)
    && columns[0].title.startsWith("Base of") && await text(page, ".answers h3") === question, JSON.stringify(columns).slice(0, 300));
  const whole = await page.evaluate(async (content, id) => (await (await fetch("/v1/chat/completions", { method: "POST", headers: { "content-type": "application/json" },
    body: JSON.stringify({ model: `job:${id}`, messages: [{ role: "user", content }], max_tokens: 256, temperature: 0 }) })).json()).choices[0].message.content,
    question, Number.parseInt(columns[1].title));
  check("a column has the answer of its result", columns[1].said === whole);

  // Replies that a small model does not give: a wait, markup in pieces that split a character, and errors.
  await page.click("#bases");
  await page.evaluate(() => {
    const event = (data) => `data: ${JSON.stringify(data)}\n\n`, said = (content) => event({ choices: [{ delta: { content } }] });
    const stream = (text) => new Response(new ReadableStream({ start(out) { for (const byte of new TextEncoder().encode(text)) out.enqueue(Uint8Array.of(byte)); out.close(); } }));
    const replies = [
      Response.json({ error: { message: "starting" } }, { status: 503, headers: { "retry-after": "1" } }),
      stream(said("half") + event({ error: { message: "<i>gone</i>" } })),
      stream(`: ping\n\n${said("<img src=x>")}${said(" é\n")}data: [DONE]\n\n`),
      stream(said("cut")),
      Response.json({ error: { message: "no such model" } }, { status: 404 }),
    ];
    const fetchReal = window.fetch;
    window.fetch = async (path, options) => path.startsWith("/v1") ? replies.shift() : fetchReal(path, options);
  });
  const odd = [...await ask("One"), ...await ask("Two")].map((it) => `${it.said}|${it.error ?? ""}`);
  check("answers stay text, and errors are shown", odd.join() === "<img src=x> é\n|,half|<i>gone</i>,cut|the answer broke off; ask again,|no such model", JSON.stringify(odd));
  expected = null;

  // The memory follows the recipe, and a bad recipe gets its reason.
  await page.goto(`${base}/new?from=${done}`);
  await page.waitForSelector("#total");
  const before = await text(page, "#total");
  const edit = (change) => page.$eval("#recipe", (area, change) => { area.value += change; area.dispatchEvent(new Event("input")); }, change);
  await edit("\nper_device_train_batch_size: 64\n");
  await wait("another estimate", async () => await page.$("#total") && await text(page, "#total") !== before);
  check("memory follows the recipe", true, `${before}, then ${await text(page, "#total")}`);
  const [answer] = await Promise.all([page.waitForNavigation(), page.click(".send button")]);
  await page.waitForSelector("h1");
  check("a job is submitted", /\/jobs\/\d+$/.test(page.url()), `${answer.status()} ${new URL(page.url()).pathname}`);
  await page.goto(`${base}/new?from=${done}`);
  await page.waitForSelector("#total");
  await edit("\ngpu: none such\n");
  await wait("the refusal", () => page.$(".send button[disabled]"));
  check("the coordinator's refusal is shown", (await text(page, "#result .reason")).includes("none such"), await text(page, ".send p"));
  expected = "400";
  await edit("\ninit_adapter: other\n");
  await wait("the missing files", () => page.$("#result .bad"));
  check("files that the job lacks are refused", (await text(page, "#result")).includes("init_adapter"));
  await edit("\nlearning_rat: 1\n");
  await wait("the reason", async () => (await text(page, "#result")).includes("unknown key"));
  check("a bad recipe gets its reason", (await text(page, "#result")).includes("learning_rat"), (await text(page, "#result p")).slice(0, 100));

  // A viewer cannot cancel; the admin can.
  expected = "403";
  await viewer.goto(`${base}/`);
  await viewer.waitForSelector("h1");
  check("a viewer has no button for new jobs", await viewer.$('a[href="/new"]') === null);
  const refused = await viewer.evaluate(async (id) => (await fetch(`/api/jobs/${id}/cancel`, { method: "POST", headers: { "content-type": "application/json" }, body: "{}" })).status, long);
  check("a viewer cannot cancel", refused === 403, refused);
  for (const where of ["/jobs", `/sweeps/${sweep}`]) {
    await viewer.goto(base + where);
    await viewer.waitForSelector(".chooses");
    check(`${where} offers a viewer no job of others`, await viewer.$('.choose, td a[href^="/jobs/"]') === null);
  }
  expected = null;
  signalTrainers("SIGCONT");
  await page.goto(`${base}/jobs/${long}`);
  await (await page.waitForSelector("#cancel")).click();
  await page.click('dialog [value="yes"]');
  await wait("the end of the job", async () => (await text(page, ".head p")).includes("cancelled"));
  check("cancel works", fleetune(["job", "show", String(long)]).phase === "cancelled");

  await groups.testGeneration(tools);

  const second = await open();
  await signIn(second, fleetune(["token", "create", "--user", "sam"]).token);
  Object.assign(tools, { second, expectErrors: (text) => { expected = text; } });
  await live.test(tools, { study, done, sweep });
  await results.test(tools, { study, done });

  expected = "ERR_";
  await live.testOutage(tools, registered, { stop: () => coordinator.kill("SIGKILL"), start: () => start("admin", ["coordinator", "--listen", `0.0.0.0:${port}`]) });

  check("no errors in the console", errors.length === 0, errors.slice(0, 5).join("\n"));
  check("no other host is asked", [...hosts].every((host) => host === `127.0.0.1:${port}`), [...hosts].join(" "));

  const kill = (own) => running.findLast((child) => child.spawnargs.includes(`0.0.0.0:${own}`)).kill("SIGKILL");
  await failover.test(tools, done, { port, token: tokens.admin, start, freePort, running, kill });
  await browser.close();
}

main()
  .catch((error) => check(String(error.stack), false, error.stdout))
  .finally(() => {
    for (const child of running) child?.kill("SIGKILL");
    if (failures.length === 0) fs.rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
    else console.log(`logs: ${folder}`);
    console.log(`${failures.length} failures`);
    process.exit(failures.length ? 1 : 0);
  });
