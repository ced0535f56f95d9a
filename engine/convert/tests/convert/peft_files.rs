//! Parts of PEFT's files beyond pairs for the text model: towers, rows of tokens, copies of tables and
//! scores. `tests/interop/whole_adapters.py` compares them with PEFT itself.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use candle_core::{Device, Tensor, safetensors};
use fleetune_convert::export::{FileType, export_adapter};
use fleetune_convert::merge::run::require_towers;
use fleetune_convert::merge::{Combination, CombineMethod, MajoritySign, merge};
use fleetune_model::adapter::{self, Adapter};
use fleetune_model::decode::ResidentAdapter;
use fleetune_model::{EMBEDDING, HEAD, Model, Result, SCORE, save_adapter};
use fleetune_shared::peft::Expression;
use fleetune_shared::recipe::{LoraInit, TargetModules};
use fleetune_shared::{AdapterConfig, MergeOnto, MergeOrder};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::fixture;
use crate::layouts::{SilentObserver, model};

const CONFIG: &str = "adapter_config.json";
const TENSORS: &str = "adapter_model.safetensors";
const ROWS: &str = "model.embed_tokens.token_adapter.trainable_tokens_delta";

fn wave(dims: &[usize]) -> Tensor {
    let values = (0..dims.iter().product()).map(|at: usize| (at as f32).sin() / 4.0);
    Tensor::from_vec(values.collect(), dims, &Device::Cpu).unwrap()
}

fn is_near(a: &Tensor, b: &Tensor) -> bool {
    (a - b).unwrap().abs().unwrap().max_all().unwrap().to_scalar::<f32>().unwrap() < 1e-5
}

fn weights(model: &Path) -> HashMap<String, Tensor> {
    safetensors::load(model.join("model.safetensors"), &Device::Cpu).unwrap()
}

