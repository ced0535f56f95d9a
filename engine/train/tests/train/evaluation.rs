//! Evaluation on held-out rows, with early stopping and selection of the best model.

use std::cell::Cell;
use std::fs;
use std::path::Path;

use fleetune_compute::EngineError;
use fleetune_data::Row;
use fleetune_data::batch::{TokenBatch, TokenRow};
use fleetune_model::Model;
use fleetune_model::adapter;
use fleetune_shared::{StepMetrics, TrainerEvent};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

const FILE: &str = "adapter_model.safetensors";

/// Returns random rows, on which training on other rows does not reduce the loss.
fn held_out() -> Vec<Row> {
    let row = |seed: u32| {
        let ids: Vec<u32> = (0..12 + seed % 5)
            .map(|i| (seed * 7919 + i * i * 104_729 + i * 31) % 509 + 3)
            .collect();
        Row { labels: ids.iter().map(|id| i64::from(*id)).collect(), input_ids: ids }
    };
    (1..8).map(row).collect()
}

/// Returns a run with such a high learning rate that the loss on held-out rows soon increases.
fn scenario(more: Value) -> Scenario {
    let mut keys = json!({
        "eval_dataset": "held.jsonl",
        "eval_strategy": "steps",
        "eval_steps": 2,
        "per_device_eval_batch_size": 3,
        "per_device_train_batch_size": 4,
        "learning_rate": 2e-2,
        "lr_scheduler_type": "constant",
        "max_steps": 20,
        "save_steps": 3,
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut scenario = Scenario::tiny(keys);
    let path = scenario.out.path().join("held.jsonl");
    let line = |row: Row| json!({"input_ids": row.input_ids, "labels": row.labels}).to_string();
    let lines: Vec<String> = held_out().into_iter().map(line).collect();
    fs::write(&path, lines.join("\n")).unwrap();
    scenario.order.data.held_out = vec![path];
    scenario
}

/// Returns the evaluations in `metrics.jsonl` and the number of lines.
fn evaluations(scenario: &Scenario) -> (Vec<(u64, f64)>, usize) {
    let text = String::from_utf8(scenario.bytes("metrics.jsonl")).unwrap();
    let lines: Vec<StepMetrics> = text.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let asked = lines.iter().filter_map(|m| Some((m.step, *m.extra.get("eval_loss")?)));
    (asked.collect(), lines.len())
}

fn lowest(evaluations: &[(u64, f64)]) -> u64 {
    evaluations.iter().min_by(|a, b| a.1.total_cmp(&b.1)).unwrap().0
}

/// Returns the loss of the adapter in `folder` on all held-out rows, computed as one micro-batch.
fn loss_of(folder: &Path) -> f64 {
    let mut model = Model::load(&fixture("models/tiny-llama")).unwrap();
    model.attach(adapter::load(folder).unwrap()).unwrap();
    let rows: Vec<_> = held_out().into_iter().map(TokenRow::from).collect();
    let batch = TokenBatch::of(&rows);
    model.smoothed_loss(&batch, 0.0).unwrap() / batch.supervised() as f64
}

#[test]
fn evaluation_runs_periodically_and_at_the_end() {
    let scenario = scenario(json!({"max_steps": 5, "load_best_model_at_end": false}));
    let summary = scenario.run().0.unwrap();
    let (asked, lines) = evaluations(&scenario);
    assert_eq!(lines, 5, "one line for each step, evaluated or not");
    assert_eq!(asked.iter().map(|(step, _)| *step).collect::<Vec<_>>(), [2, 4, 5]);
    let (found, alone) = (asked[2].1, loss_of(&scenario.order.out));
    assert!((found - alone).abs() < 1e-5 * alone, "{found} in micro-batches, {alone} in one");
    assert_eq!(summary.eval_loss_last, Some(found));
    // Evaluation does not change the trained adapter.
    let deaf = self::scenario(json!({"max_steps": 5, "eval_strategy": "no"}));
    deaf.run().0.unwrap();
    assert!(deaf.bytes(FILE) == scenario.bytes(FILE));
}

#[test]
fn evaluation_smooths_labels_as_training_does() {
    // One step over the held-out rows, which leaves the weights as they are.
    let mut scenario = scenario(json!({
        "label_smoothing_factor": 0.5,
        "per_device_train_batch_size": held_out().len(),
        "learning_rate": 1e-12,
        "max_steps": 1,
    }));
    scenario.order.data.sets = vec![scenario.order.data.held_out.clone()];
    let trained = scenario.steps()[0].loss;
    let evaluated = evaluations(&scenario).0[0].1;
    assert!((evaluated - trained).abs() < 1e-5, "{evaluated} and {trained}");
    assert!((evaluated - loss_of(&scenario.order.out)).abs() > 1e-4, "smoothing has an effect");
}

#[test]
fn a_run_ends_early_with_its_best_model() {
    let scenario = scenario(json!({
        "load_best_model_at_end": true,
        "early_stopping_patience": 3,
        "save_total_limit": 1,
    }));
    let (summary, watch) = scenario.run();
    let summary = summary.unwrap();
    let (asked, lines) = evaluations(&scenario);
    let best = lowest(&asked);
    assert_eq!(lines as u64, best + 6, "three evaluations without an improvement");
    assert!(watch.logged("ended early after step"));
    assert!(watch.logged(&format!("the result is the model after step {best}")));
    let told = summary.best.unwrap();
    assert_eq!((told.step, told.metric.as_str(), summary.steps), (best, "eval_loss", best + 6));
    assert!((loss_of(&scenario.order.out) - told.value).abs() < 1e-5 * told.value);
    // The checkpoint of the best model is kept, and of the others only the newest.
    let kept: Vec<u64> = (0..=20).filter(|s| scenario.has(&format!("checkpoint-{s}"))).collect();
    assert_eq!(kept, [best, (best + 6) / 3 * 3]);
    assert!(scenario.bytes(FILE) == scenario.bytes(&format!("checkpoint-{best}/{FILE}")));
    assert!(!scenario.has(".best"));
}

#[test]
fn the_best_model_is_the_result_unless_the_recipe_or_its_edition_wants_the_last() {
    for (mut keys, is_best) in [
        (json!({"save_steps": 500}), true),
        (json!({"load_best_model_at_end": false}), false),
        (json!({"defaults_edition": 1}), false),
    ] {
        keys["max_steps"] = json!(12);
        let scenario = scenario(keys);
        let best = scenario.run().0.unwrap().best.unwrap();
        assert!(best.step < 12, "the validation loss increases in the end");
        assert_eq!(loss_of(&scenario.order.out) < best.value * (1.0 + 1e-5), is_best);
        assert!(!is_best || !scenario.has(&format!("checkpoint-{}", best.step)));
    }
}

#[test]
fn migrated_run_ends_with_its_best_model() {
    let keys = json!({"load_best_model_at_end": true, "early_stopping_patience": 3});
    let uninterrupted = scenario(keys.clone());
    uninterrupted.run().0.unwrap();
    let best = lowest(&evaluations(&uninterrupted).0);

    let interrupted = scenario(keys.clone());
    let _ = interrupted.run_until(Some(best + 3));
    // The other machine has only the last checkpoint.
    let mut elsewhere = scenario(keys);
    elsewhere.order.resume_from =
        Some(interrupted.order.out.join(format!("checkpoint-{}", best + 3)));
    elsewhere.run().0.unwrap();
    assert!(uninterrupted.bytes(FILE) == elsewhere.bytes(FILE));
    let last = |scenario: &Scenario| evaluations(scenario).0.last().copied();
    assert_eq!(last(&uninterrupted), last(&elsewhere));
}

#[test]
fn a_run_resumes_with_moved_rows_and_with_defaults_written_out() {
    let begun = scenario(json!({"max_steps": 4, "seed": null, "max_length": null}));
    begun.steps();
    let limit = fleetune_model::spec_of(&begun.order.model).unwrap().max_position_embeddings;
    let resumed = || {
        let keys =
            json!({"max_steps": 4, "seed": 42, "max_length": limit, "eval_dataset": "moved"});
        let mut scenario = scenario(keys);
        scenario.order.resume_from = Some(begun.order.out.join("checkpoint-3"));
        scenario
    };
    let moved = resumed();
    assert_eq!(moved.steps().len(), 1);
    assert!(moved.bytes(FILE) == begun.bytes(FILE));

    let other = resumed();
    fs::write(&other.order.data.held_out[0], r#"{"input_ids": [5, 6], "labels": [5, 6]}"#).unwrap();
    let refusal = other.refusal();
    assert!(refusal.contains("the content of `eval_dataset` was"), "{refusal}");
}

/// Observer that requests a stop at the `left`-th query.
struct Impatient {
    left: Cell<u32>,
}

impl Observer for Impatient {
    fn event(&mut self, _: TrainerEvent) {}

    fn stop_requested(&self) -> bool {
        self.left.set(self.left.get().saturating_sub(1));
        self.left.get() == 0
    }
}

#[test]
#[ignore = "slow"]
fn a_run_interrupted_during_an_evaluation_loses_no_step() {
    let keys = json!({"max_steps": 3, "save_steps": 0, "load_best_model_at_end": true});
    let uninterrupted = scenario(keys.clone());
    uninterrupted.steps();
    // The stops are after steps 1 and 2, and after each of the three micro-batches of the
    // evaluations of steps 2 and 3.
    let steps_done = (1..=8).map(|left| {
        let mut scenario = scenario(keys.clone());
        let mut observer = Impatient { left: Cell::new(left) };
        let Err(EngineError::Stopped { step }) = train(&scenario.order, &mut observer) else {
            panic!("{left}: not stopped")
        };
        scenario.order.resume_from = Some(scenario.order.out.clone());
        scenario.steps();
        assert!(uninterrupted.bytes(FILE) == scenario.bytes(FILE), "{left}");
        assert_eq!(evaluations(&uninterrupted), evaluations(&scenario), "{left}");
        step
    });
    assert_eq!(steps_done.collect::<Vec<_>>(), [1, 2, 2, 2, 2, 3, 3, 3]);
}

#[test]
fn a_part_of_the_rows_can_be_held_out() {
    let scenario = Scenario::tiny(json!({
        "test_split_size": 0.2,
        "per_device_train_batch_size": 4,
        "num_train_epochs": 3,
        "learning_rate": 5e-3,
    }));
    let (summary, watch) = scenario.run();
    assert_eq!(watch.steps().len(), 12, "sixteen of twenty rows, three times");
    assert_eq!(evaluations(&scenario).0.iter().map(|(s, _)| *s).collect::<Vec<_>>(), [4, 8, 12]);
    assert!(summary.unwrap().eval_loss_last.is_some());
}

#[test]
fn an_unknown_metric_is_refused() {
    // Only a stored recipe gets as far as the trainer.
    let mut scenario = scenario(json!({}));
    let mut file = scenario.order.recipe.keys().clone();
    file.metric_for_best_model = Some("bleu".into());
    scenario.order.recipe = file.into_accepted().unwrap();
    let refused = scenario.refusal();
    assert!(
        refused.contains("`metric_for_best_model` is \"bleu\", expected `eval_loss`"),
        "{refused}"
    );
}
