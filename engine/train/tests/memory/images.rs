//! Memory estimates of runs with images, compared with their measured peaks.

use std::path::Path;

use fleetune_model::spec_of;
use fleetune_model::weights::noise_files::write_noise_weights;
use fleetune_shared::{Device, Recipe, TrainOrder, TrainerEvent, runtime_bytes};
use fleetune_test_support::in_child_process;
use fleetune_train::bench::image_rows::write_image_rows;
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

/// Writes the tiny Qwen3-VL with a tower that is wide enough to decide the peak.
fn write_model(folder: &Path) {
    let tiny =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/vision/qwen3_vl/model");
    for name in [
        "tokenizer.json",
        "tokenizer_config.json",
        "chat_template.jinja",
        "preprocessor_config.json",
    ] {
        std::fs::copy(tiny.join(name), folder.join(name)).unwrap();
    }
    let mut config: Value =
        serde_json::from_slice(&std::fs::read(tiny.join("config.json")).unwrap()).unwrap();
    config["vision_config"]["hidden_size"] = json!(128);
    config["vision_config"]["intermediate_size"] = json!(2048);
    std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
    write_noise_weights(&spec_of(folder).unwrap(), folder).unwrap();
}

/// Trains one step on an image of 256 tokens, in a row of at most 320. The recipe lacks the key `vision`,
/// so the trainer has to find the images itself.
fn is_within_its_estimate(keys: &str) {
    let folder = tempfile::tempdir().unwrap();
    write_model(folder.path());
    let text = format!(
        "model_name_or_path: m\ndataset_name: d\nper_device_train_batch_size: 1\nmax_length: 320\n\
         image_max_pixels: 16384\nmax_steps: 1\nsave_steps: 0\ndtype: float32\n{keys}"
    );
    let recipe = Recipe::read(&text).unwrap();
    let rows = folder.path().join("rows.jsonl");
    write_image_rows(&rows, &recipe.objective, 1, 128).unwrap();
    let order = TrainOrder {
        recipe,
        model: folder.path().into(),
        data: rows.into(),
        init_adapter: None,
        out: folder.path().join("out"),
        resume_from: None,
        device: Device::Cpu,
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models: Vec::new(),
    };
    let summary = train(&order, &mut SilentObserver).unwrap();
    let peak = summary.memory_bytes_peak.0;
    let estimate = summary.estimate.unwrap();
    // The allowance for a large photograph would hide an error.
    let tensors = estimate.total().0 - estimate.runtime.0;
    assert!(peak <= tensors + runtime_bytes(Device::Cpu).0, "{peak} of {estimate:?}");
    assert!(tensors <= peak + peak / 2, "{peak} of {estimate:?}");
}

#[test]
fn a_frozen_tower_is_within_its_estimate() {
    in_child_process(&[], || is_within_its_estimate(""));
}

#[test]
#[ignore = "slow"]
fn a_trained_tower_is_within_its_estimate() {
    in_child_process(&[], || {
        is_within_its_estimate(
            "freeze_vision_tower: false\nfreeze_multi_modal_projector: false\ngradient_checkpointing: false",
        );
    });
}
