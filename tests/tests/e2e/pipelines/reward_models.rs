//! Reward models as inputs: from a stage, a job and a folder.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_shared::RewardModelName;
use fleetune_tests::{Sandbox, demo_asset, fixture};
use serde_json::{Value, json};

use crate::PROGRAM;
use crate::pipelines::{run, stage};
use crate::small_model::small_model;

/// Keys of a short run that learns from its own answers.
const ONLINE: &str = "dataset_name: prompts.jsonl\nmax_completion_length: 6\n\
                      per_device_train_batch_size: 4\nlearning_rate: 1e-3";

/// Writes rows, and the recipes `sft.yaml`, `reward.yaml` and `ppo.yaml`.
fn write_inputs(sandbox: &Sandbox) {
    let questions =
        ["What is an agent?", "What is a recipe?", "What colour is snow?", "Who are you?"];
    let rows = |row: fn(&str) -> Value| questions.map(|it| format!("{}\n", row(it))).concat();
    let pair = |it: &str| json!({"prompt": it, "chosen": "Snow is white.", "rejected": "No."});
    write(sandbox, "pairs.jsonl", &rows(pair));
    write(sandbox, "prompts.jsonl", &rows(|it| json!({"prompt": it})));
    write(sandbox, "questions.jsonl", &rows(|it| json!({"question": it, "answer": "Snow"})));
    recipe(sandbox, "sft.yaml", &format!("dataset_name: {}", demo_asset("data.jsonl").display()));
    recipe(sandbox, "reward.yaml", "task: reward\ndataset_name: pairs.jsonl\nlearning_rate: 1e-2");
    recipe(sandbox, "ppo.yaml", &format!("task: ppo\nnum_ppo_epochs: 1\n{ONLINE}"));
}

fn write(sandbox: &Sandbox, name: &str, text: &str) -> String {
    let path = sandbox.folder().join(name);
    fs::write(&path, text).expect("a file");
    path.display().to_string()
}

fn recipe(sandbox: &Sandbox, name: &str, keys: &str) -> String {
    let model = small_model();
    let common = format!("model_name_or_path: {}\nmax_steps: 2\nmax_length: 64", model.display());
    write(sandbox, name, &format!("{common}\n{keys}\n"))
}

fn with_rewards(sandbox: &Sandbox, rewards: &str) -> String {
    let keys = format!("task: grpo\nnum_generations: 2\n{ONLINE}\nrewards: {rewards}");
    recipe(sandbox, "grpo.yaml", &keys)
}

/// Runs a command that must succeed.
fn succeed(sandbox: &Sandbox, args: &[&str]) {
    let output = sandbox.cli(args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Runs a command that must fail with all these texts.
fn refuse(sandbox: &Sandbox, args: &[&str], expected: [&str; 2]) {
    let output = sandbox.cli(args);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && expected.iter().all(|it| error.contains(it)), "{error}");
}

/// Trains a recipe on this machine, and returns the folder of its result.
fn train(sandbox: &Sandbox, recipe: &str, out: &str) -> PathBuf {
    let [recipe, out] = [recipe, out].map(|name| sandbox.folder().join(name));
    let [from, to] = [&recipe, &out].map(|path| path.to_str().expect("a path"));
    succeed(sandbox, &["train", from, "--out", to]);
    out
}

fn blob<'a>(files: &'a Value, name: &str) -> &'a Value {
    let found = files.as_array().expect("files").iter().find(|file| file["name"] == name);
    &found.unwrap_or_else(|| panic!("no {name} in {files:#}"))["blob"]
}

const TENSORS: &str = "adapter_model.safetensors";

#[test]
#[ignore = "slow"]
fn encoders_travel_with_a_training_and_its_evaluations() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write_inputs(&sandbox);
    let [classifier, sentence] = ["distilbert", "sentence"].map(|it| fixture("encoders").join(it));
    let unlabelled = with_rewards(&sandbox, &json!([{"model": classifier}]).to_string());
    refuse(&sandbox, &["submit", &unlabelled], ["`label`", "NEGATIVE, POSITIVE"]);

    let reward = json!({"model": classifier, "label": "POSITIVE", "name": "sentiment"});
    let scorers = json!([reward, {"similarity": sentence}]);
    let keys = format!("scorers: {scorers}\neval_tasks: questions.jsonl\neval_max_new_tokens: 6");
    with_rewards(&sandbox, &format!("[{reward}]\neval_dataset: prompts.jsonl\n{keys}"));
    let stages = "stages: {grpo: {recipe: grpo.yaml}, score: {eval: questions.jsonl, of: grpo}}";
    write(&sandbox, "pipeline.yaml", stages);
    let pipeline = run(&sandbox, &[]);
    assert_eq!(pipeline["phase"], "succeeded", "{pipeline:#}");

    let job = stage(&pipeline, "grpo")["job"].to_string();
    let evaluated = |flags: &[&str]| {
        sandbox.json(&[&["eval", "--data", "questions.jsonl"], flags].concat()).expect("scores")
    };
    let in_fleet = evaluated(&[&job, "--fleet", "--wait"]);
    let here = evaluated(&[&format!("job:{job}"), "--recipe", "grpo.yaml"]);
    for name in ["sentiment", "similarity"] {
        let [found, expected] = [&in_fleet, &here].map(|it| it[0][name].as_f64().expect(name));
        assert!((found - expected).abs() < 1e-5, "{name}: {found}, expected {expected}");
    }
}

