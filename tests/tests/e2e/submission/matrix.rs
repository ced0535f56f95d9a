//! Every key that names a file or changes the weights, through every path that takes changes.

use std::collections::{BTreeSet, HashMap};
use std::fs;

use fleetune_shared::BlobHash;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::{Fact, Key};
use fleetune_tests::fixture;
use serde_json::{Map, Value, json};

use super::cases::{Case, DATA, GENERATION, IMAGES, METHODS, MODELS, PREFIXES, ROWS, TASKS, TOOLS};
use super::lab::{Lab, keys, recipe, set};

const SPLIT: &str = "test_split_size=2";

#[test]
fn every_key_has_a_case() {
    let cases =
        [MODELS, DATA, ROWS, METHODS, IMAGES, TASKS, TOOLS, &[GENERATION, PREFIXES]].concat();
    let changed: BTreeSet<_> = cases.iter().flat_map(|it| keys(it[1])).map(|it| it.0).collect();
    let needed = Key::all().filter(|key| key.changes_weights() || !key.slots().is_empty());
    let missing: Vec<_> = needed.map(Key::name).filter(|it| !changed.contains(*it)).collect();
    assert!(missing.is_empty(), "add {missing:?} to a change in cases.rs");
}

#[test]
fn every_path_gives_the_weights_of_submit() {
    check(Lab::new(), &[["", "learning_rate=0.02 r=4"]]);
}

#[test]
#[ignore = "slow"]
fn models_templates_and_adapters() {
    let lab = Lab::new();
    lab.train("adapter", "");
    check(lab, MODELS);
}

#[test]
#[ignore = "slow"]
fn data_sets_and_rows() {
    check(Lab::new(), &[DATA, ROWS].concat());
}

#[test]
#[ignore = "slow"]
fn methods() {
    let lab = Lab::new();
    lab.model("experts", "families/qwen3_moe/model");
    lab.run("export base --out quantised.gguf --type q8_0").unwrap();
    check(lab, METHODS);
}

#[test]
#[ignore = "slow"]
fn images() {
    let lab = Lab::new();
    for family in ["qwen3_5", "gemma4", "idefics3"] {
        lab.vision_model(family);
    }
    check(lab, IMAGES);
}

#[test]
#[ignore = "slow"]
fn tasks() {
    let lab = Lab::new();
    lab.train("judge", "task=reward dataset_name=pairs.jsonl");
    lab.train("second-judge", "task=reward dataset_name=pairs.jsonl seed=1");
    check(lab, TASKS);
}

#[test]
#[ignore = "slow"]
fn tools() {
    let mut lab = Lab::new();
    std::os::unix::fs::symlink(fixture("tools/model"), lab.path("caller")).unwrap();
    let read = |name: &str| fs::read_to_string(fixture("tools").join(name)).unwrap();
    let (tool, rows) = (read("lookup.py"), read("questions.jsonl"));
    lab.write("lookups.jsonl", String::from_iter(rows.split_inclusive('\n').take(6)));
    lab.write("broken.py", tool.replace("return VALUES[key]", "raise ValueError(key)"));
    lab.write("lookup.py", tool);
    lab.0.start_agent_with("desk", &["--vram", "4GiB", "--allow-reward-python", "python3"], &[]);
    check_paths(&lab, TOOLS);
}

#[test]
#[ignore = "slow"]
fn generation() {
    check_generation(GENERATION);
    check_generation(PREFIXES);
}

