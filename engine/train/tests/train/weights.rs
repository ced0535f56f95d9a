//! Weights in checkpoints, compared with the results of runs that end at their steps.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use fleetune_shared::{Artifact, TrainSummary, Weights};
use fleetune_train::{EngineError, checkpoint};
use serde_json::{Value, json};

use super::{Scenario, Watch, fixture};

/// Returns a run whose only evaluations before its end follow steps 2 and 4. The first is the best,
/// because a high loss counts as better.
fn scenario(model: &str, keys: &Value) -> Scenario {
    let mut all = json!({
        "max_steps": 6,
        "max_length": 32,
        "learning_rate": 1e-3,
        "lr_scheduler_type": "constant",
        "per_device_train_batch_size": 2,
        "test_split_size": 1,
        "eval_steps": 2,
        "greater_is_better": true,
    });
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let mut scenario = Scenario::new(&fixture(model), "".as_ref(), all);
    let rows = scenario.out.path().join("rows.jsonl");
    let row = json!({"input_ids": [5, 6, 7, 8, 9], "labels": [5, 6, 7, 8, 9]});
    std::fs::write(&rows, format!("{row}\n").repeat(3)).unwrap();
    scenario.order.data = rows.into();
    scenario
}

fn stop(scenario: &Scenario, step: u64) -> Watch {
    let (ended, watch) = scenario.run_until(Some(step));
    assert!(matches!(ended, Err(EngineError::Stopped { .. })), "{ended:?}");
    watch
}

fn saved(scenario: &Scenario, step: u64) -> Artifact {
    checkpoint::verify(&scenario.order.out.join(checkpoint::name_of(step))).unwrap()
}

/// Returns the files of the chosen weights in the checkpoint of `step`, and their report.
fn chosen(
    scenario: &Scenario,
    step: u64,
    choice: Weights,
) -> (BTreeMap<String, Vec<u8>>, TrainSummary) {
    let saved = saved(scenario, step);
    let weights = saved.weights(choice).unwrap();
    let files = weights.files.iter().map(|file| {
        let stored = saved.files.iter().find(|it| it.blob == file.blob).unwrap();
        (file.name.to_string(), scenario.bytes(&format!("checkpoint-{step}/{}", stored.name)))
    });
    let mut files = BTreeMap::from_iter(files);
    let report: TrainSummary =
        serde_json::from_slice(&files.remove("report.json").unwrap()).unwrap();
    assert_eq!(report.steps, weights.step);
    (files, report)
}

/// Runs to the end and returns the files of the result, and its summary.
fn result(scenario: &Scenario) -> (BTreeMap<String, Vec<u8>>, TrainSummary) {
    let summary = scenario.run().0.unwrap();
    let entries = std::fs::read_dir(&scenario.order.out).unwrap().map(Result::unwrap);
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    let names = names.filter(|name| {
        !name.starts_with("checkpoint-") && name != "metrics.jsonl" && name != "report.json"
    });
    (names.map(|name| (name.clone(), scenario.bytes(&name))).collect(), summary)
}

#[test]
#[ignore = "slow"]
fn the_weights_of_a_checkpoint_are_the_result_of_a_run_that_ends_there() {
    let whole = json!({"use_peft": false, "load_best_model_at_end": true});
    for (model, keys) in [
        ("models/tiny-llama", json!({"r": 2})),
        ("models/tiny-llama", json!({"r": 2, "load_best_model_at_end": false})),
        (
            "models/tiny-llama",
            json!({"r": 2, "init_lora_weights": "pissa", "load_best_model_at_end": false}),
        ),
        ("models/tiny-llama", whole.clone()),
        ("families/gpt_oss-tied/model", whole),
    ] {
        let stopped = scenario(model, &keys);
        stop(&stopped, 3);
        // The best weights survive a move to another machine.
        let mut moved = scenario(model, &keys);
        moved.order.resume_from = Some(stopped.order.out.join("checkpoint-3"));
        assert!(stop(&moved, 5).logged("resuming from the checkpoint of step 3 of 6"));
        for (choice, step) in [(Weights::Best, 2), (Weights::Latest, 5)] {
            let mut keys = keys.clone();
            (keys["max_steps"], keys["load_best_model_at_end"]) = (json!(step), json!(false));
            let (expected, summary) = result(&scenario(model, &keys));
            let (files, report) = chosen(&moved, 5, choice);
            assert!(files == expected, "{model} {keys} {choice}: {:?}", files.keys());
            assert_eq!((report.steps, report.loss_last), (step, summary.loss_last));
            // Step 5 was not evaluated.
            let evaluated = summary.eval_loss_last.filter(|_| choice == Weights::Best);
            assert_eq!((report.eval_loss_last, report.eval_metric), (evaluated, evaluated));
        }
    }
}

#[test]
fn the_best_whole_model_is_kept_only_as_a_result_and_stored_once() {
    let keys = json!({"use_peft": false, "load_best_model_at_end": false});
    let plain = scenario("models/tiny-llama", &keys);
    stop(&plain, 3);
    assert_eq!(saved(&plain, 3).weights(Weights::Best), None);
    assert!(!plain.has("checkpoint-3/latest.model.safetensors"));

    let keys = json!({"use_peft": false, "load_best_model_at_end": true});
    let kept = scenario("models/tiny-llama", &keys);
    stop(&kept, 3);
    assert!(chosen(&kept, 2, Weights::Best).0 == chosen(&kept, 2, Weights::Latest).0);
    let inode = |name| kept.order.out.join("checkpoint-3").join(name).metadata().unwrap().ino();
    assert_eq!(inode("best.safetensors"), inode("best-2.model.safetensors"));
}
