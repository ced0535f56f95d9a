//! Work of an attempt before its first step and after its last.

use std::fs;
use std::os::unix::fs::MetadataExt;

use fleetune_model::spec_of;
use fleetune_model::weights::noise_files::write_noise_weights;
use fleetune_shared::{Device, TrainerEvent, progress};
use fleetune_test_support::in_child_process;
use fleetune_train::{EngineError, Observer, train};
use serde_json::json;

use crate::gpus::behind_stand_in;
use crate::{Scenario, fixture};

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
        "load_best_model_at_end": false,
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

#[test]
fn a_resumed_run_links_its_best_adapter() {
    let mut scenario = on_cpu(4, 1);
    scenario.order.pause_at = Some(0.25);
    assert_eq!(scenario.run().0.unwrap().best.unwrap().step, 1);
    let out = scenario.order.out.clone();
    let inode = |file: &str| fs::metadata(out.join(file)).unwrap().ino();
    let paused = inode("checkpoint-1/adapter_model.safetensors");

    scenario.order.pause_at = None;
    scenario.order.resume_from = Some(out.clone());
    scenario.run_until(Some(2)).0.unwrap_err();
    assert_eq!(inode("checkpoint-2/best-1.adapter_model.safetensors"), paused);
    assert!(scenario.has("checkpoint-2/best-1.adapter_config.json"));
    assert!(scenario.has("checkpoint-2/best-1.report.json"));
}

/// Returns rows of 42 tokens with one label. Those with an equal first token have 40 in common.
fn rows_beginning_with(firsts: &[i64]) -> String {
    let row = |(first, own): (&i64, i64)| {
        let ids = Vec::from_iter(std::iter::once(*first).chain(3..42).chain([own, 60]));
        let labels = Vec::from_iter(std::iter::repeat_n(-100, 41).chain([60]));
        json!({"input_ids": ids, "labels": labels}).to_string() + "\n"
    };
    firsts.iter().zip(54..).map(row).collect()
}

/// All three rows are one micro-batch in both runs, but only a size of 4 maps the head.
#[test]
fn a_mapped_head_trains_to_the_bits_of_its_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (model, rows) = (folder.path(), folder.path().join("rows.jsonl"));
    let config = json!({
        "model_type": "llama", "hidden_size": 160, "intermediate_size": 96, "num_hidden_layers": 1,
        "num_attention_heads": 5, "vocab_size": 128, "max_position_embeddings": 512,
        "rms_norm_eps": 1e-5, "tie_word_embeddings": true,
    });
    fs::write(model.join("config.json"), config.to_string()).unwrap();
    write_noise_weights(&spec_of(model).unwrap(), model).unwrap();
    fs::write(&rows, rows_beginning_with(&[50, 51, 52])).unwrap();
    for targets in [json!(["v_proj"]), json!(["embed_tokens", "lm_head"])] {
        let [copied, mapped] = [3, 4].map(|size| {
            let keys = json!({
                "max_steps": 2, "dtype": "float32", "per_device_train_batch_size": size,
                "target_modules": targets,
            });
            let mut scenario = Scenario::new(model, &rows, keys);
            scenario.order.device = Device::Cpu;
            scenario.run().0.unwrap();
            scenario.bytes("adapter_model.safetensors")
        });
        assert!(copied == mapped, "{targets}");
    }
}

/// Rows with two prompts have no token in common, so their longest pass shares nothing.
#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_checks_a_pass_with_a_shared_prompt_before_the_first_step() {
    behind_stand_in(&[], || {
        let samples = |firsts: &[i64]| -> u64 {
            let folder = tempfile::tempdir().unwrap();
            let rows = folder.path().join("rows.jsonl");
            fs::write(&rows, rows_beginning_with(firsts)).unwrap();
            let keys = json!({"max_steps": 1, "max_length": 42, "per_device_train_batch_size": 4});
            let (summary, watch) = Scenario::new(&fixture("models/tiny-llama"), &rows, keys).run();
            summary.unwrap();
            assert!(watch.logged("dry run of the longest micro-batch: 4 rows, 168 tokens"));
            let count = watch.events.iter().find_map(|event| {
                let TrainerEvent::Log { message } = event else { return None };
                message.split_once("the CPU agrees on ")?.1.split(' ').next()
            });
            count.unwrap().parse().unwrap()
        };
        let (apart, shared) = (samples(&[50, 51, 52, 53]), samples(&[50, 50, 51, 51]));
        assert!(shared > apart, "{shared} samples with shared prompts, {apart} without");
    });
}
