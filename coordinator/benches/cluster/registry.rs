//! One coordinator with one registered version, and then with 1,000 names and 10,000 versions.

use std::process::Command;
use std::time::{Duration, Instant};

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_shared::registry::{RegisterRequest, VersionSource};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::{JoinSet, block_in_place};

use crate::Result;
use crate::fleet::Fleet;
use crate::options::Options;
use crate::report::{Table, percentile};
use crate::server::{Server, TIMEOUT};
use crate::work::DEMO;

const NAMES: usize = 1_000;
const VERSIONS_PER_NAME: usize = 10;
/// Clients that fill the registry.
const WRITERS: usize = 16;
/// Two names of the same weights.
const BY_JOB_AND_ALIAS: [&str; 2] = ["job:1", "model:m0@prod"];
const PAIRS: usize = 500;
/// Requests between two readings of the CPU time, which grows in steps of 10 ms.
const BLOCK: usize = 100;
const BLOCKS: usize = 6;
const LISTS: usize = 9;
const EVALUATIONS: usize = 5;
const IDLE: Duration = Duration::from_secs(5);

/// Coordinator with an agent, and its clients.
struct Lab<'a> {
    options: &'a Options,
    fleet: Fleet,
    client: Client,
    http: reqwest::Client,
    home: TempDir,
}

pub(crate) async fn measure(options: &Options) -> Result<Table> {
    let fleet = Fleet::start(&options.program, 1, &options.folder).await?;
    let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).build()?;
    let (client, home) = (Client::connect(&fleet.url(0))?, TempDir::new_in(&options.folder)?);
    let lab = Lab { options, fleet, client, http, home };
    let mut agent = lab.command(&["agent", "--device", "cpu", "--vram", "4GiB", "--data-dir", "a"]);
    agent.args(["--join", &lab.fleet.url(0)]);
    let _agent = Server::start(&mut agent, lab.home.path().join("agent.log"))?;
    let recipe = json!({
        "model_name_or_path": format!("{DEMO}/model"), "dataset_name": format!("{DEMO}/data.jsonl"),
        "max_length": 64, "max_steps": 2,
    });
    std::fs::write(lab.home.path().join("recipe.json"), recipe.to_string())?;
    lab.run(&["submit", "recipe.json", "--wait"])?;
    register(&lab.client, "m0", "job:1").await?;

    let few = lab.figures(1).await?;
    fill(&lab.client).await?;
    let many = lab.figures(NAMES).await?;
    let rows = few.into_iter().zip(many).map(|((what, few), (_, many))| {
        vec![what.to_owned(), format!("{few:.2}"), format!("{many:.2}")]
    });
    let load = std::fs::read_to_string("/proc/loadavg")?;
    let load = load.split(' ').nth(1).unwrap_or("unknown");
    Ok(Table {
        method: vec![
            format!(
                "The machine's load average over five minutes was {load}, with other programs."
            ),
            format!("Times are medians of {LISTS} lists and of {PAIRS} pairs of requests."),
            "CPU time is the coordinator's, as a mean.".into(),
        ],
        columns: ["measurement", "1 name", "1,000 names, 10,000 versions"].map(Into::into).into(),
        rows: rows.collect(),
    })
}

/// Adds a version, and moves the alias `prod` to it.
async fn register(client: &Client, name: &str, source: &str) -> Result<()> {
    let request = RegisterRequest {
        name: name.parse()?,
        source: VersionSource::Stored(source.into()),
        aliases: vec!["prod".parse()?],
        note: String::new(),
        disclose_tools: false,
        user: String::new(),
        dry_run: false,
    };
    Models(client).register(&request).await?;
    Ok(())
}

