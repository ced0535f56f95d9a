//! Work of an attempt before its first step and after its last.

use fleetune_shared::{Device, TrainerEvent, progress};
use fleetune_test_support::in_child_process;
use fleetune_train::{EngineError, Observer, train};
use serde_json::json;

use crate::Scenario;

/// Observer that notes the units of work, such as passes of layers, up to the first step, and then stops.
struct UntilStart(Option<u64>);

impl Observer for UntilStart {
    fn event(&mut self, event: TrainerEvent) {
        if matches!(event, TrainerEvent::Started { .. }) {
            self.0 = Some(progress::units());
        }
    }

    fn stop_requested(&self) -> bool {
        self.0.is_some()
    }
}

/// Returns a run on the CPU with 4 training rows, `rows` of them in each step, and 12 held-out rows.
fn on_cpu(steps: u64, rows: u64) -> Scenario {
    let mut scenario = Scenario::tiny(json!({
        "max_steps": steps, "per_device_train_batch_size": rows, "test_split_size": 12, "r": 2,
        "max_length": 51, "over_length": "truncate", "per_device_eval_batch_size": 12,
    }));
    scenario.order.device = Device::Cpu;
    scenario
}

#[test]
fn a_short_attempt_on_the_cpu_has_no_pass_before_its_first_step() {
    in_child_process(&[], || {
        let units = |steps, pause_at| {
            let mut scenario = on_cpu(steps, 1);
            scenario.order.pause_at = pause_at;
            let (before, mut observer) = (progress::units(), UntilStart(None));
            train(&scenario.order, &mut observer).unwrap_err();
            observer.0.unwrap() - before
        };
        // The trial of an evaluation alone has 12 rows. Rows that are read ahead vary the count by a few.
        let with_trials = units(100, None);
        assert!(units(99, None) + 8 < with_trials);
        assert!(units(300, Some(0.25)) + 8 < with_trials);
    });
}

#[test]
fn a_long_run_tries_its_longest_micro_batch_once() {
    let mut scenario = Scenario::tiny(json!({"max_steps": 100, "per_device_train_batch_size": 2}));
    scenario.order.device = Device::Cpu;
    assert!(scenario.run_until(Some(1)).1.logged("dry run of the longest micro-batch: 2 rows"));
    scenario.order.resume_from = Some(scenario.order.out.clone());
    let resumed = scenario.run_until(Some(2)).1;
    assert!(resumed.logged("resuming") && !resumed.logged("dry run"));
    let (outcome, whole) = on_cpu(100, 4).run_until(Some(1));
    assert!(matches!(outcome, Err(EngineError::Stopped { step: 1 })), "{outcome:?}");
    assert!(!whole.logged("dry run"), "the first step is as large as any");
}

#[test]
fn a_pause_writes_its_weights_once_and_they_can_be_the_result() {
    // The highest loss counts as the best, so later steps do not replace the first.
    let mut scenario = Scenario::tiny(json!({
        "max_steps": 2, "eval_dataset": "held.jsonl", "per_device_train_batch_size": 20, "r": 2,
        "eval_strategy": "steps", "eval_steps": 1, "save_steps": 1, "learning_rate": 1e-3,
        "load_best_model_at_end": true, "greater_is_better": true,
    }));
    scenario.order.data.held_out = scenario.order.data.sets.concat();
    scenario.order.pause_at = Some(0.5);
    let (summary, watch) = scenario.run();
    assert_eq!(summary.unwrap().steps, 1);
    let saves = watch.events.iter().filter(|it| matches!(it, TrainerEvent::Checkpoint { .. }));
    assert_eq!(saves.count(), 1, "`save_steps` asks for one");
    assert!(!scenario.has(".best/adapter_model.safetensors"));
    assert!(scenario.has("checkpoint-1/best-1.report.json"));
    let paused = scenario.bytes("checkpoint-1/adapter_model.safetensors");

    scenario.order.pause_at = None;
    scenario.order.resume_from = Some(scenario.order.out.clone());
    assert_eq!(scenario.run().0.unwrap().best.unwrap().step, 1);
    assert!(scenario.bytes("adapter_model.safetensors") == paused);
}
