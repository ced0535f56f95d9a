//! Each ending of a job, trial and stage, in each view: table, JSON, page, notification and exit status.

use std::sync::mpsc::Receiver;

use fleetune_shared::ScriptEnd;
use fleetune_shared::view::JobFilter;
use fleetune_tests::{Sandbox, TIMEOUT, webhook};
use serde_json::{Value, json};

use crate::sweeps::commands::Lab;
use crate::{PROGRAM, loops};

/// Event that ends a job.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Finish,
    Stop,
    Limit,
    Diverge,
    Cancel,
    /// Only to a trial.
    Prune,
    /// Only to a loop, which is neither a trial nor a stage.
    Crash,
}

/// Expected views of a job, sweep or pipeline.
#[derive(Clone, Copy)]
struct Shown {
    /// Its `ending`, as the kind and then the cause.
    ending: &'static str,
    /// Its released phase.
    phase: &'static str,
    /// Its word in tables and on the page.
    word: &'static str,
    /// Exit status of its wait.
    status: i32,
    /// Part of its notification, or for a pipeline, which has none, of the output of its wait.
    says: &'static str,
}

const fn shown(
    ending: &'static str,
    [phase, word]: [&'static str; 2],
    status: i32,
    says: &'static str,
) -> Shown {
    Shown { ending, phase, word, status, says }
}

/// The fate of a job, and what is shown of that job, of a sweep with it as the only trial, and of a
/// pipeline with it as the first of two stages. That stage has the word of the job.
#[rustfmt::skip]
const TABLE: [(Fate, Shown, Option<Shown>, Option<Shown>); 7] = [
    (Fate::Finish,
        shown("complete", ["succeeded", "succeeded"], 0, "has succeeded"),
        Some(shown("complete", ["ended", "ended"], 0, "has ended: best eval_loss")),
        Some(shown("complete", ["succeeded", "succeeded"], 0, "second succeeded"))),
    (Fate::Stop,
        shown("stopped user", ["succeeded", "stopped"], 0, "was stopped by a user with the best"),
        Some(shown("stopped user", ["ended", "stopped"], 0, "was stopped: best eval_loss")),
        Some(shown("stopped user", ["succeeded", "stopped"], 0, "second succeeded"))),
    (Fate::Limit,
        shown("stopped time_limit", ["succeeded", "stopped"], 1, "was stopped at its time limit"),
        Some(shown("stopped time_limit", ["ended", "stopped"], 1, "1 of 1 combinations stopped early")),
        Some(shown("stopped time_limit", ["failed", "stopped"], 1, "`first` was stopped: it reached"))),
    (Fate::Diverge,
        shown("failed", ["failed", "failed"], 1, "has failed: "),
        Some(shown("failed", ["ended", "failed"], 1, "has failed: no trial is complete")),
        Some(shown("failed", ["failed", "failed"], 1, "the pipeline has failed"))),
    (Fate::Cancel,
        shown("cancelled", ["cancelled", "cancelled"], 1, "was cancelled"),
        Some(shown("failed", ["ended", "failed"], 1, "has failed: no trial is complete")),
        Some(shown("failed", ["failed", "failed"], 1, "the pipeline has failed"))),
    (Fate::Prune,
        shown("pruned", ["pruned", "pruned"], 1, ""),
        Some(shown("complete", ["ended", "ended"], 0, "has ended: best eval_loss")),
        None),
    (Fate::Crash,
        shown("stopped failed_script", ["succeeded", "aborted"], 1, "an error or a signal"),
        None,
        None),
];

/// Fleet whose notifications the test receives.
struct Fleet {
    lab: Lab,
    messages: Receiver<Value>,
}

/// Returns an `ending` in the form of [`Shown::ending`].
fn ending(of: &Value) -> String {
    let parts = ["kind", "cause"].into_iter().filter_map(|key| of["ending"][key].as_str());
    Vec::from_iter(parts).join(" ")
}

/// Asserts that the row of a table that starts with `first` has a word.
#[track_caller]
fn assert_row(table: &str, first: &str, word: &str) {
    let row = table.lines().find(|line| line.split_whitespace().next() == Some(first));
    let mut words = row.into_iter().flat_map(|row| row.split([' ', ',']));
    assert!(words.any(|it| it == word), "`{first}` is not {word}:\n{table}");
}

impl Fleet {
    fn new() -> Self {
        let (url, messages) = webhook(204);
        let mut sandbox = Sandbox::new(PROGRAM);
        sandbox.start_coordinator_with(&["--notify", &url], &[]);
        sandbox.start_agent("desk", "1GiB");
        Self { lab: Lab(sandbox), messages }
    }

    /// Returns the JSON that a page shows.
    fn page(&self, path: &str) -> Value {
        let reply = reqwest::blocking::get(format!("{}/api/{path}", self.lab.0.url())).unwrap();
        reply.error_for_status().unwrap().json().unwrap()
    }

    #[track_caller]
    fn assert_notified(&self, kind: &str, id: &str, expected: Shown) {
        let message = loop {
            let message = self.messages.recv_timeout(TIMEOUT).expect("a notification");
            if message["kind"] == kind && message["id"] == id {
                break message;
            }
        };
        assert_eq!(ending(&message), expected.ending, "{message}");
        assert_eq!(message["phase"], expected.phase, "{message}");
        assert!(message["content"].as_str().unwrap().contains(expected.says), "{message}");
    }

    /// Writes a recipe whose job lasts until its fate meets it.
    fn recipe(&self, name: &str, fate: Fate, sweep: Option<Value>) {
        let steps = if matches!(fate, Fate::Finish | Fate::Prune) { 4 } else { 100_000 };
        let mut keys = json!({
            "max_steps": steps, "save_steps": 2, "eval_steps": 2, "test_split_size": 1,
            "per_device_train_batch_size": 1, "lr_scheduler_type": "constant", "warmup_steps": 0,
            "learning_rate": 1e-3,
        });
        if fate == Fate::Diverge {
            // The decay multiplies each weight by 1 - 10 × 1 = -9 in each step.
            keys["learning_rate"] = json!(10);
            keys["weight_decay"] = json!(1);
        }
        if let Some(sweep) = sweep {
            keys["sweep"] = sweep;
        }
        self.lab.recipe(name, &keys);
    }

    /// Runs a command that leads to a job, lets the fate meet that job, and returns its number.
    fn start(&self, command: &str, fate: Fate) -> u64 {
        let Lab(sandbox) = &self.lab;
        let id = sandbox.ask(async |client| client.jobs(JobFilter::default()).await).total + 1;
        self.lab.json(command);
        sandbox.wait_submitted(id);
        if matches!(fate, Fate::Stop | Fate::Limit | Fate::Cancel) {
            sandbox.job_when(id, "to save an evaluation", |job| job.checkpoint_step >= Some(4));
            self.lab.json(&match fate {
                Fate::Stop => format!("job stop {id}"),
                Fate::Cancel => format!("job cancel {id}"),
                _ => "limits set --default --max-hours 0.0003".into(),
            });
        }
        sandbox.ended_job(id);
        if fate == Fate::Limit {
            self.lab.json("limits set --default --max-hours unlimited");
        }
        id
    }

    #[track_caller]
    fn assert_job(&self, id: u64, expected: Shown) {
        assert_row(&self.lab.run("job list --all", 0, ""), &id.to_string(), expected.word);
        let has_id = |job: &&Value| job["id"] == id;
        let listed = |jobs: &Value| jobs.as_array().unwrap().iter().find(has_id).unwrap().clone();
        for job in [
            self.lab.json(&format!("job show {id}")),
            listed(&self.lab.json("job list --all")),
            self.page(&format!("jobs/{id}"))["job"].clone(),
            listed(&self.page("jobs")["jobs"]),
        ] {
            assert_eq!(ending(&job), expected.ending, "{job}");
            assert_eq!([&job["phase"], &job["status"]], [expected.phase, expected.word], "{job}");
        }
        self.lab.run(&format!("job wait {id}"), expected.status, "");
    }

    fn check_trial(&self, name: &str, fate: Fate, job: Shown, sweep: Shown) {
        let search = match fate {
            Fate::Prune => json!({"strategy": "asha", "reduction_factor": 2, "min_resource": 0.5,
                "parameters": {"r": [2, 4]}}),
            _ => json!({"strategy": "grid", "parameters": {"r": [2]}}),
        };
        self.recipe(name, fate, Some(search));
        self.start(&format!("sweep {name}.yaml"), fate);
        let table = self.lab.run(&format!("sweep wait {name}"), sweep.status, "");
        assert!(!table.contains("without an evaluation"), "{table}");
        assert!(table.contains(&format!(": {}, ", sweep.word)), "{table}");
        assert_row(&self.lab.run("sweep list", 0, ""), name, sweep.word);
        self.lab.run(
            &format!("sweep logs {name} --follow"),
            0,
            &format!(" {}; `fleetune sweep show", sweep.word),
        );
        let (json, page) =
            (self.lab.json(&format!("sweep show {name}")), self.page(&format!("sweeps/{name}")));
        for found in [&json, &page["sweep"], &self.page("sweeps?limit=1")["sweeps"][0]] {
            assert_eq!(ending(found), sweep.ending, "{found}");
            assert_eq!([&found["phase"], &found["status"]], [sweep.phase, sweep.word], "{found}");
        }
        self.assert_notified("sweep", name, sweep);

        let trials = page["sweep"]["trials"].as_array().unwrap();
        let trial = trials.iter().find(|trial| trial["status"] == job.word);
        let id = trial.unwrap_or_else(|| panic!("{trials:?}"))["job"].as_u64().unwrap();
        assert_row(&table, &id.to_string(), job.word);
        self.assert_job(id, job);
    }

    fn check_stage(&self, name: &str, fate: Fate, job: Shown, pipeline: Shown) {
        self.recipe(name, fate, None);
        self.lab.recipe("second", &json!({"init_adapter": "job:first", "max_steps": 1}));
        let stages = json!({"first": {"recipe": format!("{name}.yaml")}, "second": {"recipe": "second.yaml"}});
        self.lab.write("p.yaml", &json!({"name": name, "stages": stages}).to_string());
        let id = self.start("pipeline p.yaml", fate);
        let table = self.lab.run(&format!("pipeline wait {name}"), pipeline.status, pipeline.says);
        assert_row(&table, "first", job.word);
        assert_row(&table, "pipeline", pipeline.word);
        assert_row(&table, "second", if pipeline.status == 0 { "succeeded" } else { "skipped" });
        assert_row(&self.lab.run("pipeline list", 0, ""), name, pipeline.word);
        self.lab.run(
            &format!("pipeline logs {name} --follow"),
            0,
            &format!(" {}; `fleetune pipeline show", pipeline.word),
        );
        let newest = self.page("pipelines")["pipelines"][0].clone();
        for found in [self.lab.json(&format!("pipeline show {name}")), newest] {
            assert_eq!(ending(&found), pipeline.ending, "{found}");
            assert_eq!(
                [&found["phase"], &found["status"]],
                [pipeline.phase, pipeline.word],
                "{found}"
            );
            let stage = &found["stage_statuses"][0];
            assert_eq!(ending(stage), job.ending, "{found}");
            assert_eq!(stage["status"], job.word, "{found}");
        }
        self.assert_notified("job", &id.to_string(), job);
        self.assert_job(id, job);
    }

    fn check_loop(&self, job: Shown) {
        let script = loops::begin(&self.lab.0, "");
        let id = script.driver.job().0;
        self.lab.0.ask(async |_| Ok(script.driver.finish(ScriptEnd::Failure).await)).unwrap();
        self.lab.0.ended_job(id);
        self.assert_notified("job", &id.to_string(), job);
        self.assert_job(id, job);
    }
}

#[test]
#[ignore = "slow"]
fn every_view_shows_the_same_ending() {
    let fleet = Fleet::new();
    for (fate, job, sweep, pipeline) in TABLE {
        let name = format!("{fate:?}").to_lowercase();
        if let Some(pipeline) = pipeline {
            fleet.check_stage(&format!("{name}-stage"), fate, job, pipeline);
        }
        if let Some(sweep) = sweep {
            fleet.check_trial(&format!("{name}-trial"), fate, job, sweep);
        }
        if fate == Fate::Crash {
            fleet.check_loop(job);
        }
    }
}
