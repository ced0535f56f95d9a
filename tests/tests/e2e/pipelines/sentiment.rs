//! The example `sentiment`, by the commands of its README, with tiny models.

use std::fs;

use fleetune_tests::{Sandbox, demo_asset, fixture};
use serde_json::Value;

use super::stage;
use crate::PROGRAM;

const PAGE: &str = include_str!("../../../../docs/train/dpo.md");
const MODEL: &str = "distilbert/distilgpt2";
const CLASSIFIER: &str = "distilbert/distilbert-base-uncased-finetuned-sst-2-english";
/// Flags of `pipeline` that leave little to compute.
const BRIEF: &str = "--set sft:max_steps=8 --set samples:max_samples=24 \
    --set samples:max_completion_length=8 --set dpo:num_train_epochs=2 \
    --set dpo:test_split_size=4 --set dpo:eval_max_new_tokens=8";

#[test]
#[ignore = "slow"]
fn the_experiment_ends_in_a_table_and_a_plot_of_reward_against_kl() {
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("one", "2GiB");
    sandbox.start_agent("two", "2GiB");
    let path = |name: &str| sandbox.folder().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).expect(name);
    let run = |line: &str| {
        let done = sandbox.cli(&Vec::from_iter(line.split_whitespace()));
        assert!(done.status.success(), "{line}: {done:?}");
        String::from_utf8(done.stdout).unwrap()
    };
    let json = |line: &str| run(&format!("{line} --json")).parse::<Value>().expect(line);

    run("example --name sentiment");
    let (readme, reviews) = (read("sentiment/README.md"), read("sentiment/reviews.jsonl"));
    let tiny = read("sentiment/pipeline.yaml")
        .replace(MODEL, &demo_asset("model").to_string_lossy())
        .replace(CLASSIFIER, &fixture("encoders/distilbert").to_string_lossy());
    fs::write(path("pipeline.yaml"), tiny).unwrap();
    fs::write(path("reviews.jsonl"), &reviews).unwrap();
    let commands = Vec::from_iter(readme.lines().filter_map(|it| it.strip_prefix("fleetune ")));
    assert!(commands.iter().all(|line| PAGE.contains(line)));
    let [pipeline, compare, plot] = commands[..] else { panic!("{readme}") };

    let done = json(&format!("{pipeline} {BRIEF}"));
    run(&format!("generate --job {} --out pairs.jsonl", stage(&done, "samples")["job"]));
    for line in read("pairs.jsonl").lines() {
        let pair: Value = line.parse().unwrap();
        let prompt = pair["prompt"].as_str().expect("a text");
        assert!(reviews.contains(&format!(": \"{prompt}")), "{pair}");
        assert!(prompt.split(' ').count() <= 8, "{pair}");
        assert!(pair["chosen_reward"].as_f64() > pair["rejected_reward"].as_f64(), "{pair}");
    }

    let table = json(compare);
    let trials = table["jobs"].as_array().expect("trials");
    assert!(table["metric"] == "eval_sentiment" && trials.len() == 3, "{table:#}");
    for trial in trials {
        let value = |name: &str| trial["metrics"][name]["value"].as_f64().expect(name);
        assert!(trial["values"]["beta"].is_number(), "{trial:#}");
        assert!((0.0..=1.0).contains(&value("eval_sentiment")), "{trial:#}");
        assert_ne!(value("eval_objective/kl"), 0.0);
    }
    let text = run(compare).to_lowercase();
    assert!(text.find("eval_objective/kl").unwrap() < text.find("eval_loss").unwrap(), "{text}");

    run(plot);
    let picture = read("sentiment.svg");
    for part in ["validation sentiment", "KL divergence", "beta=0.05"] {
        assert!(picture.contains(part), "{part}");
    }
}
