// Takes the manual's pictures of the web page and of a sweep's plot, in a fleet whose GPUs are all in use.
const fs = require("node:fs");
const path = require("node:path");
const analysis = require("./analysis.cjs");
const { userOf } = require("./fleet.cjs");

/** Declared GPUs, for which the CPU computes. */
const AGENTS = {
  attic: ["24GiB", "NVIDIA GeForce RTX 3090", "--max-jobs-per-gpu", "2"],
  bench: ["12GiB", "NVIDIA GeForce RTX 3060", "--max-jobs-per-gpu", "1"],
  corner: ["10GiB", "NVIDIA GeForce RTX 3080", "--max-jobs-per-gpu", "1"],
  desk: ["16GiB", "NVIDIA GeForce RTX 4080", "--label", "bookable"],
};

/**
 * Opens a page in the light scheme, and saves its top.
 * @param {import("./fleet.cjs").Tools} tools
 * @param {{ where: string, selector: string, height: number, file: string }} picture
 */
async function photograph(tools, { where, selector, height, file }) {
  const { page } = tools;
  await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value: "light" }]);
  await page.setViewport({ width: 1440, height });
  await userOf(page, tools).visit(where, selector);
  await page.evaluate(() => document.querySelector("details[open]")?.removeAttribute("open"));
  await page.screenshot({ path: file, type: "webp", quality: 80 });
}

/**
 * Gives every GPU long work of several users, and returns once each job has a validation loss and an end.
 * @param {import("./fleet.cjs").Tools} tools
 */
async function fillFleet({ fleetune, recipe, folder, wait }) {
  /** @type {(user: string) => (args: string[]) => unknown} */
  const as = (user) => {
    const { token } = fleetune(["token", "create", "--user", user]);
    return (args) => fleetune(args, { FLEETUNE_TOKEN: token });
  };
  const [bob, cleo] = ["bob", "cleo"].map(as);
  const long = { max_steps: 5000, eval_steps: 100 };
  cleo(["book", "4h", "--note", "notebook", "--wait"]);
  const pipeline = path.join(folder, "release.json");
  const stages = { sft: { recipe: recipe("captain-sft", long) }, merged: { merge: "sft" } };
  fs.writeFileSync(pipeline, JSON.stringify({ name: "release", stages }));
  bob(["pipeline", pipeline]);
  const grid = { strategy: "grid", parameters: { learning_rate: [1e-3, 3e-3], r: [8, 16] } };
  fleetune(["sweep", recipe("ranks", { ...long, max_steps: 3000, sweep: grid })]);
  /** @param {{ eval_loss: number | null, expected_end_ms: number | null, steps: number }} job */
  const isUnderWay = (job) => job.eval_loss !== null && job.expected_end_ms !== null && job.steps > 800;
  await wait("four jobs under way", () => fleetune(["job", "list"]).filter(isUnderWay).length === 4, 600);
}

/**
 * @param {import("./fleet.cjs").Tools} tools
 * @param {string} out Folder of the pictures.
 */
async function take(tools, out) {
  const { fleetune, recipe, folder, wait } = tools;
  const study = analysis.submit({ fleetune, recipe, folder, isPlain: true });
  const parameters = { learning_rate: { min: 1e-3, max: 1e-1, distribution: "log_uniform" }, r: [4, 16, 64] };
  const search = { max_steps: 45, eval_steps: 5, sweep: { max_trials: 24, parameters } };
  const { sweep } = fleetune(["sweep", recipe("captain-rate", search)]);
  await analysis.evaluate(tools, study);
  await wait("the sweep", () => fleetune(["sweep", "show", sweep]).phase === "ended", 600);
  fleetune(["sweep", "plot", sweep, "--out", path.join(out, "sweep.png")]);
  const job = { where: `/jobs/${study.good}`, selector: "#rows table", height: 1700 };
  await photograph(tools, { ...job, file: path.join(out, "web/job-light.webp") });
  await fillFleet(tools);
  const fleet = { where: "/", selector: ".gpus", height: 1150 };
  await photograph(tools, { ...fleet, file: path.join(out, "web/fleet-light.webp") });
}

module.exports = { AGENTS, take };
