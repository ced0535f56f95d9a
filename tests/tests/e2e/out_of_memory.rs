//! Out-of-memory retries: a job that exceeds its GPU's memory succeeds with a smaller micro-batch,
//! or fails with the measured values.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_tests::{Sandbox, demo_asset};
use serde_json::{Value, json};

use crate::PROGRAM;

const GPU_BYTES: &str = "FLEETUNE_TEST_GPU_BYTES";

/// Writes 48 rows of almost the same length, so that all micro-batches need the same memory.
fn rows(folder: &Path) -> PathBuf {
    let path = folder.join("rows.jsonl");
    let row = |i: u64| -> String {
        let ids: Vec<u64> = (0..62 + i % 3).map(|j| 3 + (i * 7 + j * 13) % 1000).collect();
        format!("{}\n", json!({"input_ids": ids, "labels": ids}))
    };
    fs::write(&path, (0..48).map(row).collect::<String>()).expect("rows");
    path
}

fn recipe(folder: &Path, micro_batch: u64, accumulation: u64, steps: u64) -> PathBuf {
    let path = folder.join(format!("{micro_batch}x{accumulation}x{steps}.yaml"));
    let text = format!(
        "name: large\nmodel_name_or_path: {}\ndataset_name: {}\ndataset_format: tokenized\nr: 4\n\
         max_steps: {steps}\nsave_steps: 2\nmax_length: 64\n\
         per_device_train_batch_size: {micro_batch}\ngradient_accumulation_steps: {accumulation}\n\
         gradient_checkpointing: none\nlearning_rate: 3e-3\n",
        demo_asset("model").display(),
        rows(folder).display()
    );
    fs::write(&path, text).expect("a recipe");
    path
}

fn ended(sandbox: &Sandbox, recipe: &Path, phase: &str) -> Value {
    let job = sandbox.wait_job(sandbox.submit(recipe));
    assert_eq!(job["phase"], phase, "{job:#}");
    job
}

fn peak(job: &Value) -> u64 {
    job["summary"]["memory_bytes_peak"].as_u64().expect("a peak")
}

fn ends(job: &Value) -> Vec<&str> {
    let attempts = job["attempts"].as_array().expect("attempts");
    attempts.iter().map(|attempt| attempt["end"].as_str().expect("an end")).collect()
}

#[test]
#[ignore = "slow"]
fn a_job_too_large_for_its_gpu_ends_well_in_smaller_micro_batches() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    let large = recipe(sandbox.folder(), 16, 1, 8);
    let peace = ended(&sandbox, &large, "succeeded");
    let half = ended(&sandbox, &recipe(sandbox.folder(), 8, 2, 2), "succeeded");
    assert!(peak(&half) < peak(&peace), "{} {}", peak(&half), peak(&peace));
    let between = ((peak(&half) + peak(&peace)) / 2).to_string();

    // The agent is killed after a checkpoint, and restarts on a GPU that has less memory than
    // reported.
    let job = sandbox.submit(&large);
    let id = job.to_string();
    let _trainer = sandbox.freeze(job, 3);
    sandbox.kill_agent("one");
    sandbox.start_agent_with("one", &["--vram", "1GiB"], &[(GPU_BYTES, &between)]);
    let job = sandbox.wait_job(job);
    assert_eq!(job["phase"], "succeeded", "{job:#}");
    assert_eq!(ends(&job), ["released", "out_of_memory", "finished"], "{job:#}");
    assert_eq!(job["oom_retry"]["kind"], "smaller_micro_batch");
    assert_eq!(job["oom_retry"]["change"]["micro_batch"], 8);
    assert_eq!(job["oom_retry"]["change"]["accumulation"], 2);
    assert_eq!(job["recipe"]["per_device_train_batch_size"], 16, "the recipe stays");
    let reservations: Vec<_> = job["attempts"].as_array().expect("attempts").iter().collect();
    assert_eq!(reservations[1]["vram_bytes_reserved"], reservations[2]["vram_bytes_reserved"]);

    // The job resumed from the checkpoint, and trained on the same rows in the same steps.
    let log = sandbox.cli(&["job", "logs", &id]);
    let log = String::from_utf8_lossy(&log.stdout).into_owned();
    assert!(log.contains("resuming from the checkpoint"), "{log}");
    let losses = |job: &Value| -> Vec<f64> {
        job["losses"].as_array().expect("losses").iter().filter_map(Value::as_f64).collect()
    };
    let (peace, after) = (losses(&peace), losses(&job));
    assert_eq!(peace.len(), after.len());
    for (step, (a, b)) in peace.iter().zip(&after).enumerate() {
        assert!((a - b).abs() < 1e-3 * a, "step {}: {a} {b}", step + 1);
    }
    // The fleet's history includes the failure.
    let history = sandbox.json(&["estimate", "--history"]).expect("a history");
    assert_eq!(history["fleet"]["out_of_memory"], 1, "{history:#}");
    assert_eq!(history["fleet"]["attempts"], 4);
    // Three runs report their measured batch. For such a small model, most of the estimate is the
    // process itself.
    assert_eq!(history["fleet"]["compared"], 3);
    assert!(history["fleet"]["error_p90"].is_f64(), "{history:#}");
}

