// Tests the groups in the list of jobs, the readers of a job, and the GPUs of jobs with `use_idle_gpus`.
const fs = require("node:fs");
const path = require("node:path");
const { userOf } = require("./fleet.cjs");

/**
 * Needs the pipeline `release` of fleet.cjs, and a sweep with four trials.
 * @param {import("./fleet.cjs").Tools} tools
 * @param {string} sweep
 */
async function testList(tools, sweep) {
  const { page, fleetune, check } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  /** @param {string} key */
  const group = (key) => `tbody:has([data-group="${key}"])`;
  const [trials, stages] = [group(`sweep:${sweep}`), group("pipeline:release")];
  /** @param {string} within */
  const ids = (within) => text(`${within} .job > :first-child`);
  /** @type {number[]} */
  const jobs = fleetune(["sweep", "show", sweep]).trials.map((trial) => trial.job);
  const newestFirst = jobs.toSorted((a, b) => b - a).join("|");

  await visit("/jobs", trials);
  const counts = await text(`${trials} .counts`);
  check("a sweep is one row with counts", counts.startsWith("4 succeeded") && (await ids(trials)) === "", counts);
  const stage = String(fleetune(["pipeline", "show", "release"]).stages[0].job);
  check("a pipeline has the jobs of its stages", (await ids(stages)) === stage, await text(`${stages} th`));
  await press(`${trials} .group`);
  check("a group unfolds, and keeps the focus", (await ids(trials)) === newestFirst && (await page.$(".group:focus")));
  await press(`${stages} .group`);
  await page.reload();
  await page.waitForSelector(trials);
  check("the address keeps what is folded", (await ids(trials)) === newestFirst && (await ids(stages)) === "");

  await visit("/jobs?find=release", "#list table");
  check("a search finds the jobs of a pipeline", (await ids("#list")) === stage);
  await visit("/jobs", trials);
  await press("#sort-steps");
  await shows("#list .group", /^$/);
  check("another order ranks across groups", (await page.$(`[data-id="${jobs[0]}"]`)) !== null);
}

/**
 * @param {import("./fleet.cjs").Tools} tools
 * @param {number} job
 */
async function testReaders(tools, job) {
  const { page, fleetune, check } = tools;
  const { text, visit } = userOf(page, tools);
  for (const [undo, expected] of [
    [[], "Shared with vic"],
    [["--undo"], ""],
  ]) {
    fleetune(["job", "share", String(job), "--with", "vic", ...undo]);
    await visit(`/jobs/${job}`, "#figures");
    check(`a job's readers are "${expected}"`, (await text("#readers")) === expected);
  }
}

/**
 * Needs the agents `attic` and `bench`, and ends their work.
 * @param {import("./fleet.cjs").Tools} tools
 */
async function testGeneration(tools) {
  const { page, fleetune, recipe, folder, check } = tools;
  const { text, shows, visit } = userOf(page, tools);
  const prompts = path.join(folder, "many-prompts.jsonl");
  fs.writeFileSync(prompts, Array.from({ length: 40_000 }, (_, row) => `{"prompt": "Row ${row}"}\n`).join(""));
  const unset = { test_split_size: undefined, learning_rate: undefined };
  const keys = { task: "generate", dataset_name: prompts, use_idle_gpus: true, max_completion_length: 48, ...unset };
  // The server of an earlier question may still hold a GPU.
  for (const job of fleetune(["job", "list", "--phase", "running"])) fleetune(["job", "cancel", String(job.id)]);
  const { id } = fleetune(["submit", recipe("replies-on-idle-gpus", keys)]);
  await visit(`/jobs/${id}`, "#figures");
  await shows(".head p", / on attic, bench/);
  check("a generation has all its GPUs", (await text("#gpus dd")) === "2answer its prompts now");
  await visit("/", ".gpus");
  check("each of its GPUs says so", (await text(".run .facts")).split("on 2 GPUs").length === 3);
  fleetune(["job", "cancel", String(id)]);
  await visit("/jobs", `[data-id="${id}"]`);
  const row = await text(`[data-id="${id}"]`);
  check("the list keeps its GPUs after its end", row.includes("cancelled") && row.includes("attic, bench"), row);

  const training = fleetune(["submit", recipe("steps-on-idle-gpus", { use_idle_gpus: true, max_steps: 2 })]).id;
  fleetune(["job", "wait", String(training)]);
  await visit(`/jobs/${training}`, "#figures");
  await shows("#gpus dd", /steps were 1\.0 times as fast as on one/);
}

module.exports = { testGeneration, testList, testReaders };