#[test]
#[ignore = "slow"]
fn one_file_runs_sft_a_reward_model_ppo_and_an_evaluation() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write_inputs(&sandbox);
    let pipeline = "stages:
  score: {eval: questions.jsonl, of: ppo, max_new_tokens: 4}
  ppo: {recipe: ppo.yaml, set: {init_adapter: 'job:sft', rewards: [{model: 'job:reward'}]}}
  reward: {recipe: reward.yaml, set: {init_adapter: 'job:sft'}}
  sft: {recipe: sft.yaml}
";
    write(&sandbox, "pipeline.yaml", pipeline);
    let first = run(&sandbox, &[]);
    assert_eq!(first["phase"], "succeeded", "{first:#}");
    let [sft, reward, ppo, score] = ["sft", "reward", "ppo", "score"].map(|name| {
        sandbox.json(&["job", "show", &stage(&first, name)["job"].to_string()]).expect("the job")
    });
    let result = |job: &Value| blob(&job["artifact"]["files"], TENSORS).clone();
    assert_eq!(*blob(&reward["inputs"], TENSORS), result(&sft));
    assert_eq!(*blob(&ppo["inputs"], TENSORS), result(&sft));
    let scorer = RewardModelName("job:reward").input_name(TENSORS);
    assert_eq!(*blob(&ppo["inputs"], &scorer), result(&reward));
    assert_eq!(*blob(&score["inputs"], TENSORS), result(&ppo));
    assert_ne!(result(&ppo), result(&sft));

    let second = run(&sandbox, &[]);
    let stages = second["stages"].as_array().expect("stages");
    assert!(stages.iter().all(|stage| stage["phase"] == "reused"), "{second:#}");
}

#[test]
#[ignore = "slow"]
fn reward_models_of_a_job_and_a_folder_score_in_the_fleet_as_on_this_machine() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write_inputs(&sandbox);
    let id = sandbox.submit(&sandbox.folder().join("reward.yaml"));
    recipe(&sandbox, "other.yaml", "task: reward\ndataset_name: pairs.jsonl\nr: 4\nseed: 7");
    train(&sandbox, "other.yaml", "other");
    assert_eq!(sandbox.wait_job(id)["phase"], "succeeded");

    let rewards =
        format!("[{{model: 'job:{id}', name: a, weight: -3}}, {{model: other, name: b}}]");
    let path = with_rewards(&sandbox, &rewards);
    sandbox.kill_agent("one");
    let grpo = sandbox.submit(path.as_ref());
    let both = train(&sandbox, &path, "both");
    // A queued job keeps its reward model, and an agent without a cache gets it.
    succeed(&sandbox, &["adapters", "remove", &id.to_string()]);
    sandbox.start_agent("two", "1GiB");
    let job = sandbox.wait_job(grpo);
    assert_eq!(job["phase"], "succeeded", "{job:#}");
    let pulled = sandbox.folder().join("pulled");
    succeed(&sandbox, &["adapters", "pull", &grpo.to_string(), "--out", &pulled.to_string_lossy()]);
    let tensors = |folder: &Path| fs::read(folder.join(TENSORS)).expect("an adapter");
    assert!(tensors(&pulled) == tensors(&both), "the fleet trains the same adapter");

    // The first step has the same answers with any rewards.
    let alone = train(&sandbox, &with_rewards(&sandbox, "[{model: other, name: b}]"), "alone");
    let mean = |folder: &Path, name: &str| {
        let lines = fs::read_to_string(folder.join("metrics.jsonl")).expect("metrics");
        let first: Value =
            serde_json::from_str(lines.lines().next().expect("a step")).expect("JSON");
        first[format!("rewards/{name}/mean")].as_f64().expect(&lines)
    };
    assert_eq!(mean(&both, "b"), mean(&alone, "b"));
    assert_ne!(mean(&both, "a"), mean(&both, "b"));
}