pub(crate) fn json_of(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

pub(crate) fn set_keys(path: &Path, keys: &Value) {
    let mut all = json_of(path);
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    fs::write(path, all.to_string()).unwrap();
}

/// Attaches `adapter` to `base` and saves it, as a run does.
fn saved(base: &Path, adapter: Adapter) -> TempDir {
    let (mut model, config) = (Model::load(base).unwrap(), adapter.config().clone());
    model.attach(adapter).unwrap();
    let out = tempdir().unwrap();
    save_adapter(out.path(), &model, &config).unwrap();
    out
}

/// Returns a LoRA of `q_proj` with the rank 2 and the scaling 4, and with further keys and tensors.
pub(crate) fn lora(base: &Path, keys: &Value, more: &[(&str, Tensor)]) -> TempDir {
    let config = AdapterConfig {
        target_modules: TargetModules::Names(vec!["q_proj".into()]),
        init_lora_weights: LoraInit::NonZero,
        r: 2,
        ..AdapterConfig::default()
    };
    let spec = fleetune_model::spec_of(base).unwrap();
    let out = saved(base, Adapter::initialize(&spec, config, 1).unwrap());
    set_keys(&out.path().join(CONFIG), keys);
    let mut all = safetensors::load(out.path().join(TENSORS), &Device::Cpu).unwrap();
    all.extend(more.iter().map(|(name, it)| (format!("base_model.model.{name}"), it.clone())));
    safetensors::save(&all, out.path().join(TENSORS)).unwrap();
    out
}

pub(crate) fn merged(base: &Path, adapter: &Path) -> Result<TempDir> {
    let (folder, model, adapter) = (tempdir().unwrap(), base.into(), adapter.into());
    let (out, onto) = (folder.path().into(), MergeOnto::AsStored);
    merge(&MergeOrder { model, adapter, out, onto, other_base: false }, &mut SilentObserver)?;
    Ok(folder)
}

/// Returns the combination of an adapter with itself, in weights that add up to 1.
fn combined(folder: &Path, method: &str) -> TempDir {
    let how = Combination {
        method: CombineMethod::named(method).unwrap(),
        weights: vec![0.25, 0.75],
        density: None,
        majority_sign: MajoritySign::Total,
        svd_rank: None,
        seed: 0,
    };
    let (one, out) = (adapter::load(folder).unwrap(), tempdir().unwrap());
    adapter::write(out.path(), &how.of(&[one.clone(), one]).unwrap().adapter).unwrap();
    out
}

#[test]
#[ignore = "slow"]
fn pairs_of_towers_are_merged_also_after_training_and_combining() {
    let (conv, qkv) = ("model.visual.patch_embed.proj", "model.visual.blocks.0.attn.qkv");
    for (family, module, in_file) in [
        ("qwen3_5", qkv, qkv),
        ("qwen3_5", conv, conv),
        (
            "gemma3",
            "model.vision_tower.vision_model.encoder.layers.0.mlp.fc1",
            "vision_tower.encoder.layers.0.mlp.fc1",
        ),
        ("gemma4_unified", "model.embed_vision.patch_dense", "model.vision_embedder.patch_dense"),
    ] {
        let (folder, name) = (model(family), format!("{in_file}.weight"));
        let (base, old) = (folder.path(), &weights(folder.path())[&name]);
        let a = wave(&[&[2], &old.dims()[1..]].concat());
        let b = wave(&[vec![old.dims()[0], 2], vec![1; old.rank() - 2]].concat());
        let product = b.flatten_from(1).unwrap().matmul(&a.flatten_from(1).unwrap()).unwrap();
        let expected = (old + product.reshape(old.dims()).unwrap() * 4.0).unwrap();
        let keys = ["A", "B"].map(|half| format!("{module}.lora_{half}.weight"));
        let first = lora(base, &json!({}), &[(&keys[0], a), (&keys[1], b)]);
        let second = saved(base, adapter::load(first.path()).unwrap());
        let third = combined(second.path(), "cat");
        for adapter in [&first, &second, &third] {
            let out = merged(base, adapter.path()).unwrap();
            assert!(is_near(&weights(out.path())[&name], &expected), "{module}");
        }
        for config in [second, third].map(|it| json_of(&it.path().join(CONFIG))) {
            let whole = format!("^(?:{})$", config["target_modules"].as_str().unwrap());
            assert!(Expression::new("target_modules", &whole).unwrap().is_match(module).unwrap());
            assert_eq!(config["exclude_modules"], Value::Null);
            let class = (family == "qwen3_5").then_some("Qwen3_5ForConditionalGeneration");
            assert_eq!(config["auto_mapping"]["base_model_class"].as_str(), class);
        }
    }
}

#[test]
fn a_saved_module_of_a_tower_replaces_its_weight_if_it_fits() {
    let (base, name) = (model("qwen3_5"), "model.visual.merger.linear_fc1.weight");
    let keys = json!({"modules_to_save": ["merger.linear_fc1"]});
    let with = |dims| merged(base.path(), lora(base.path(), &keys, &[(name, wave(dims))]).path());
    assert!(is_near(&weights(with(&[16, 16]).unwrap().path())[name], &wave(&[16, 16])));
    assert!(with(&[8, 32]).unwrap_err().to_string().contains("do not fit the model's [16, 16]"));
}

#[test]
fn a_base_without_the_tower_of_an_adapter_is_refused_unless_allowed() {
    let (base, name) = (model("qwen3_5"), "model.visual.merger.linear_fc9.weight");
    let keys = json!({"modules_to_save": ["merger.linear_fc9"]});
    let trained = lora(base.path(), &keys, &[(name, wave(&[16, 16]))]);
    let out = tempdir().unwrap();
    let order = MergeOrder {
        model: base.path().into(),
        adapter: trained.path().into(),
        out: out.path().into(),
        onto: MergeOnto::AsStored,
        other_base: false,
    };
    let refused = require_towers(&order).unwrap_err().to_string();
    assert!(refused.contains("that no tower of this base has"), "{refused}");
    require_towers(&MergeOrder { other_base: true, ..order.clone() }).unwrap();

    // A job merges without that check.
    merge(&order, &mut SilentObserver).unwrap();
    assert!(!weights(out.path()).contains_key(name));
}

#[test]
fn adapters_of_experts_and_routers_are_combined() {
    for (family, method) in [("qwen3_moe", "svd"), ("gpt_oss", "cat")] {
        let (base, one) = (model(family), fixture(&format!("families/{family}/adapter")));
        let [expected, found] = [&one, combined(&one, method).path()]
            .map(|adapter| weights(merged(base.path(), adapter).unwrap().path()));
        assert!(expected.iter().all(|(name, it)| is_near(&found[name], it)), "{family}");
    }
}

#[test]
fn trained_rows_of_tokens_replace_those_of_the_base() {
    for (name, is_tied) in [("tiny-llama", false), ("tiny-llama-tied", true)] {
        let (base, rows) = (fixture(&format!("models/{name}")), wave(&[2, 64]));
        let folder =
            lora(&base, &json!({"trainable_token_indices": [5, 6]}), &[(ROWS, rows.clone())]);
        let (old, new) = (weights(&base), weights(merged(&base, folder.path()).unwrap().path()));
        let expected = old[EMBEDDING].slice_assign(&[5..7, 0..64], &rows).unwrap();
        assert!(is_near(&new[EMBEDDING], &expected));
        assert!(if is_tied { !new.contains_key(HEAD) } else { is_near(&new[HEAD], &old[HEAD]) });

        let shared = Model::load_for_generation(&base).unwrap();
        let adapter = adapter::load(folder.path()).unwrap();
        let bound = ResidentAdapter::bytes_of(&shared, &adapter);
        let bytes = ResidentAdapter::new(&shared, adapter).unwrap().bytes();
        assert!((4 * 512 * 64..=bound).contains(&bytes), "{bytes} of {bound}");
        let export = export_adapter(folder.path(), &base, &folder.path().join("a"), FileType::F32);
        assert!(export.unwrap_err().to_string().contains("`trainable_token_indices`"));
    }
}

#[test]
fn ids_that_do_not_fit_their_rows_are_named() {
    let base = fixture("models/tiny-llama");
    for (ids, part) in [
        (json!([5, 512]), "has the id 512"),
        (json!([5]), "has 1 ids and rows of [2, 64]"),
        (json!([5, -1]), "needs lists of ids"),
        (json!({"norm": [5, 6]}), "names `norm`"),
        (json!({"lm_head": [5, 6]}), "has no `lm_head.token_adapter"),
    ] {
        let folder =
            lora(&base, &json!({"trainable_token_indices": ids}), &[(ROWS, wave(&[2, 64]))]);
        let message = merged(&base, folder.path()).unwrap_err().to_string();
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn the_file_decides_which_saved_modules_there_are() {
    let (base, head) = (fixture("models/tiny-llama"), wave(&[512, 64]));
    let more = [
        (HEAD, head.clone()),
        ("lm_head.modules_to_save.weight", head.clone()),
        ("lm_head.original_module.weight", head.zeros_like().unwrap()),
        ("model.norm.weight", wave(&[64])),
    ];
    let folder = lora(&base, &json!({"modules_to_save": ["lm_head", "norm"]}), &more);
    let new = weights(merged(&base, folder.path()).unwrap().path());
    assert!(is_near(&new[HEAD], &head) && is_near(&new["model.norm.weight"], &wave(&[64])));
}

#[test]
fn a_reward_adapter_becomes_a_classifier_without_a_head() {
    let keys = json!({"task_type": "SEQ_CLS", "modules_to_save": ["classifier", "score"]});
    for base in ["models/tiny-llama", "models/tiny-llama-tied"].map(fixture) {
        let with =
            |labels| merged(&base, lora(&base, &keys, &[(SCORE, wave(&[labels, 64]))]).path());
        let out = with(1).unwrap();
        let (new, config) = (weights(out.path()), json_of(&out.path().join("config.json")));
        assert!(is_near(&new[SCORE], &wave(&[1, 64])) && !new.contains_key(HEAD));
        assert_eq!(config["architectures"][0], "LlamaForSequenceClassification");
        assert!(Model::load(out.path()).unwrap_err().to_string().contains("a whole reward model"));
        assert!(with(3).unwrap_err().to_string().contains("several labels"));
    }
}
