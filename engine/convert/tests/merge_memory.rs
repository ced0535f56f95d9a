//! Memory use of merging. Each test needs its own process, because the allocator counts the
//! memory of the whole process.

use fleetune_compute::memory;
use fleetune_convert::merge::{ModelMergeOrder, merge, merge_models};
use fleetune_model::Model;
use fleetune_shared::{
    Device, MergeOnto, MergeOrder, ModelMerge, Recipe, TrainOrder, TrainerEvent,
};
use fleetune_test_support::{in_child_process, smollm2};
use fleetune_train::{Observer, train};
use serde_json::json;

#[global_allocator]
static ALLOCATOR: memory::TrackingAllocator = memory::TrackingAllocator;

struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn an_adapter_is_merged_within_its_estimate() {
    in_child_process(&[], train_and_merge_smollm2);
}

fn train_and_merge_smollm2() {
    let model = smollm2();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("rows.jsonl");
    std::fs::write(&data, "{\"text\": \"The capital of France is Paris.\"}\n").unwrap();
    let recipe = "model_name_or_path: base\ndataset_name: rows.jsonl\nmax_length: 32\nmax_steps: 1\n\
                  layers_to_transform: [27, 28, 29]";
    let order = TrainOrder {
        recipe: Recipe::read(recipe).unwrap(),
        model: model.clone(),
        data: data.into(),
        init_adapter: None,
        out: folder.path().join("adapter"),
        resume_from: None,
        device: Device::Cpu,
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models: Vec::new(),
    };
    train(&order, &mut SilentObserver).unwrap();
    let order = MergeOrder {
        model,
        adapter: order.out,
        out: folder.path().join("merged"),
        onto: MergeOnto::AsStored,
        other_base: false,
    };
    let summary = merge(&order, &mut SilentObserver).unwrap();
    let (peak, estimate) = (summary.memory_bytes_peak, summary.estimate.unwrap().total());
    assert!(peak < estimate, "{peak} of {estimate}");
    assert!(summary.merge_logit_difference.unwrap() < 1e-3);
    assert!(order.out.join("tokenizer.json").exists());
}

/// Merges five models of 9 MB each, whose embedding and head have 4 MiB each.
#[test]
#[ignore = "slow"]
fn models_are_merged_in_four_tensors() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let config = r#"{"model_type":"llama","hidden_size":64,"intermediate_size":64,"num_hidden_layers":3,
        "num_attention_heads":4,"vocab_size":16384,"max_position_embeddings":64,"rms_norm_eps":1e-5}"#;
    for index in 0..5 {
        let path = folder.join(format!("model-{index}"));
        std::fs::create_dir(&path).unwrap();
        std::fs::write(path.join("config.json"), config).unwrap();
        let model = Model::random(&path, index).unwrap();
        fleetune_model::save(&path, &model, &path).unwrap();
    }
    let largest = 16_384 * 64 * 4;
    for method in ["linear", "slerp", "task_arithmetic", "ties", "dare_ties"] {
        let path = |index: usize| folder.join(format!("model-{index}")).display().to_string();
        let parameters = match method {
            "slerp" => json!({"t": 0.5}),
            "linear" | "task_arithmetic" => json!({"weight": 0.5}),
            _ => json!({"weight": 0.5, "density": 0.5, "normalize": true}),
        };
        let count = if method == "slerp" { 1 } else { 4 };
        let models: Vec<_> = (1..=count).map(|i| json!({"model": path(i)})).collect();
        let mut merge = json!({"merge_method": method, "models": models, "parameters": parameters});
        if method != "linear" {
            merge["base_model"] = path(0).into();
        }
        let merge = ModelMerge::read(&merge.to_string()).unwrap();
        let out = folder.join(format!("merged-{method}"));
        let before = memory::current().0;
        let order = ModelMergeOrder { merge, seed: 1, out, compare: false };
        let summary = merge_models(&order, &mut SilentObserver).unwrap();
        let held = summary.memory_bytes_peak.0 - before;
        eprintln!("{method}: {:.2} of the largest tensor", held as f64 / largest as f64);
        assert!(held > largest, "the allocator does not count: {held}");
        assert!(held < 4 * largest + (3 << 20), "{method}: {held}");
    }
}