#[test]
#[ignore = "slow"]
fn a_whole_reward_model_scores_as_its_adapter_and_counts_in_the_estimate() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "1GiB");
    write_inputs(&sandbox);
    let [adapter, whole] =
        [train(&sandbox, "reward.yaml", "adapter"), sandbox.folder().join("whole")]
            .map(|path| path.display().to_string());
    succeed(&sandbox, &["merge", &adapter, "--out", &whole]);
    let job = |rewards| sandbox.wait_job(sandbox.submit(with_rewards(&sandbox, rewards).as_ref()));
    let [one, both] =
        ["[{model: adapter}]", "[{model: adapter, name: a}, {model: whole, name: b}]"].map(job);
    assert_eq!(both["phase"], "succeeded", "{both:#}");
    let weights =
        |job: &Value| job["estimate"]["weights"].as_u64().unwrap_or_else(|| panic!("{job:#}"));
    assert!(weights(&both) > weights(&one) * 3 / 2);
    let lines =
        fs::read_to_string(train(&sandbox, "grpo.yaml", "local").join("metrics.jsonl")).unwrap();
    let first: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    let [a, b] = ["a", "b"].map(|name| first[format!("rewards/{name}/mean")].as_f64().unwrap());
    assert!((a - b).abs() < 1e-3 && a.abs() > 1e-2, "{a} {b}");
    succeed(&sandbox, &["job", "clone", &both["id"].to_string(), "--set", "seed=3", "--wait"]);

    let pipeline = format!(
        "stages:
  full: {{recipe: reward.yaml, set: {{use_peft: false}}}}
  other: {{recipe: reward.yaml, set: {{model_name_or_path: {}}}}}
  merged: {{merge: other}}
  ppo: {{recipe: ppo.yaml, set: {{rewards: [{{model: 'job:full'}}, {{model: 'job:merged'}}]}}}}
",
        demo_asset("model").display()
    );
    write(&sandbox, "pipeline.yaml", &pipeline);
    let ended = run(&sandbox, &[]);
    assert_eq!(ended["phase"], "succeeded", "{ended:#}");
}

#[test]
#[ignore = "slow"]
fn what_is_no_reward_model_of_the_base_is_refused_before_it_is_queued() {
    let sandbox = Sandbox::new(PROGRAM);
    write_inputs(&sandbox);
    train(&sandbox, "sft.yaml", "sft");
    let [model, sft, merged] =
        [small_model(), sandbox.folder().join("sft"), sandbox.folder().join("merged")]
            .map(|path| path.display().to_string());
    succeed(&sandbox, &["merge", "--base", &model, &sft, "--out", &merged]);
    let text = fs::read_to_string(sandbox.folder().join("reward.yaml")).expect("the recipe");
    write(&sandbox, "foreign.yaml", &text.replace(&model, "merged"));
    train(&sandbox, "foreign.yaml", "foreign");
    for (name, expected) in [
        ("absent", ["reward model `absent`", "relative to the recipe"]),
        ("sft", ["has no `score` layer", "`task: reward`"]),
        ("merged", ["is a whole model", "gives no score"]),
        ("foreign", ["trained on another base", "`model_name_or_path`"]),
    ] {
        let path = with_rewards(&sandbox, &format!("[{{model: {name}}}]"));
        refuse(&sandbox, &["submit", &path], expected);
    }

    let other = format!("set: {{model_name_or_path: {}}}", fixture("models/tiny-llama").display());
    for (scorer, expected) in [
        ("{recipe: sft.yaml}", "does not come from `task: reward`"),
        ("{recipe: sft.yaml, set: {use_peft: false}}", "does not come from `task: reward`"),
        ("{recipe: foreign.yaml}", "is trained on another base"),
        (&format!("{{recipe: reward.yaml, {other}}}"), "is trained on another base"),
        ("{recipe: reward.yaml, set: {model_name_or_path: 'job:merged'}}", "another base"),
    ] {
        let text = format!(
            "stages:\n  sft: {{recipe: sft.yaml}}\n  merged: {{merge: sft}}\n  scorer: {scorer}\n  \
             ppo: {{recipe: ppo.yaml, set: {{rewards: [{{model: 'job:scorer'}}]}}}}\n"
        );
        let path = write(&sandbox, "pipeline.yaml", &text);
        refuse(
            &sandbox,
            &["pipeline", &path],
            ["stage `ppo`: reward model `job:scorer`", expected],
        );
    }
    assert_eq!(sandbox.json(&["jobs", "--all"]), Some(json!([])));
}
