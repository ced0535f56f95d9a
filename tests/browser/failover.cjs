// Uses the page through nginx, configured as in the manual, while a fleet of three coordinators loses its leader.
const { execFileSync, spawn } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { userOf } = require("./fleet.cjs");

const MANUAL = path.resolve(__dirname, "../../docs/operate/set-up.md");

/** Adds two coordinators to the one at `port`, and returns the ports of all three. */
async function addMembers({ fleetune, wait }, { port, start, freePort }) {
  const ports = [port];
  for (const name of ["second", "third"]) {
    const [{ token }, own] = [fleetune(["token", "create", "--member"]), await freePort()];
    start(name, ["coordinator", "--listen", `0.0.0.0:${own}`, "--join", `127.0.0.1:${port}`, "--token", token]);
    ports.push(own);
    const voters = () => fleetune(["coordinator", "members"]).members.filter(({ role }) => role !== "learner");
    await wait(`the vote of the ${name} coordinator`, () => voters().length === ports.length, 180);
  }
  return ports;
}

/** Starts nginx on `port` in front of the coordinators at `ports`, and returns its process. */
function startProxy(folder, port, ports) {
  const own = path.join(folder, "nginx");
  fs.mkdirSync(own);
  const [authority] = fs.globSync(".local/share/**/authority.pem", { cwd: path.join(folder, "admin") });
  fs.copyFileSync(path.join(folder, "admin", authority), path.join(own, "authority.pem"));
  const certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=lab -keyout lab.key -out lab.pem";
  execFileSync("openssl", certificate.split(" "), { cwd: own, stdio: "ignore" });
  const site = /```nginx\n(.*?)```/s
    .exec(fs.readFileSync(MANUAL, "utf8"))[1]
    .replace(/( +server \S+:7070;\n)+/, ports.map((it) => `server 127.0.0.1:${it};\n`).join(""))
    .replace("listen 443", `listen 127.0.0.1:${port}`)
    .replaceAll("/etc/nginx/fleetune", own);
  const scratch = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${own}/${it};`);
  const process = `daemon off; master_process off; pid ${own}/pid; events {}`;
  fs.writeFileSync(path.join(own, "conf"), `${process} http { access_log off; ${scratch.join(" ")}\n${site}}`);
  return spawn("nginx", ["-e", path.join(own, "log"), "-c", path.join(own, "conf")], { stdio: "ignore" });
}

/**
 * @param {import("./fleet.cjs").Tools} tools
 * @param {number} job A job that has ended.
 */
async function test(tools, job, fleet) {
  const { page, folder, fleetune, check, wait } = tools;
  const [ports, port] = [await addMembers(tools, fleet), await fleet.freePort()];
  fleet.running.push(startProxy(folder, port, ports));
  const base = `https://127.0.0.1:${port}`;
  const { shows, press } = userOf(page, { ...tools, base });
  await wait("the proxy", () => page.goto(`${base}/sign-in?next=/jobs/${job}`).catch(() => null));
  await page.locator("#token").fill(fleet.token);
  await Promise.all([page.waitForNavigation(), page.click("form button")]);
  const annotate = async (note) => {
    await press("#annotate");
    await page.$eval("#new-note", (field, text) => Object.assign(field, { value: text }).value, note);
    await press("dialog .primary");
    await shows("#annotation .said", new RegExp(`^${note}$`));
    await page.waitForFunction(() => !document.querySelector("dialog"));
  };
  await annotate("through the proxy");
  check("the page signs in and acts behind a proxy", page.url() === `${base}/jobs/${job}`, page.url());

  const leader = () => fleetune(["coordinator", "members"]).members.find(({ role }) => role === "leader");
  const before = leader();
  await page.evaluate("window.isSamePage = true");
  fleet.kill(Number(before.address.split(":").at(-1)));
  await annotate("during the election");
  check("an action during an election takes effect", leader().id !== before.id);
  fleetune(["job", "tag", String(job), "elected"]);
  await shows("#annotation .tag", /elected/);
  await page.waitForSelector("#lost[hidden]");
  check("a view follows the new leader without a reload", await page.evaluate("window.isSamePage"));
}

module.exports = { test };
