//! Every kind of job under the versions of Landlock that distributions have.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use fleetune_shared::view::{JobPhase, JobView};
use fleetune_test_support::sparse::write_weights;
use fleetune_tests::{Sandbox, fixture};
use nix::libc::EINVAL;
use safetensors::SafeTensors;
use serde_json::{Value, json};

use super::stand_in;
use crate::PROGRAM;
use crate::loops::script::Script;
use crate::serving::{Api, read, recipe};
use crate::small_model::small_model;

/// Reward that moves a file into another folder. Its score is 1 if the kernel refuses to.
const REWARD: &str = "
import os, pathlib, posix, tempfile
def refused(completions, **rest):
    first, second, third = (pathlib.Path(tempfile.mkdtemp(), 'file') for _ in range(3))
    first.write_text('moved')
    os.rename(first, second)
    assert second.read_text() == 'moved' and not first.exists()
    try:
        posix.rename(second, third)
    except OSError:
        pass
    return [float(second.exists())] * len(completions)
";

/// Fleet whose only agent sees another Landlock.
struct Fleet(Sandbox);

impl Fleet {
    fn new(version: u32, scopes: u32) -> Self {
        let mut sandbox = Sandbox::new(PROGRAM);
        let library = stand_in("landlock", sandbox.folder());
        let log = sandbox.folder().join("rulesets").display().to_string();
        let variables = [
            ("LD_PRELOAD", &*library),
            ("LANDLOCK_VERSION", &version.to_string()),
            ("LANDLOCK_SCOPES", &scopes.to_string()),
            ("LANDLOCK_LOG", &log),
        ];
        let options = ["--vram", "2GiB", "--allow-reward-python", "python3"];
        sandbox.start_agent_with("desk", &options, &variables);
        let fleet = Self(sandbox);
        fleet.write("prompts.jsonl", &"{\"prompt\": \"Count\"}\n".repeat(2));
        fleet
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.folder().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.folder().join(name)).expect(name)
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let done = self.0.cli(&Vec::from_iter(line.split(' ')));
        assert!(done.status.success(), "{line}: {done:?}");
        String::from_utf8(done.stdout).unwrap()
    }

    fn submit(&self, keys: &Value) -> u64 {
        self.0.submit(&recipe(self.0.folder(), "A ship.", keys))
    }

    /// Waits until `holds` for a job in its first attempt.
    fn wait(&self, id: u64, holds: impl Fn(&JobView) -> bool) -> JobView {
        let job = self.0.job_when(id, "to go on", |job| holds(job) || job.attempt.0 > 1);
        assert_eq!(job.attempt.0, 1, "{job:#?}");
        job
    }

    /// Waits for the result of a job, and checks that it has the file `name` and no empty one.
    fn expect_file(&self, id: u64, name: &str) -> JobView {
        let job = self.wait(id, |job| job.phase.is_final());
        assert_eq!(job.phase, JobPhase::Succeeded, "{job:#?}");
        let files = &job.artifact.as_ref().expect("a result").files;
        assert!(files.iter().any(|file| file.name.as_str().contains(name)), "{files:#?}");
        assert!(files.iter().all(|file| file.bytes.0 > 0), "{files:#?}");
        job
    }

    /// Stops a job once it has a checkpoint after `step`, and returns its last step.
    fn stop_after(&self, id: u64, step: u64) -> u64 {
        self.wait(id, |job| job.checkpoint_step > Some(step));
        self.run(&format!("job stop {id}"));
        self.wait(id, |job| job.phase.is_final()).summary.expect("a result").steps
    }

    /// Writes a model with just enough weights for the agent to quantise it in a process of its own.
    fn wide_model(&self) -> PathBuf {
        const WIDTH: usize = 22_016;
        let small = small_model();
        let folder = self.0.folder().join("wide");
        fs::create_dir(&folder).unwrap();
        for name in ["config.json", "tokenizer.json", "tokenizer_config.json"] {
            fs::copy(small.join(name), folder.join(name)).unwrap();
        }
        let mut config: Value = serde_json::from_str(&self.read("wide/config.json")).unwrap();
        let narrow = std::mem::replace(&mut config["intermediate_size"], WIDTH.into());
        self.write("wide/config.json", &config.to_string());
        let weights = fs::read(small.join("model.safetensors")).unwrap();
        let tensors = SafeTensors::deserialize(&weights).unwrap().tensors().into_iter();
        let wide = tensors.map(|(name, tensor)| {
            let shape =
                tensor.shape().iter().map(|&size| if narrow == size { WIDTH } else { size });
            (name, "F32", shape.collect(), tensor.data().to_vec())
        });
        write_weights(&folder.join("model.safetensors"), wide.collect(), None);
        folder
    }

    /// Runs each kind of job that needs no Python.
    fn run_jobs(&self) {
        let endless = self.submit(&json!({
            "max_steps": 100_000, "save_steps": 2, "eval_dataset": "rows.jsonl", "r": 2,
            "eval_strategy": "steps", "eval_steps": 1, "load_best_model_at_end": true,
        }));
        let step = self.stop_after(endless, 0);
        self.run("job resume 1");
        self.stop_after(2, step);
        assert!(self.run("job logs 2").contains("resum"));

        self.run("merge 2 --fleet");
        self.expect_file(3, "model.safetensors");
        self.run("eval 2 --fleet --data rows.jsonl --max-new-tokens 1");
        self.expect_file(4, "results.json");
        self.run("generate job:2 --data prompts.jsonl --max-new-tokens 1 --fleet");
        assert_eq!(self.expect_file(5, ".jsonl").summary.unwrap().rows, 2);

        let quantised = self.submit(&json!({
            "task": "dpo", "dataset_name": format!("{}#train[:1]", fixture("captain_pairs.jsonl").display()),
            "model_name_or_path": self.wide_model(), "load_in_4bit": true, "max_steps": 1,
            "target_modules": ["q_proj"], "max_length": 128,
        }));
        self.expect_file(quantised, "adapter_model.safetensors");
        let log = self.run(&format!("job logs {quantised}"));
        assert!(log.contains("quantising the base") && !log.contains("not cached"), "{log}");

        self.0.ask(async |client| Ok(Script::undisturbed(client).await));
        let request = json!({"model": "job:2", "prompt": "Count", "max_tokens": 1});
        let (status, answer) = read(Api::of(&self.0).send("/completions", &request));
        assert_eq!(status, 200, "{answer}");
    }

    /// Trains with [`REWARD`], and returns whether the kernel refused its rename.
    fn refuses_renames(&self) -> bool {
        self.write("reward.py", REWARD);
        let job = self.submit(&json!({
            "task": "grpo", "dataset_name": "prompts.jsonl", "max_steps": 1, "num_generations": 2,
            "rewards": [{"python": "reward.py:refused", "timeout": "10m"}],
            "per_device_train_batch_size": 2, "gradient_accumulation_steps": 1,
            "max_completion_length": 2,
        }));
        let metrics = self.expect_file(job, "adapter_model.safetensors").latest.unwrap();
        metrics.extra["rewards/refused/mean"] > 0.0
    }

    /// Returns the different lines of the stand-in's log.
    fn rulesets(&self) -> Vec<String> {
        let log = self.read("rulesets");
        BTreeSet::from_iter(log.lines()).into_iter().map(str::to_owned).collect()
    }
}