/// Copies the first version until all names have all their versions.
async fn fill(client: &Client) -> Result<()> {
    let mut writers = JoinSet::<Result<()>>::new();
    for writer in 0..WRITERS {
        let client = client.clone();
        writers.spawn(async move {
            for at in (1 + writer..NAMES * VERSIONS_PER_NAME).step_by(WRITERS) {
                register(&client, &format!("m{}", at % NAMES), "model:m0@1").await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns both sides of a pair, so that each goes first in every other turn.
fn sides(turn: usize) -> [usize; 2] {
    [turn % 2, 1 - turn % 2]
}

impl Lab<'_> {
    fn command(&self, words: &[&str]) -> Command {
        let (mut command, home) = (Command::new(&self.options.fleetune), self.home.path());
        command.args(words).current_dir(home).env_clear().env("HOME", home);
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("FLEETUNE_COORDINATOR", self.fleet.url(0));
        command
    }

    /// Runs the command line, and returns the milliseconds that it took.
    fn run(&self, words: &[&str]) -> Result<f64> {
        let begun = Instant::now();
        let output = block_in_place(|| self.command(words).output())?;
        let why = String::from_utf8_lossy(&output.stderr);
        output
            .status
            .success()
            .then(|| ms(begun.elapsed()))
            .ok_or(format!("{words:?}: {why}").into())
    }

    /// Asks a model for one token, and returns the milliseconds that it took.
    async fn ask(&self, model: &str) -> Result<f64> {
        let messages = json!([{"role": "user", "content": "What is Fleetune?"}]);
        let body = json!({"model": model, "messages": messages, "max_tokens": 1, "temperature": 0});
        let request = self.http.post(self.fleet.url(0) + "/v1/chat/completions");
        let (request, begun) = (request.json(&body), Instant::now());
        request.send().await?.error_for_status()?.bytes().await?;
        Ok(ms(begun.elapsed()))
    }

    /// Returns the coordinator's CPU time for some work, in milliseconds.
    async fn cpu_ms(&self, work: impl AsyncFnOnce() -> Result<()>) -> Result<f64> {
        let before = self.fleet.servers[0].cpu_time()?;
        work().await?;
        Ok(ms(self.fleet.servers[0].cpu_time()? - before))
    }

    /// Measures all rows while the registry has this number of names. It leaves no version of its own.
    async fn figures(&self, names: usize) -> Result<Vec<(&'static str, f64)>> {
        let mut rows = self.lists(names).await?;
        rows.extend(self.requests().await?);
        rows.extend(self.upkeep(names).await?);
        eprintln!("{names} names: {rows:#?}");
        Ok(rows)
    }

    async fn lists(&self, names: usize) -> Result<Vec<(&'static str, f64)>> {
        let expected = if names == 1 { 1 } else { names * VERSIONS_PER_NAME };
        let (mut by_grpc, mut by_command) = (Vec::new(), Vec::new());
        for _ in 0..LISTS {
            let begun = Instant::now();
            let lines = Models(&self.client).list().await?;
            by_grpc.push(ms(begun.elapsed()));
            let found = (lines.len(), lines.iter().map(|it| it.versions as usize).sum());
            if found != (names, expected) {
                return Err(format!("the list has {found:?} names and versions").into());
            }
            by_command.push(self.run(&["model", "list", "--all"])?);
        }
        Ok(vec![
            ("list by gRPC, ms", percentile(by_grpc.into_iter(), 50)),
            ("`fleetune model list --all`, ms", percentile(by_command.into_iter(), 50)),
        ])
    }

    async fn requests(&self) -> Result<Vec<(&'static str, f64)>> {
        // The first request starts the server.
        for model in BY_JOB_AND_ALIAS {
            self.ask(model).await?;
        }
        let (mut pairs, mut cpu_ms) = (vec![[0.0; 2]; PAIRS], [0.0; 2]);
        for (turn, pair) in pairs.iter_mut().enumerate() {
            for side in sides(turn) {
                pair[side] = self.ask(BY_JOB_AND_ALIAS[side]).await?;
            }
        }
        for side in (0..BLOCKS).flat_map(sides) {
            let block = async || -> Result<()> {
                for _ in 0..BLOCK {
                    self.ask(BY_JOB_AND_ALIAS[side]).await?;
                }
                Ok(())
            };
            cpu_ms[side] += self.cpu_ms(block).await? / (BLOCKS * BLOCK) as f64;
        }
        let median = |of: fn(&[f64; 2]) -> f64| percentile(pairs.iter().map(of), 50);
        Ok(vec![
            ("request by job, ms", median(|pair| pair[0])),
            ("request by alias, ms", median(|pair| pair[1])),
            ("alias over job within a pair, %", median(|pair| 100.0 * pair[1] / pair[0])),
            ("request by job, CPU ms", cpu_ms[0]),
            ("request by alias, CPU ms", cpu_ms[1]),
        ])
    }

    /// Measures work that makes the leader compare the registry with its records, or look for tested versions.
    async fn upkeep(&self, names: usize) -> Result<Vec<(&'static str, f64)>> {
        let extra =
            Vec::from_iter((0..BLOCK).map(|at| format!("extra-{}", at / VERSIONS_PER_NAME)));
        let registrations = self.cpu_ms(async || {
            for name in &extra {
                register(&self.client, name, "job:1").await?;
            }
            Ok(())
        });
        let registration = registrations.await? / BLOCK as f64;
        for name in extra.iter().step_by(VERSIONS_PER_NAME) {
            self.run(&["model", "alias", name, "prod", "--remove"])?;
            self.run(&["model", "remove", name, "--yes"])?;
        }
        let rows = format!("{DEMO}/held_out.jsonl");
        // Equal evaluations would not run again.
        let evaluate = |at: usize| {
            let tokens = (1 + at + if names == 1 { 0 } else { EVALUATIONS }).to_string();
            let words =
                ["eval", "base:1", "--fleet", "--wait", "--data", &rows, "--max-new-tokens"];
            self.run(&[&words[..], &[&tokens]].concat()).map(drop)
        };
        let evaluations = self.cpu_ms(async || (0..EVALUATIONS).try_for_each(evaluate)).await?;
        let idle = self.cpu_ms(async || {
            tokio::time::sleep(IDLE).await;
            Ok(())
        });
        Ok(vec![
            ("one more version, CPU ms", registration),
            ("one evaluation job, CPU ms", evaluations / EVALUATIONS as f64),
            ("one idle second, CPU ms", idle.await? / IDLE.as_secs_f64()),
        ])
    }
}
