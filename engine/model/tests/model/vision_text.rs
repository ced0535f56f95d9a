//! The text parts of the models in `tests/fixtures/vision`, and the names of their adapters.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use candle_core::{DType, Device, safetensors};
use fleetune_data::Row;
use fleetune_model::{Model, WeightFiles, adapter, save, save_adapter, spec_of};
use fleetune_spec::peft::{AdapterTargets, ModuleKind};
use fleetune_spec::{AdapterConfig, ModelSpec, Recipe};
use fleetune_test_support::VISION_FAMILIES;
use serde_json::{Value, json};

use crate::gradients::attach;
use crate::{batch, fixture, max_abs, tensors};

const NEW_NAMES: [&str; 3] = ["idefics3", "qwen2_5_vl", "qwen3_vl"];
const TENSORS: &str = "adapter_model.safetensors";

fn json_of(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

fn config_of(family: &str) -> Value {
    json_of(&fixture(&format!("vision/{family}/model/config.json")))
}

fn spec(config: &Value) -> ModelSpec {
    ModelSpec::from_hf_config(&config.to_string()).unwrap()
}

fn base(family: &str) -> Model {
    Model::load(&fixture(&format!("vision/{family}/model"))).unwrap()
}

fn keys_of(file: &Path) -> BTreeSet<String> {
    safetensors::load(file, &Device::Cpu).unwrap().into_keys().collect()
}

#[test]
fn a_row_without_images_has_the_loss_of_peft() {
    for family in VISION_FAMILIES {
        let reference = tensors(&format!("vision/{family}/reference.safetensors"));
        let read = |name: &str| {
            let values = reference[&format!("rows.1.{name}")].flatten_all().unwrap();
            values.to_dtype(DType::I64).unwrap().to_vec1::<i64>().unwrap()
        };
        let input_ids = read("input_ids").into_iter().map(|id| id as u32).collect();
        let rows = [Row { input_ids, labels: read("labels") }];
        let labelled = rows[0].labels[1..].iter().filter(|label| **label >= 0).count();
        let facts = json_of(&fixture(&format!("vision/{family}/reference.json")));
        let expected = facts["frozen"]["first_text_row_loss"].as_f64().unwrap();

        let mut model = base(family);
        let frozen = adapter::load(&fixture(&format!("vision/{family}/frozen.init"))).unwrap();
        model.attach(frozen).unwrap();
        let loss = model.smoothed_loss(&batch(&rows), 0.0).unwrap() / labelled as f64;
        assert!((loss / expected - 1.0).abs() < 1e-4, "{family}: {loss}, not {expected}");
    }
}

#[test]
fn adapters_are_saved_under_the_names_of_peft() {
    for family in VISION_FAMILIES {
        for name in ["frozen.init", "tower.init"] {
            let folder = fixture(&format!("vision/{family}/{name}"));
            let loaded = adapter::load(&folder).unwrap();
            let config = loaded.config().clone();
            let copy = tempfile::tempdir().unwrap();
            adapter::write(copy.path(), &loaded).unwrap();
            let mut model = base(family);
            model.attach(loaded).unwrap();
            let out = tempfile::tempdir().unwrap();
            save_adapter(out.path(), &model, &config).unwrap();
            for written in [copy.path(), out.path()] {
                let keys = keys_of(&written.join(TENSORS));
                assert_eq!(keys, keys_of(&folder.join(TENSORS)), "{family} {name}");
                adapter::load(written).unwrap();
            }
        }
    }
}

#[test]
fn a_recipe_selects_the_text_of_idefics3_and_peft_no_more() {
    for targets in [
        "[q_proj]",
        "[model.text_model.layers.0.self_attn.q_proj]",
        "'.*text_model.*q_proj'",
        "'.*(text|vision).*q_proj'",
        "'.*language_model.*q_proj'",
    ] {
        let mut model = base("idefics3");
        let recipe = format!(
            "model_name_or_path: m\ndataset_name: d\ntarget_modules: {targets}\n\
             rank_pattern: {{text_model.layers.0.self_attn.q_proj: 3}}"
        );
        let method = &Recipe::read(&recipe).unwrap().method;
        let config = AdapterConfig::of(method, model.spec(), "m").unwrap();
        attach(&mut model, &config);
        let out = tempfile::tempdir().unwrap();
        save_adapter(out.path(), &model, &config).unwrap();
        adapter::load(out.path()).unwrap();

        let first = "model.text_model.layers.0.self_attn.q_proj";
        let saved = safetensors::load(out.path().join(TENSORS), &Device::Cpu).unwrap();
        assert_eq!(saved[&format!("base_model.model.{first}.lora_A.weight")].dims(), [3, 48]);
        // As PEFT does, this compares the file's patterns with the names in transformers.
        let keys = json_of(&out.path().join("adapter_config.json"));
        let in_peft = AdapterTargets::of(&AdapterConfig::read(&keys.to_string()).unwrap()).unwrap();
        let tower = "model.vision_model.encoder.layers.0.self_attn.q_proj";
        assert!(in_peft.matches(first, ModuleKind::Linear).unwrap(), "{targets}");
        assert!(!in_peft.matches(tower, ModuleKind::Linear).unwrap(), "{targets}");
        assert_eq!(keys["rank_pattern"], json!({"text_model.layers.0.self_attn.q_proj": 3}));
        assert_eq!(keys["auto_mapping"]["base_model_class"], "Idefics3ForConditionalGeneration");
    }
}

#[test]
fn a_saved_model_keeps_its_tower_names_and_processor() {
    for family in NEW_NAMES {
        let folder = fixture(&format!("vision/{family}/model"));
        let out = tempfile::tempdir().unwrap();
        save(out.path(), &base(family), &folder).unwrap();
        let file = "model.safetensors";
        assert_eq!(keys_of(&out.path().join(file)), keys_of(&folder.join(file)), "{family}");
        assert_eq!(spec_of(out.path()).unwrap(), spec_of(&folder).unwrap());
        assert!(out.path().join("preprocessor_config.json").is_file());
    }
}

#[test]
fn published_forms_of_configurations_are_read() {
    // Qwen2.5-VL as transformers 4.57 saves it: nested, and tied only in the text part.
    let mut flat = config_of("qwen2_5_vl");
    flat["tie_word_embeddings"] = json!(true);
    for inner in ["qwen2_5_vl", "qwen2_5_vl_text"] {
        let mut nested =
            json!({"model_type": "qwen2_5_vl", "tie_word_embeddings": false, "text_config": flat});
        nested["text_config"]["model_type"] = json!(inner);
        assert_eq!(spec(&nested), spec(&flat));
    }
    assert_eq!(spec(&flat).rope_scaling, None);

    // SmolVLM2 2.2B leaves out its heads, and has a pad token beyond its vocabulary.
    let smol = spec(&json!({"model_type": "smolvlm", "pad_token_id": 128_002, "text_config": {
        "model_type": "llama", "hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 24,
        "vocab_size": 49280, "pad_token_id": 2}}));
    assert_eq!((smol.num_attention_heads, smol.num_key_value_heads, smol.head_dim), (32, 32, 64));
    assert_eq!(smol.pad_token_id, Some(2));
    assert_eq!(smol.published_name("model.norm.weight"), "model.text_model.norm.weight");
}

#[test]
fn experts_of_qwen3_vl_are_read_in_both_layouts() {
    let mut config = config_of("qwen3_vl");
    config["model_type"] = json!("qwen3_vl_moe");
    let experts = json!({"model_type": "qwen3_vl_moe_text", "num_experts": 4, "num_experts_per_tok": 2,
        "moe_intermediate_size": 8});
    config["text_config"].as_object_mut().unwrap().extend(experts.as_object().unwrap().clone());
    let stacked = |rows: usize, width: usize| {
        let values = (0..4 * rows * width).map(|at| at as f32).collect();
        candle_core::Tensor::from_vec(values, (4, rows, width), &Device::Cpu).unwrap()
    };
    for is_transposed in [false, true] {
        let mut weights = tensors("vision/qwen3_vl/model/model.safetensors");
        weights.retain(|name, _| !(name.contains("language_model") && name.contains(".mlp.")));
        for block in 0..3 {
            let name = |leaf: &str| format!("model.language_model.layers.{block}.mlp.{leaf}");
            weights.insert(name("gate.weight"), stacked(1, 48).squeeze(1).unwrap());
            for (leaf, all) in [("gate_up_proj", stacked(16, 48)), ("down_proj", stacked(48, 8))] {
                let all = if is_transposed { all.t().unwrap().contiguous().unwrap() } else { all };
                weights.insert(name(&format!("experts.{leaf}")), all);
            }
        }
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("config.json"), config.to_string()).unwrap();
        safetensors::save(&weights, folder.path().join("model.safetensors")).unwrap();
        let files = WeightFiles::open(folder.path()).unwrap();
        let found = files.read("model.layers.1.mlp.experts.down_proj").unwrap();
        assert_eq!(max_abs(&found, &stacked(48, 8).reshape((192, 8)).unwrap()), 0.0);
    }
}
