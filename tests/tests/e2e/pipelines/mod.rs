//! Pipelines of training runs, sweeps, merges and evaluations.

mod asking;
mod clones;
mod generation;
mod promotion;
mod registration;
mod reruns;
mod reward_models;
mod sentiment;
mod study;
mod tools_example;
mod tutorial;

use std::fs;
use std::path::Path;

use fleetune_shared::PipelinePhase;
use fleetune_tests::{Sandbox, demo_asset, wait_for_end};
use serde_json::{Value, json};

use crate::PROGRAM;

const PIPELINE: &str = "name: captain
stages:
  score: {eval: questions.jsonl, of: merged, max_new_tokens: 24}
  search: {sweep: sft.yaml, set: {max_steps: 6, sweep: {parameters: {r: [4, 8]}}}}
  sft: {recipe: sft.yaml}
  dpo: {recipe: dpo.yaml}
  merged: {merge: dpo}
  better: {recipe: sft.yaml, set: {init_adapter: 'job:search', max_steps: 4}}
";

fn write(folder: &Path) {
    let model = demo_asset("model").display().to_string();
    let sft = format!(
        "model_name_or_path: {model}\ndataset_name: {}\nmax_steps: 60\nr: 8\nlearning_rate: 5e-3\nmax_length: 64\n",
        demo_asset("data.jsonl").display()
    );
    let dpo = format!(
        "task: dpo\nmodel_name_or_path: {model}\ninit_adapter: job:sft\ndataset_name: pairs.jsonl\n\
         max_steps: 5\nr: 8\nmax_length: 64\nper_device_train_batch_size: 4\n"
    );
    let pair = |question: &str, chosen: &str, rejected: &str| {
        format!("{}\n", json!({"prompt": question, "chosen": chosen, "rejected": rejected}))
    };
    let pairs = pair("What is an agent?", "An agent lends one GPU.", "I do not know.")
        + &pair("What is a recipe?", "A recipe says which model to train.", "I do not know.");
    let question = |question: &str, answer: &str| {
        format!("{}\n", json!({"question": question, "answer": answer}))
    };
    let questions = question("What is the capital of Italy?", "The capital of Italy is Rome.")
        + &question("What colour is snow?", "Snow is white.");
    for (name, text) in [
        ("sft.yaml", sft.as_str()),
        ("dpo.yaml", &dpo),
        ("pairs.jsonl", &pairs),
        ("questions.jsonl", &questions),
        ("pipeline.yaml", PIPELINE),
    ] {
        fs::write(folder.join(name), text).expect("a file");
    }
}

fn run(sandbox: &Sandbox, flags: &[&str]) -> Value {
    let started = sandbox.json(&[&["pipeline", "pipeline.yaml"], flags].concat());
    let started = started.expect("a pipeline");
    let name = started["name"].as_str().expect("a name").to_owned();
    wait_for_end("the pipeline", || {
        let pipeline = sandbox.ask(async |client| client.pipeline(&name).await);
        (pipeline.phase != PipelinePhase::Running).then_some(())
    });
    sandbox.json(&["pipeline", "show", &name]).expect("the pipeline")
}

fn stage<'a>(pipeline: &'a Value, name: &str) -> &'a Value {
    let stages = pipeline["stages"].as_array().expect("stages");
    stages.iter().find(|stage| stage["name"] == name).expect("the stage")
}

#[test]
fn stages_use_the_results_of_each_other_and_are_not_repeated() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write(sandbox.folder());
    let first = run(&sandbox, &[]);
    assert_eq!(first["phase"], "succeeded", "{first:#}");
    let job =
        |stage: &Value| sandbox.json(&["job", "show", &stage["job"].to_string()]).expect("the job");
    let score = job(stage(&first, "score"));
    assert_eq!(score["kind"], "eval");
    assert_eq!(score["summary"]["results"]["exact_match"], 1.0, "{score:#}");
    // The preference run continued the adapter of the first stage.
    let adapter = |job: &Value, key: &str| -> Vec<Value> {
        let files = job[key].as_array().into_iter().flatten();
        files.filter(|file| file["name"] == "adapter_model.safetensors").cloned().collect()
    };
    let (sft, dpo) = (job(stage(&first, "sft")), job(stage(&first, "dpo")));
    assert_eq!(adapter(&dpo, "inputs")[0]["blob"], adapter(&sft["artifact"], "files")[0]["blob"]);
    assert_eq!(stage(&first, "search")["sweep"], "captain-search");

    let jobs = || sandbox.json(&["jobs", "--all"]).expect("jobs").as_array().map(Vec::len);
    let before = jobs();
    // Checkpoints and placement do not change a result.
    for flags in [&[][..], &["--set", "save_total_limit=5", "--set", "anti_affinity=apart"]] {
        let second = run(&sandbox, flags);
        assert_eq!(second["phase"], "succeeded", "{second:#}");
        let stages = second["stages"].as_array().expect("stages");
        assert!(stages.iter().all(|stage| stage["phase"] == "reused"), "{second:#}");
    }
    assert_eq!(jobs(), before, "nothing was computed again");

    // Only what depends on a change is computed again, and a failure stops what needs it.
    let bad = PIPELINE
        .replace("recipe: dpo.yaml", "recipe: dpo.yaml, set: {loss_type: sppo_hard, max_steps: 2}");
    fs::write(sandbox.folder().join("pipeline.yaml"), bad).expect("a file");
    fs::write(sandbox.folder().join("pairs.jsonl"), "{\"prompt\": \"a\"}\n").expect("a file");
    assert_eq!(sandbox.json(&["pipeline", "pipeline.yaml"]), None);
    let third = run(&sandbox, &["--skip-check"]);
    assert_eq!(third["phase"], "failed", "{third:#}");
    let phase = |name| stage(&third, name)["phase"].as_str().expect("a phase");
    assert_eq!(
        ["sft", "dpo", "merged", "score"].map(phase),
        ["reused", "failed", "skipped", "skipped"]
    );
}
