//! Merges of complete models, compared with mergekit's results (`tests/fixtures/make_merges.py`).

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use candle_core::{Device, Tensor};
use fleetune_compute::Result;
use fleetune_convert::export::{FileType, export_model};
use fleetune_convert::merge::{ModelMergeOrder, ModelMergeSummary, merge_models};
use fleetune_data::{PROMPTING_FILE, saved_prompting};
use fleetune_model::Model;
use fleetune_shared::{ModelMerge, TrainerEvent};
use fleetune_train::Observer;
use tempfile::TempDir;

use crate::fixture;

fn tensors(path: &Path) -> HashMap<String, Tensor> {
    candle_core::safetensors::load(path, &Device::Cpu).unwrap()
}

struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

/// Temporary folder with the three models of the fixtures: `base`, `lora` and `dora`.
struct Models(TempDir);

impl Models {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let tiny = fixture("models/tiny-llama");
        for (name, weights) in [
            ("base", tiny.join("model.safetensors")),
            ("lora", fixture("merge/lora.merged.safetensors")),
            ("dora", fixture("merge/dora.merged.safetensors")),
        ] {
            let model = folder.path().join(name);
            std::fs::create_dir(&model).unwrap();
            std::fs::copy(weights, model.join("model.safetensors")).unwrap();
            for file in ["config.json", "tokenizer.json", "tokenizer_config.json"] {
                std::fs::copy(tiny.join(file), model.join(file)).unwrap();
            }
        }
        Self(folder)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs the merge described by `text` and writes the result to `out`. Paths are relative to
    /// this folder.
    fn merge(&self, text: &str, seed: u64) -> Result<ModelMergeSummary> {
        let folder = self.0.path().display();
        let mut merge = ModelMerge::read(text).unwrap();
        for model in merge.models.iter_mut().map(|m| &mut m.path).chain(&mut merge.base) {
            *model = format!("{folder}/{model}");
        }
        let order = ModelMergeOrder { merge, seed, out: self.path("out"), compare: true };
        merge_models(&order, &mut SilentObserver)
    }

    fn out(&self) -> HashMap<String, Tensor> {
        tensors(&self.path("out/model.safetensors"))
    }
}

fn difference(a: &Tensor, b: &Tensor) -> f32 {
    (a - b).unwrap().abs().unwrap().max_all().unwrap().to_scalar().unwrap()
}

#[test]
fn a_merge_is_asked_as_its_first_model() {
    let models = Models::new();
    for name in ["lora", "dora"] {
        let saved = serde_json::json!({"system_prompt": name, "style": "chat"});
        std::fs::write(models.path(name).join(PROMPTING_FILE), saved.to_string()).unwrap();
    }
    export_model(&models.path("lora"), &models.path("lora.gguf"), FileType::F32).unwrap();
    for (method, [first, second], parameter, kept) in [
        ("linear", ["lora", "dora"], "weight", Some("lora")),
        ("linear", ["base", "dora"], "weight", None),
        ("slerp\nbase_model: lora", ["lora", "dora"], "t", Some("lora")),
        ("slerp\nbase_model: base", ["base", "dora"], "t", Some("dora")),
        ("task_arithmetic\nbase_model: base", ["lora.gguf", "dora"], "weight", Some("lora")),
        ("task_arithmetic\nbase_model: lora", ["dora", "base"], "weight", Some("dora")),
    ] {
        let text = format!(
            "merge_method: {method}\nmodels: [model: {first}, model: {second}]\n\
             parameters: {{{parameter}: 0.5}}"
        );
        models.merge(&text, 0).unwrap();
        assert_eq!(saved_prompting(&models.path("out")).unwrap().system(), kept, "{text}");
    }
}