#[test]
#[ignore = "slow"]
fn a_rollout_too_large_for_its_gpu_ends_well_with_fewer_answers_at_a_time() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let recipe = sandbox.folder().join("grpo.json");
    let keys = json!({
        "model_name_or_path": demo_asset("model"), "dataset_name": rows(sandbox.folder()),
        "task": "grpo", "rewards": [{"expression": "completion_ids | sum"}], "max_steps": 1,
        "max_prompt_length": 64, "max_completion_length": 4, "num_generations": 2,
        "per_device_train_batch_size": 1, "gradient_accumulation_steps": 32,
    });
    fs::write(&recipe, keys.to_string()).expect("a recipe");
    let estimate =
        sandbox.json(&["estimate", "grpo.json", "--device", "cpu"]).expect("an estimate");
    assert_eq!(estimate["vram_bytes_needed"], estimate["vram_bytes_rollout"], "{estimate:#}");
    let cache = estimate["rollout"]["cache_bytes"].as_u64().expect("bytes");

    sandbox.start_agent("one", "1GiB");
    let peace = ended(&sandbox, &recipe, "succeeded");
    sandbox.kill_agent("one");
    let less = (peak(&peace) - cache / 4).to_string();
    sandbox.start_agent_with("one", &["--vram", "1GiB"], &[(GPU_BYTES, &less)]);
    let job = ended(&sandbox, &recipe, "succeeded");
    assert_eq!(ends(&job), ["out_of_memory", "finished"], "{job:#}");
    assert_eq!(job["oom_retry"]["change"]["max_num_seqs"], 16);

    let weights = |job: &Value| {
        let id = job["id"].to_string();
        assert!(sandbox.cli(&["adapters", "pull", &id, "--out", &id]).status.success());
        fs::read(sandbox.folder().join(id).join("adapter_model.safetensors")).expect("an adapter")
    };
    assert!(weights(&job) == weights(&peace));
}

#[test]
#[ignore = "slow"]
fn oversized_job_is_refused_with_the_numbers() {
    let mut sandbox = Sandbox::new(PROGRAM);
    let recipe = recipe(sandbox.folder(), 2, 1, 4);
    sandbox.start_agent_with("one", &["--vram", "40MiB"], &[(GPU_BYTES, "1000000")]);
    let job = ended(&sandbox, &recipe, "failed");
    let failure = &job["failure"];
    assert_eq!(failure["kind"], "out_of_memory", "{job:#}");
    let message = failure["message"].as_str().expect("a message");
    for word in ["nothing is left to try", "per_device_train_batch_size: 1", "`one`", "too little"]
    {
        assert!(message.contains(word), "{word}: {message}");
    }
    let ends = ends(&job);
    assert!(ends.len() > 3 && ends.iter().all(|end| *end == "out_of_memory"), "{ends:?}");
}