fn check_generation([before, change]: Case) {
    let mut lab = Lab::new();
    lab.0.start_agent("desk", "4GiB");
    for (name, pairs) in [("before", before), ("after", &format!("{before} {change}"))] {
        let file = json!(keys(&format!("model_name_or_path=base {pairs}")));
        fs::write(lab.path(&format!("{name}.json")), file.to_string()).unwrap();
    }
    let rows = |line: &str| {
        let id = lab.run(line).unwrap()["id"].as_u64().unwrap();
        let job = lab.0.ended_job(id);
        let files = job.artifact.unwrap_or_else(|| panic!("{:?}", job.failure)).files;
        files.iter().find(|it| it.name.as_str().starts_with("rows")).unwrap().blob
    };
    let [old, expected] = ["submit before.json", "submit after.json"].map(rows);
    assert_ne!(old, expected);
    for command in ["submit before.json", "job clone 1"] {
        assert_eq!(rows(&format!("{command} {}", set(change))), expected, "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn a_resumed_job_takes_no_change() {
    let mut lab = Lab::new();
    lab.train("adapter", "");
    lab.0.start_agent("desk", "2GiB");
    lab.recipe("long", "max_steps=100000 save_steps=1 chat_template_path=second.jinja");
    lab.run("submit long.json").unwrap();
    lab.0.wait_checkpoint(1);
    lab.run("job cancel 1").unwrap();
    let cases = [&MODELS[..5], &DATA[..2], &METHODS[..5]].concat();
    for [_, change] in cases {
        let error =
            lab.run(&format!("submit long.json --resume 1 {}", set(change))).expect_err(change);
        assert!(error.contains("checkpoint"), "{change}: {error}");
    }
    fs::copy(lab.path("rows.jsonl"), lab.path("moved.jsonl")).unwrap();
    let same = set("seed=42 dataset_name=moved.jsonl save_total_limit=3");
    assert_eq!(lab.run(&format!("submit long.json --resume 1 {same}")).unwrap()["id"], 2);
}

/// Result of a job.
#[derive(Debug, PartialEq)]
struct Trained {
    weights: Vec<BlobHash>,
    /// Losses of the last evaluation, which depend on the held-out files.
    losses: Vec<Option<f64>>,
    /// Keys that change the weights and name no file.
    keys: Map<String, Value>,
}

fn trained(lab: &Lab, id: u64) -> Trained {
    let job = lab.0.ended_job(id);
    let result = job.artifact.unwrap_or_else(|| panic!("{}: {:?}", job.recipe_json, job.failure));
    let weights = result.files.iter().filter(|it| it.name.as_str().ends_with(".safetensors"));
    let last = job.latest.unwrap().extra;
    let is_plain = |key: &Key| key.changes_weights() && key.slots().is_empty();
    Trained {
        weights: weights.map(|file| file.blob).collect(),
        losses: ["eval_loss", "eval_tasks_loss"].map(|it| last.get(it).copied()).into(),
        keys: RecipeKeys::read(&job.recipe_json).unwrap().values_of(is_plain),
    }
}

fn check(mut lab: Lab, cases: &[Case]) {
    lab.0.start_agent("desk", "4GiB");
    check_paths(&lab, cases);
}

fn check_paths(lab: &Lab, cases: &[Case]) {
    let id = |reply: Value| reply["id"].as_u64().unwrap();
    let (mut earlier, mut faults) = (HashMap::new(), Vec::new());
    for [before, change] in cases {
        // A sweep needs held-out rows.
        let is_split = !before.contains("eval_dataset");
        let before = format!("{before} {}", if is_split { SPLIT } else { "" });
        let (after, flags) = (format!("{before} {change}"), set(change));
        lab.recipe("before", &before);
        lab.recipe("after", &after);
        let submit = |name: &str| id(lab.run(&format!("submit {name}.json")).expect(change));
        let from = *earlier.entry(before.clone()).or_insert_with(|| submit("before"));
        let old = trained(lab, from);
        // The pipeline is first, so that it can reuse only results that it must not.
        let mut jobs = vec![("pipeline", pipeline(lab, change))];
        let expected = submit("after");
        jobs.extend([
            ("--set", lab.run(&format!("submit before.json {flags}")).map(id)),
            ("clone", lab.run(&format!("job clone {from} {flags}")).map(id)),
            ("page", lab.post("/jobs", from, &after).map(id)),
            ("sweep", sweep(lab, &before, change)),
        ]);
        // The best recipe would train on `eval_dataset` too.
        if is_split && jobs.last().is_some_and(|(_, trial)| trial.is_ok()) {
            let best = lab.run(&format!("sweep best last --submit {}", set(SPLIT)));
            jobs.push(("best", best.map(id)));
        }
        let expected = trained(lab, expected);
        assert_ne!((&old.weights, &old.losses), (&expected.weights, &expected.losses), "{change}");
        for (path, job) in jobs {
            match job.map(|id| trained(lab, id)) {
                Ok(found) if found == expected => {}
                Err(error) if may_refuse(path, change, &error) => {}
                found => faults.push(format!("{path}, {change}:\n{found:?}\n{expected:?}")),
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

/// Returns whether a path may give this error. The page uploads nothing, a clone cannot make a new
/// model of a stored one, and all trials are ranked alike.
fn may_refuse(path: &str, change: &str, error: &str) -> bool {
    keys(change).keys().map(|name| Key::named(name).unwrap()).any(|key| match path {
        "page" => !key.slots().is_empty() && error.contains("needs other files"),
        "clone" => {
            (key.name().starts_with("add_") || change == "chat_template_path=null")
                && error.contains("name the model too")
        }
        "sweep" => key.has(Fact::Ranks) && error.contains(key.name()),
        _ => false,
    })
}

/// Runs a pipeline whose stage has the change, and returns its job.
fn pipeline(lab: &Lab, change: &str) -> Result<u64, String> {
    let stages = json!({"only": {"recipe": "before.json", "set": keys(change)}});
    lab.write("pipeline.json", json!({"name": "p", "stages": stages}).to_string());
    Ok(lab.run("pipeline pipeline.json --wait")?["stages"][0]["job"].as_u64().unwrap())
}

/// Runs a sweep whose only trial has the change, and returns its job.
fn sweep(lab: &Lab, before: &str, change: &str) -> Result<u64, String> {
    let lists = keys(change).into_iter().map(|(key, value)| (key, json!([value])));
    let mut file = recipe(before);
    file["sweep"] = json!({"parameters": Map::from_iter(lists)});
    lab.write("sweep.json", file.to_string());
    lab.run("sweep sweep.json --wait")?;
    Ok(lab.run("sweep show last")?["trials"][0]["job"].as_u64().unwrap())
}
