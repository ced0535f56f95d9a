// Drives Chromium for `time-page`. Each line of input is a request in JSON, and is answered with its seconds.
const readline = require("node:readline");
const chromium = require("../../tests/browser/chromium.cjs");

const base = process.argv[2];
const PATIENCE = { timeout: 120_000 };

/** @typedef {import("puppeteer-core").Page} Page */

/**
 * Opens a view, and returns once it is drawn. The cache has the page's scripts from the second visit on.
 * @param {Page} page
 * @param {string} path
 */
async function visit(page, path) {
  await page.goto(base + path, PATIENCE);
  await page.waitForSelector("h1", PATIENCE);
  const problem = await page.evaluate(async () => {
    await new Promise(requestAnimationFrame);
    return document.querySelector("h1").textContent === "This page cannot be shown" && document.body.textContent;
  });
  if (problem) throw new Error(`${path}: ${problem}`);
}

/** @param {string} text */
const shows = (text) => document.querySelector("#main").textContent.includes(text);

async function main() {
  const browser = await chromium.launch();
  // A page in a context of its own has a window, so it stays visible and follows the fleet.
  const open = async () => (await browser.createBrowserContext()).newPage();
  const page = await open();
  /** @type {Record<string, (...words: string[]) => Promise<unknown>>} */
  const requests = {
    visit: (path) => visit(page, path),
    lacks: async (text) => {
      if (await page.evaluate(shows, text)) throw new Error(`${page.url()} has "${text}" before the change`);
    },
    await: (text) => page.waitForFunction(shows, { ...PATIENCE, polling: "raf" }, text),
    keep: async (...paths) => {
      await page.close();
      for (const path of paths) await visit(await open(), path);
      for (const kept of await browser.pages()) {
        if (await kept.evaluate(() => document.hidden)) throw new Error(`${kept.url()} is hidden`);
      }
    },
  };
  try {
    for await (const line of readline.createInterface({ input: process.stdin })) {
      const [name, ...words] = JSON.parse(line);
      const begun = performance.now();
      await requests[name](...words);
      console.log((performance.now() - begun) / 1000);
    }
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