#[test]
#[ignore = "slow"]
fn every_method_matches_mergekit() {
    let models = Models::new();
    let path = fixture("merge/models.safetensors");
    let expected = tensors(&path);
    let file = std::fs::read(&path).unwrap();
    let (_, header) = safetensors::SafeTensors::read_metadata(&file).unwrap();
    let texts = header.metadata().as_ref().unwrap();
    assert_eq!(texts.len(), 5);
    for (name, text) in texts {
        let summary = models.merge(text, 0).unwrap();
        let found = models.out();
        let mut checked = 0;
        for (key, expected) in &expected {
            let Some(tensor) = key.strip_prefix(&format!("{name}/")) else { continue };
            let difference = difference(&found[tensor], expected);
            assert!(difference < 1e-5, "{key}: {difference}");
            checked += 1;
        }
        assert_eq!(checked, 3);
        // The result is a loadable model, and the summary has its difference from each input model.
        assert!(Model::load(&models.path("out")).is_ok());
        assert!(summary.logit_differences.iter().all(|it| it.difference > 1e-3), "{summary:?}");
        for file in ["config.json", "tokenizer.json", "report.json", "origin.json"] {
            assert!(models.path("out").join(file).exists(), "{file}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn draws_follow_the_seed() {
    let models = Models::new();
    for method in ["dare_linear", "dare_ties"] {
        let text = format!(
            "{{merge_method: {method}, base_model: base, parameters: {{density: 0.5, weight: 1}},
              models: [{{model: lora}}, {{model: dora}}], dtype: float32}}"
        );
        let run = |seed| {
            models.merge(&text, seed).unwrap();
            models.out().remove("model.layers.0.mlp.up_proj.weight").unwrap()
        };
        let (first, again, other) = (run(1), run(1), run(2));
        assert_eq!(difference(&first, &again), 0.0);
        assert!(difference(&first, &other) > 0.0);
    }
}

#[test]
fn result_has_the_requested_dtype() {
    let models = Models::new();
    let text = "{merge_method: linear, dtype: bfloat16, parameters: {weight: 1},
        models: [{model: lora}, {model: lora}]}";
    models.merge(text, 0).unwrap();
    let lora = tensors(&models.path("lora/model.safetensors"));
    for (name, found) in models.out() {
        assert_eq!(found.dtype(), candle_core::DType::BF16);
        let expected = lora[&name].to_dtype(found.dtype()).unwrap();
        let same = found.eq(&expected).unwrap().min_all().unwrap().to_scalar::<u8>().unwrap();
        assert_eq!(same, 1, "{name}: the mean of two equal models is the same model");
    }
    let config = std::fs::read_to_string(models.path("out/config.json")).unwrap();
    assert!(config.contains("\"torch_dtype\": \"bfloat16\""), "{config}");
}

#[test]
fn models_of_other_shapes_are_refused_and_leave_nothing() {
    let models = Models::new();
    let other = models.path("other");
    std::fs::create_dir(&other).unwrap();
    let config = r#"{"model_type":"llama","hidden_size":32,"intermediate_size":64,"num_hidden_layers":1,
        "num_attention_heads":2,"vocab_size":64,"max_position_embeddings":64,"rms_norm_eps":1e-5}"#;
    std::fs::write(other.join("config.json"), config).unwrap();
    let model = Model::random(&other, 1).unwrap();
    fleetune_model::save(&other, &model, &other).unwrap();
    let refused = |text: &str| models.merge(text, 0).unwrap_err().to_string();
    let text = "{merge_method: task_arithmetic, base_model: base, models: [{model: other, parameters: {weight: 1}}]}";
    let message = refused(text);
    assert!(message.contains("other: tensor `model.embed_tokens.weight` [64, 32]"), "{message}");
    let text = "{merge_method: slerp, base_model: base, models: [{model: lora}],
        parameters: {t: [{filter: mlp, value: 1}]}}";
    let message = refused(text);
    assert!(
        message.contains("no filter of `t` fits tensor `model.embed_tokens.weight`"),
        "{message}"
    );
    let text = text.replace("model: lora", "model: lorax");
    assert!(refused(&text).contains("lorax"));
    let left = std::fs::read_dir(models.path("out")).unwrap();
    let left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| name == ".result.tmp"), "{left:?}");
}

#[test]
fn a_tied_model_merges_with_one_that_has_a_head_of_its_own() {
    let models = Models::new();
    let (embedding, head) = ("model.embed_tokens.weight", "lm_head.weight");
    let tied = models.path("tied");
    std::fs::create_dir(&tied).unwrap();
    for file in ["config.json", "tokenizer.json", "tokenizer_config.json"] {
        let text = std::fs::read_to_string(models.path("base").join(file)).unwrap();
        let text = text.replace("\"tie_word_embeddings\": false", "\"tie_word_embeddings\": true");
        std::fs::write(tied.join(file), text).unwrap();
    }
    let base = tensors(&models.path("base/model.safetensors"));
    let mut weights = base.clone();
    weights.remove(head);
    candle_core::safetensors::save(&weights, tied.join("model.safetensors")).unwrap();
    for (first, second) in [("tied", "base"), ("base", "tied")] {
        let text = format!(
            "{{merge_method: linear, parameters: {{weight: 0.5}}, models: [{{model: {first}}}, {{model: {second}}}]}}"
        );
        models.merge(&text, 0).unwrap();
        let expected = ((&base[head] + &base[embedding]).unwrap() * 0.5).unwrap();
        assert!(difference(&models.out()[head], &expected) < 1e-6, "{first}");
        let model = Model::load(&models.path("out")).unwrap();
        assert!(!model.spec().tie_word_embeddings, "{first}");
    }
}