/// Runs all jobs under a version that has these `rights` on files.
fn run_under(version: u32, rights: &str) {
    let fleet = Fleet::new(version, 0);
    fleet.run_jobs();
    assert_eq!(fleet.refuses_renames(), version == 1);
    assert_eq!(fleet.rulesets(), [format!("agent {rights} 0"), format!("trainer {rights} 0")]);
}

#[test]
#[ignore = "needs Python"]
fn every_job_runs_under_landlock_1_of_ubuntu_22_04() {
    run_under(1, "0x1fff");
}

#[test]
#[ignore = "needs Python"]
fn every_job_runs_under_landlock_2_of_debian_12() {
    run_under(2, "0x3fff");
}

#[test]
#[ignore = "needs Python"]
fn every_job_runs_under_landlock_4_of_ubuntu_24_04() {
    run_under(4, "0x7fff");
}

#[test]
#[ignore = "needs Python, and Landlock 5 or newer"]
fn every_job_runs_under_the_incomplete_landlock_6_of_rhel_9_7() {
    let fleet = Fleet::new(6, 1);
    fleet.run_jobs();
    assert!(!fleet.refuses_renames());
    let refused = format!("agent 0xffff {EINVAL}");
    assert_eq!(fleet.rulesets(), ["agent 0xffff 0", &refused, "trainer 0xffff 0"]);
}

#[test]
#[ignore = "needs Python"]
fn without_landlock_the_owners_jobs_run_and_python_rewards_are_not_offered() {
    let fleet = Fleet::new(0, 0);
    fleet.run_jobs();
    let log = fleet.read("desk.log");
    assert!(log.contains("not offered") && log.contains("RHEL from 9.6"), "{log}");
}
