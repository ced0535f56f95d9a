// Tests what the page does with a result: its test on a file, its archive, and its promotion.
const { execFileSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { userOf } = require("./fleet.cjs");

const MARKUP = "<img src=x> & more.jsonl";

const upload = async (page, file) => (await page.waitForSelector("dialog [name=file]")).uploadFile(file);

/** Tests the job `good` on a copy of `data`, and then on that stored copy. */
async function testResult(tools, { good, data }) {
  const { page, viewer, fleetune, folder, check, wait } = tools;
  const { shows, visit, press } = userOf(page, tools);
  const count = () => fleetune(["job", "list", "--all"]).length;
  const submit = async () => {
    await page.type("dialog [name=tokens]", "3");
    await Promise.all([page.waitForNavigation(), press("dialog .primary")]);
    const id = page.url().split("/").at(-1);
    await wait("an evaluation", () => fleetune(["job", "show", id]).phase === "succeeded", 120);
    return [
      id,
      await page.evaluate(async (it) => (await (await fetch(`/api/jobs/${it}`)).json()).job.summary.results, id),
    ];
  };

  const [before, large, copy] = [count(), path.join(folder, "large.jsonl"), path.join(folder, MARKUP)];
  fs.writeFileSync(large, Buffer.alloc(2 ** 21 + 1, " "));
  await visit(`/jobs/${good}`, "#test");
  await press("#test");
  await upload(page, large);
  await page.setViewport({ width: 390, height: 800 });
  const right = await page.$eval("dialog", (dialog) => dialog.getBoundingClientRect().right);
  check("a dialog fits a screen of 390 pixels", right <= 390, `${right}`);
  await page.setViewport({ width: 1440, height: 900 });
  await press("dialog .primary");
  await shows("dialog .bad", /large\.jsonl is larger than/);
  check("an oversized file starts no job", count() === before);

  fs.copyFileSync(data, copy);
  await upload(page, copy);
  const [first, scores] = await submit();
  await visit(`/jobs/${good}`, "#test");
  await press("#test");
  await shows(`dialog option[value="${first}"]`, /^<img src=x> & more\.jsonl, the rows of job/);
  await page.select("dialog [name=stored]", first);
  const [, again] = await submit();
  const areEqual = Object.keys(scores).length > 0 && JSON.stringify(scores) === JSON.stringify(again);
  check("a result has equal scores on a new and on the stored file", areEqual, JSON.stringify([scores, again]));

  await userOf(viewer, tools).visit("/models/from-page", "#versions table");
  check("a viewer tests nothing", (await viewer.$("#test")) === null);
}

async function testArchive(tools, job) {
  const { page, check } = tools;
  await userOf(page, tools).visit(`/jobs/${job}`, "#archive-result");
  const content = await page.$eval("#archive-result", async (link) =>
    (await (await fetch(link.href)).bytes()).toBase64(),
  );
  const names = execFileSync("tar", ["-tf", "-"], { input: Buffer.from(content, "base64"), encoding: "utf8" });
  const wanted = ["adapter_model.safetensors", "adapter_config.json", "README.md"];
  const hasAll = wanted.every((name) => names.split("\n").includes(`jobs-${job}/${name}`));
  check("an adapter is one archive", hasAll, names);
}

/** Promotes `good` over `weak`, and then fails to promote `weak` again. */
async function testPromotion(tools, { good, weak, data }) {
  const { page, fleetune, check, wait } = tools;
  const { shows, visit, press } = userOf(page, tools);
  const prod = () => fleetune(["model", "show", "gated"]).aliases.prod;
  // The route tests only the versions whose prompts are the visitor's own.
  for (const job of [weak, good]) {
    const { id } = fleetune(["job", "clone", String(job), "--user", "ann"]);
    fleetune(["job", "wait", String(id)]);
    fleetune(["model", "register", `job:${id}`, "gated"]);
  }
  fleetune(["model", "alias", "gated@1", "prod"]);
  const rows = path.join(path.dirname(data), "gate.jsonl");
  fs.copyFileSync(data, rows);
  await visit("/models/gated", "#test");
  await press("#test");
  await upload(page, rows);
  await page.select("dialog [name=other]", "1");
  await page.type("dialog [name=tokens]", "11");
  await press("dialog .primary");
  await shows("#notice", /submitted as job \d+ and job \d+/);
  const tests = () =>
    page.$$eval("#versions .test", (all) => all.filter((it) => /gate\.jsonl/.test(it.textContent)).length);
  await wait("the scores of both versions", async () => (await tests()) === 2, 120);

  const promote = async (demand) => {
    await press("#promote-prod");
    await page.waitForSelector("dialog [name^=demand]");
    const choose = (all, wanted) => {
      for (const select of all) select.value = /gate\.jsonl/.test(select.parentNode.textContent) ? wanted : "";
    };
    await page.$$eval("dialog [name^=demand]", choose, demand);
    await press("dialog .primary");
  };
  await promote("better");
  await shows("#history tbody tr:first-child", /better on gate\.jsonl/);
  check("a version that passes its gate gets the alias", prod() === 2);
  await promote("no_worse");
  await shows("#notice", /^Version 1 has not passed.*gate\.jsonl/);
  check("a version that fails does not", prod() === 2);
}

async function test(tools, { study, done }) {
  await testResult(tools, study);
  await testArchive(tools, done);
  await testPromotion(tools, study);
}

module.exports = { test };
