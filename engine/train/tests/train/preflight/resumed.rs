//! A checkpoint knows the files of its run by their contents.

use std::fs;
use std::path::Path;

use fleetune_shared::TrainOrder;
use fleetune_train::checkpoint::state::State;
use fleetune_train::preflight::Preflight;
use fleetune_train::{Result, train};
use serde_json::{Value, json};

use super::{Files, assert_refused, grpo, with};
use crate::Watch;

fn order(files: &Files, run: &Path, keys: &Value) -> TrainOrder {
    TrainOrder { resume_from: Some(run.join("checkpoint-1")), ..files.order(keys).unwrap() }
}

/// Returns the verdicts of preflight and trainer.
fn verdicts(order: &TrainOrder) -> [Result<()>; 2] {
    [Preflight::default().training(order).map(drop), train(order, &mut Watch::default()).map(drop)]
}

fn edit(adapter: &Path, keys: &Value) {
    let path = adapter.join("adapter_config.json");
    let config = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    fs::write(path, with(config, keys).to_string()).unwrap();
}

#[test]
fn a_base_may_move_but_not_change() {
    let files = Files::new();
    let tuned = |rate| files.trained(&json!({"use_peft": false, "learning_rate": rate}));
    let (own, other) = (tuned(0.001), tuned(0.002));
    for method in [json!({}), json!({"use_peft": false, "freeze_trainable_layers": 1})] {
        let on = |base: &Path| with(json!({"model_name_or_path": base, "save_steps": 1}), &method);
        let run = files.trained(&on(&own));
        for verdict in verdicts(&order(&files, &run, &on(&files.copy(&own)))) {
            verdict.unwrap();
        }
        for verdict in verdicts(&order(&files, &run, &on(&other))) {
            assert_refused(verdict, "the base model had other weights");
        }
    }
}

#[test]
#[ignore = "slow"]
fn adapters_and_held_out_rows_may_move_but_not_change() {
    let files = Files::new();
    let [own, other] = [1, 2].map(|seed| files.trained(&json!({"seed": seed})));
    let judge = files.trained(&json!({"task": "reward", "dataset_name": "pairs"}));
    fs::copy(files.path("questions"), files.path("held")).unwrap();
    let from = |adapter: Option<&Path>| {
        grpo(&json!({
            "init_adapter": adapter, "eval_dataset": "held", "eval_tasks": "choices",
            "rewards": [{"model": judge}], "save_steps": 1,
        }))
    };
    let run = files.trained(&from(Some(&own)));
    let resume = |adapter: Option<&Path>| verdicts(&order(&files, &run, &from(adapter)));
    let refuses = |adapter: Option<&Path>, cause: &str| {
        resume(adapter).into_iter().for_each(|verdict| assert_refused(verdict, cause));
    };
    let moved = files.copy(&own);
    edit(&moved, &json!({"base_model_name_or_path": "elsewhere"}));
    resume(Some(&moved)).into_iter().for_each(Result::unwrap);

    refuses(None, "now it is absent");
    refuses(Some(&other), "the content of `init_adapter`");
    edit(&moved, &json!({"lora_alpha": 3}));
    refuses(Some(&moved), "the content of `init_adapter`");
    edit(&judge, &json!({"lora_alpha": 3}));
    refuses(Some(&own), "the content of `rewards`");
    for (name, key) in [("choices", "eval_tasks"), ("held", "eval_dataset")] {
        let rows = fs::read_to_string(files.path(name)).unwrap();
        fs::write(files.path(name), rows.split_once('\n').unwrap().1).unwrap();
        refuses(Some(&own), &format!("the content of `{key}`"));
    }
}

#[test]
fn without_hashes_only_rows_that_select_the_result_keep_their_name() {
    let files = Files::new();
    fs::copy(files.path("texts"), files.path("moved")).unwrap();
    for selects in [false, true] {
        let keys = |name| json!({"eval_dataset": name, "load_best_model_at_end": selects, "save_steps": 1});
        let run = files.trained(&keys("texts"));
        let released = json!(State::read(&run.join("checkpoint-1")).unwrap());
        fs::write(run.join("checkpoint-1/state.json"), released.to_string()).unwrap();
        let check = |name| Preflight::default().training(&order(&files, &run, &keys(name)));
        check("texts").unwrap();
        assert_eq!(check("moved").is_err(), selects);
    }
}
