// Tests the list of registered models, a model's page, and the moves of its aliases.
const fs = require("node:fs");
const path = require("node:path");
const { userOf } = require("./fleet.cjs");

const NOTE = "<img src=x>";
/** More names than one page of the list has. */
const COPIES = 51;

/** Registers the jobs `weak` and `good`, of which the second has test scores, and returns the model's name. */
function prepare({ fleetune }, { weak, good }) {
  fleetune(["model", "register", `job:${weak}`, "qtype", "--alias", "prod", "--note", NOTE]);
  fleetune(["model", "register", `job:${good}`, "qtype"]);
  for (let copy = 0; copy < COPIES; copy++) fleetune(["model", "register", "model:qtype@1", `copy-${copy}`]);
  return "qtype";
}

async function testList(tools, name) {
  const { page, check } = tools;
  const { text, shows, visit, press } = userOf(page, tools);
  await visit("/models", "#list table");
  check("models come in pages", (await page.$$("#list tbody tr")).length === 50, await text("h1"));
  await press("#models-next");
  await shows("#list tbody b", new RegExp(`^copy-9\\|${name}$`));
  await page.type("#find", "prod");
  await shows("h1", /^1 model$/);
  check("a model is found by its alias", (await text("#list .tag")) === "prod: version 1");
  await Promise.all([page.waitForNavigation(), press("#list a")]);
  await page.waitForSelector("#versions table");
}

async function testAliases(tools, name) {
  const { page, fleetune, check, expectErrors } = tools;
  const { text, shows, press } = userOf(page, tools);
  const stored = () => JSON.stringify(fleetune(["model", "show", name]).aliases);
  await press("#move-prod");
  await page.select("dialog select", "2");
  await press("dialog .primary");
  await shows("#history tbody tr", /^prod ?1 ?2 ?ann/);
  check("an alias moves", stored() === '{"prod":2}', await text("#aliases li span"));

  expectErrors("400");
  await press("#new-alias");
  await page.type("dialog [name=alias]", `${NOTE}\n`);
  await shows("dialog .bad", /<img src=x>.* is not an alias/);
  await page.$eval("dialog [name=alias]", (input) => input.select());
  await page.type("dialog [name=alias]", "trial\n");
  await shows("#aliases code", /@trial/);
  expectErrors(null);
  await press("#remove-trial");
  await press('dialog [value="yes"]');
  await shows("#history tbody tr", /^trial ?2 ?removed/);
  check("an alias is set and removed", stored() === '{"prod":2}', stored());
}

/**
 * Tests the first version on the rows of the second, but with shorter answers.
 * @param {import("./fleet.cjs").Tools} tools
 * @param {string} name
 * @param {string} data
 */
async function testWarning(tools, name, data) {
  const { page, fleetune, check, wait } = tools;
  const { text, visit } = userOf(page, tools);
  fleetune(["eval", `model:${name}@1`, "--fleet", "--data", data, "--max-new-tokens", "7", "--wait"]);
  const warning = await wait("a warning", async () => {
    await visit(`/models/${name}`, "#versions table");
    return text("#warnings p");
  });
  const isNamed = warning.includes(`max_new_tokens (7 in model:${name}@1`) && warning.includes("not comparable");
  check("a model warns of scores that are not comparable", isNamed, warning);
}

/**
 * Moves `prod` to the second version through its gate, on a file whose name has markup.
 * @param {import("./fleet.cjs").Tools} tools
 * @param {string} name
 * @param {string} data
 */
async function testEvidence(tools, name, data) {
  const { page, viewer, fleetune, check } = tools;
  const rows = path.join(path.dirname(data), `${NOTE}.jsonl`);
  fs.copyFileSync(data, rows);
  // Longer answers than in any stored test, whose file has another name.
  const gate = ["--no-worse-on", rows, "--max-new-tokens", "9"];
  fleetune(["model", "alias", `${name}@1`, "prod"]);
  fleetune(["model", "promote", `${name}@2`, "prod", ...gate]);
  const { score, before, after } = fleetune(["model", "show", name]).history[0].tests[0].change;
  const expected = `no worse on ${NOTE}.jsonl: ${score} ${before.toFixed(4)} to ${after.toFixed(4)} (higher is better, `;
  for (const reader of [page, viewer]) {
    const { text, visit } = userOf(reader, tools);
    await visit(`/models/${name}`, "#history table");
    const found = await text("#history tbody tr:first-child .test");
    const isText = found.startsWith(expected) && !(await reader.$("#history img"));
    check("a move through a gate has its evidence as text", isText, found);
    check("other moves have none", (await text("#history .test")) === found);
  }
}

async function test(tools, name, data) {
  const { page, viewer, fleetune, check } = tools;
  const { text } = userOf(page, tools);
  await testList(tools, name);
  check("a note stays text", (await text("#versions .said")) === NOTE && !(await page.$("#main img")));
  const { main_score: main, scores } = fleetune(["model", "show", name]).versions[0].tests.at(-1);
  const found = await text("#versions .test b");
  check("a version has the scores of the command", found.startsWith(`${main} ${scores[main].toFixed(4)}`), found);
  check("the page says how to use it", (await text("#usage pre")).includes(`fleetune chat model:${name}@prod`));
  await testAliases(tools, name);
  await testWarning(tools, name, data);
  await testEvidence(tools, name, data);

  await userOf(viewer, tools).visit(`/models/${name}`, "#versions table");
  check("a viewer moves no alias and gets no link to a job", !(await viewer.$("#aliases button, #versions a")));
}

module.exports = { prepare, test };
