//! Merged models, compared with PEFT's merged weights and logits, and with base + adapter.

use std::collections::HashMap;
use std::path::Path;

use candle_core::{D, DType, Device, IndexOp, Tensor};
use fleetune_convert::export::{FileType, export_model};
use fleetune_convert::merge::{
    Combination, CombineMethod, CombineOrder, MajoritySign, combine_adapters, merge,
};
use fleetune_model::adapter;
use fleetune_model::generate::Generator;
use fleetune_model::generate::generator::load_generator_by;
use fleetune_model::save_adapter;
use fleetune_model::{Model, ModelFingerprint};
use fleetune_shared::{MergeOnto, MergeOrder, TrainSummary, TrainerEvent};
use fleetune_train::Observer;

use crate::fixture;

fn tensors(path: &Path) -> HashMap<String, Tensor> {
    candle_core::safetensors::load(path, &Device::Cpu).unwrap()
}

fn max_abs(a: &Tensor, b: &Tensor) -> f32 {
    let difference = (a - b).unwrap().abs().unwrap().flatten_all().unwrap();
    difference.max(0).unwrap().to_scalar().unwrap()
}

struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

fn merged(model: &Path, out: &Path) -> TrainSummary {
    let adapter = fixture("merge/lora.adapter");
    let order = MergeOrder {
        model: model.into(),
        adapter,
        out: out.into(),
        onto: MergeOnto::AsStored,
        other_base: false,
    };
    merge(&order, &mut SilentObserver).unwrap()
}

#[test]
fn weights_and_logits_are_those_of_peft() {
    let out = tempfile::tempdir().unwrap();
    let summary = merged(&fixture("models/tiny-llama"), out.path());
    assert!(summary.merge_logit_difference.unwrap() < 1e-4);

    let (found, expected) = (
        tensors(&out.path().join("model.safetensors")),
        tensors(&fixture("merge/lora.merged.safetensors")),
    );
    assert_eq!(found.len(), expected.len());
    for (name, expected) in expected {
        let difference = max_abs(&found[&name], &expected);
        assert!(difference < 1e-5, "{name}: {difference}");
    }

    let logits = tensors(&fixture("merge/lora.logits.safetensors"));
    let model = Model::load(out.path()).unwrap();
    for row in 0..2 {
        let mask = logits["attention_mask"].i(row).unwrap().to_vec1::<i64>().unwrap();
        let length = mask.iter().filter(|m| **m == 1).count();
        let ids = logits["input_ids"].i((row, ..length)).unwrap().to_vec1::<i64>().unwrap();
        let ids: Vec<u32> = ids.into_iter().map(|id| id as u32).collect();
        for key in ["logits_merged", "logits_adapter"] {
            let expected = logits[key].i((row, ..length)).unwrap();
            let difference = max_abs(&model.logits(&ids).unwrap().to_cpu().unwrap(), &expected);
            assert!(difference < 1e-4, "{key} {row}: {difference}");
        }
    }
    for file in ["config.json", "tokenizer.json", "tokenizer_config.json", "report.json"] {
        assert!(out.path().join(file).exists(), "{file}");
    }
}

#[test]
fn a_base_of_16_bits_stays_one() {
    let (base, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for name in ["config.json", "tokenizer.json"] {
        std::fs::copy(fixture("models/tiny-llama").join(name), base.path().join(name)).unwrap();
    }
    let halved = tensors(&fixture("models/tiny-llama/model.safetensors"))
        .into_iter()
        .map(|(name, value)| (name, value.to_dtype(DType::BF16).unwrap()))
        .collect();
    candle_core::safetensors::save(&halved, base.path().join("model.safetensors")).unwrap();

    let summary = merged(base.path(), out.path());
    assert!(summary.merge_logit_difference.unwrap() > 0.0);
    let found = tensors(&out.path().join("model.safetensors"));
    assert!(found.values().all(|value| value.dtype() == DType::BF16));
    let config = std::fs::read_to_string(out.path().join("config.json")).unwrap();
    assert!(config.contains("\"torch_dtype\": \"bfloat16\""), "{config}");
}

#[test]
fn an_adapter_of_another_model_leaves_nothing() {
    let (base, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config = r#"{"model_type":"llama","hidden_size":32,"intermediate_size":64,"num_hidden_layers":1,
        "num_attention_heads":2,"vocab_size":64,"max_position_embeddings":64,"rms_norm_eps":1e-5}"#;
    std::fs::write(base.path().join("config.json"), config).unwrap();
    let model = Model::random(base.path(), 1).unwrap();
    let other = tempfile::tempdir().unwrap();
    fleetune_model::save(other.path(), &model, base.path()).unwrap();
    let order = MergeOrder {
        model: other.path().into(),
        adapter: fixture("merge/lora.adapter"),
        out: out.path().into(),
        onto: MergeOnto::AsStored,
        other_base: false,
    };
    let refused = merge(&order, &mut SilentObserver).unwrap_err().to_string();
    assert!(refused.contains("was it trained on another base?"), "{refused}");
    assert_eq!(std::fs::read_dir(out.path()).unwrap().count(), 0);
}

/// Compares every adapter type with the weights and logits of PEFT's `merge_and_unload`
/// (`tests/fixtures/make_merges.py`).
#[test]
fn every_kind_is_merged_as_peft_merges_it() {
    for kind in ["rslora", "lora_patterns", "dora", "ia3"] {
        let out = tempfile::tempdir().unwrap();
        let order = MergeOrder {
            model: fixture("models/tiny-llama"),
            adapter: fixture("adapters").join(kind),
            out: out.path().into(),
            onto: MergeOnto::Float32,
            other_base: false,
        };
        let summary = merge(&order, &mut SilentObserver).unwrap();
        assert!(summary.merge_logit_difference.unwrap() < 1e-4, "{kind}: {summary:?}");
        let found = tensors(&out.path().join("model.safetensors"));
        let expected = tensors(&fixture(&format!("merge/{kind}.merged.safetensors")));
        assert!(expected.len() >= 7);
        for (name, expected) in expected {
            let difference = max_abs(&found[&name], &expected);
            assert!(difference < 1e-5, "{kind} {name}: {difference}");
        }
        let logits = tensors(&fixture(&format!("merge/{kind}.logits.safetensors")));
        let ids = logits["input_ids"].to_vec1::<i64>().unwrap();
        let ids: Vec<u32> = ids.into_iter().map(|id| id as u32).collect();
        let model = Model::load(out.path()).unwrap();
        let difference = max_abs(&model.logits(&ids).unwrap().to_cpu().unwrap(), &logits["logits"]);
        assert!(difference < 1e-4, "{kind}: {difference}");
        let origin = std::fs::read_to_string(out.path().join("origin.json")).unwrap();
        assert!(origin.contains("\"onto\": \"float32\""), "{origin}");
    }
}

/// QLoRA trains on the dequantized base, which differs from the stored base by the quantization
/// error.
#[test]
fn merge_can_use_the_dequantized_4bit_base() {
    let onto = |onto| {
        let out = tempfile::tempdir().unwrap();
        let order = MergeOrder {
            model: fixture("models/tiny-llama"),
            adapter: fixture("merge/lora.adapter"),
            out: out.path().into(),
            onto,
            other_base: false,
        };
        let summary = merge(&order, &mut SilentObserver).unwrap();
        (summary.merge_logit_difference.unwrap(), tensors(&out.path().join("model.safetensors")))
    };
    let (_, plain) = onto(MergeOnto::AsStored);
    let (difference, four) = onto(MergeOnto::Dequantized4bit { fp4: false, double: true });
    assert!(difference < 1e-4, "{difference}");
    let apart = |name: &str| max_abs(&plain[name], &four[name]);
    assert!(apart("model.layers.0.mlp.up_proj.weight") > 1e-4);
    assert_eq!(apart("lm_head.weight"), 0.0, "only the blocks' linear layers are quantised");
    let (_, halves) = onto(MergeOnto::Bfloat16);
    assert!(halves.values().all(|value| value.dtype() == DType::BF16));
}

/// Merges an adapter with LoRA on the embedding and a fully trained head, into a base with an
/// untied or a tied head.
#[test]
fn tied_embedding_is_untied() {
    let init = fixture("train/tiny-llama/embed_lora.init");
    for (base, tied) in [("tiny-llama", false), ("tiny-llama-tied", true)] {
        let out = tempfile::tempdir().unwrap();
        let order = MergeOrder {
            model: fixture("models").join(base),
            adapter: init.clone(),
            out: out.path().into(),
            onto: MergeOnto::AsStored,
            other_base: false,
        };
        let summary = merge(&order, &mut SilentObserver).unwrap();
        assert!(summary.merge_logit_difference.unwrap() < 1e-4, "{base}: {summary:?}");
        let found = tensors(&out.path().join("model.safetensors"));
        assert_eq!(found["lm_head.weight"].dim(D::Minus1).unwrap(), 64);
        let config = std::fs::read_to_string(out.path().join("config.json")).unwrap();
        assert!(config.contains("\"tie_word_embeddings\": false"), "{tied}: {config}");
    }
}

/// Saves `merge/lora.adapter` to `out` with the fingerprint of `base`, as training does.
fn marked(base: &Path, out: &Path) {
    let mut model = Model::load(base).unwrap();
    model.fingerprint = Some(ModelFingerprint::of(base).unwrap());
    let adapter = adapter::load(&fixture("merge/lora.adapter")).unwrap();
    let config = adapter.config().clone();
    model.attach(adapter).unwrap();
    std::fs::create_dir(out).unwrap();
    save_adapter(out, &model, &config).unwrap();
}

#[test]
fn an_adapter_knows_its_base_in_every_form_and_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let base = fixture("models/tiny-llama");
    let stranger = at("stranger");
    std::fs::create_dir(&stranger).unwrap();
    fleetune_model::save(&stranger, &Model::random(&base, 7).unwrap(), &base).unwrap();
    marked(&base, &at("adapter"));
    let adapter = adapter::load(&at("adapter")).unwrap();

    for kind in FileType::ALL {
        let form = at(&format!("{}.gguf", kind.name()));
        export_model(&base, &form, kind).unwrap();
        assert_eq!(adapter.base_mismatch(&form).unwrap(), None, "{}", kind.name());
        let other = at(&format!("other-{}.gguf", kind.name()));
        export_model(&stranger, &other, kind).unwrap();
        assert!(adapter.base_mismatch(&other).unwrap().is_some(), "{}", kind.name());
    }
    let unmarked = adapter::load(&fixture("merge/lora.adapter")).unwrap();
    assert_eq!(unmarked.base_mismatch(&stranger).unwrap(), None);

    let order = |model: &Path, other_base| MergeOrder {
        model: model.into(),
        adapter: at("adapter"),
        out: at("merged"),
        onto: MergeOnto::AsStored,
        other_base,
    };
    merge(&order(&base, false), &mut SilentObserver).unwrap();
    std::fs::remove_dir_all(at("merged")).unwrap();
    let refused = merge(&order(&stranger, false), &mut SilentObserver).unwrap_err().to_string();
    assert!(refused.contains("trained on another base"), "{refused}");
    assert!(refused.contains("--allow-other-base"), "{refused}");
    assert_eq!(std::fs::read_dir(at("merged")).unwrap().count(), 0);
    merge(&order(&stranger, true), &mut SilentObserver).unwrap();

    // A base with slightly changed weights counts as another base.
    let moved = at("moved");
    let scaled = Model::load(&base).unwrap();
    std::fs::create_dir(&moved).unwrap();
    fleetune_model::save(&moved, &scaled, &base).unwrap();
    assert_eq!(adapter.base_mismatch(&moved).unwrap(), None);
    let file = moved.join("model.safetensors");
    let mut weights = tensors(&file);
    let name = "model.layers.0.mlp.up_proj.weight";
    weights.insert(name.into(), (&weights[name] * 1.0001).unwrap());
    candle_core::safetensors::save(&weights, &file).unwrap();
    assert!(adapter.base_mismatch(&moved).unwrap().is_some());

    // So it does in another float type, unless only the rounding differs.
    for (factor, is_other) in [(1.0_f64, false), (1.05, true)] {
        let mut halved = weights.clone();
        halved.insert(name.into(), (&weights[name] * factor).unwrap());
        halved.values_mut().for_each(|it| *it = it.to_dtype(DType::F16).unwrap());
        candle_core::safetensors::save(&halved, &file).unwrap();
        assert_eq!(adapter.base_mismatch(&moved).unwrap().is_some(), is_other, "{factor}");
        let found = ModelFingerprint::of(&moved).unwrap();
        assert!(adapter.base().unwrap().is_related_in_other_type(&found), "{factor}");
    }

    let trained = at("adapter");
    Generator::load(&base, Some(&trained)).unwrap();
    let bare = Generator::load(&stranger, None).unwrap();
    for refused in [Generator::load(&stranger, Some(&trained)), bare.with_adapter(Some(&trained))] {
        assert!(refused.err().unwrap().to_string().contains("--allow-other-base"));
    }
    let allowing = load_generator_by(&stranger, None, true, || Model::load(&stranger)).unwrap();
    allowing.with_adapter(Some(&trained)).unwrap();
}

#[test]
fn adapters_of_two_bases_are_not_combined_by_mistake() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let base = fixture("models/tiny-llama");
    std::fs::create_dir(at("stranger")).unwrap();
    fleetune_model::save(&at("stranger"), &Model::random(&base, 7).unwrap(), &base).unwrap();
    for (base, adapter) in [(&base, "mine"), (&base, "too"), (&at("stranger"), "other")] {
        marked(base, &at(adapter));
    }
    let combine = |second: &str, other_base| {
        let combination = Combination {
            method: CombineMethod::named("linear").unwrap(),
            weights: vec![0.5, 0.5],
            density: None,
            majority_sign: MajoritySign::Total,
            svd_rank: None,
            seed: 1,
        };
        let adapters = vec![at("mine"), at(second)];
        let order = CombineOrder { adapters, combination, other_base, out: at("combined") };
        combine_adapters(&order).map(|_| adapter::load(&at("combined")).unwrap())
    };
    let refused = combine("other", false).unwrap_err().to_string();
    assert!(refused.contains("other: was trained on another base"), "{refused}");
    assert!(combine("other", true).unwrap().base().is_none());
    assert_eq!(combine("too", false).unwrap().base(), Some(&ModelFingerprint::of(&base).unwrap()));
}

/// A copy of `from` in `to`, with some keys of one of its files changed.
fn copied(from: &Path, to: &Path, file: &str, keys: &[(&str, serde_json::Value)]) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        std::fs::write(to.join(path.file_name().unwrap()), std::fs::read(&path).unwrap()).unwrap();
    }
    let path = to.join(file);
    let mut config = json(&path);
    keys.iter().for_each(|(key, value)| config[*key] = value.clone());
    std::fs::write(path, config.to_string()).unwrap();
}

fn json(path: &Path) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Three tokens were added before training, and PEFT stored the tables: trained whole, or as they were.
#[test]
fn an_adapter_of_a_grown_vocabulary_brings_it_along() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let tables = ["model.embed_tokens.weight", "lm_head.weight"];
    for (base, saved) in [("tiny-llama", true), ("tiny-llama", false), ("tiny-llama-tied", false)] {
        let name = format!("{base}-{saved}");
        let modules =
            if saved { serde_json::json!(["embed_tokens", "lm_head"]) } else { ().into() };
        let (adapter, base) = (at(&name), fixture("models").join(base));
        let config = [("modules_to_save", modules)];
        copied(&fixture("merge/lora.adapter"), &adapter, "adapter_config.json", &config);
        let own = tensors(&base.join("model.safetensors"));
        let file = adapter.join("adapter_model.safetensors");
        let mut weights = tensors(&file);
        let grown = |name: &str| {
            let table = own.get(name).unwrap_or(&own[tables[0]]);
            Tensor::cat(&[table, &table.i(7..10).unwrap()], 0).unwrap()
        };
        for name in tables {
            weights.insert(format!("base_model.model.{name}"), grown(name));
        }
        candle_core::safetensors::save(&weights, &file).unwrap();
        std::fs::copy(base.join("tokenizer.json"), adapter.join("tokenizer.json")).unwrap();

        let out = at(&format!("{name}-merged"));
        let order = MergeOrder {
            model: base.clone(),
            adapter: adapter.clone(),
            out: out.clone(),
            onto: MergeOnto::AsStored,
            other_base: false,
        };
        let summary = merge(&order, &mut SilentObserver).unwrap();
        assert!(summary.merge_logit_difference.unwrap() < 1e-4, "{name}: {summary:?}");
        assert_eq!(json(&out.join("config.json"))["vocab_size"], 515, "{name}");
        let found = tensors(&out.join("model.safetensors"));
        assert_eq!(max_abs(&found[tables[0]], &grown(tables[0])), 0.0, "{name}");
        assert_eq!(found.contains_key(tables[1]), !base.ends_with("tiny-llama-tied"), "{name}");
        // The new tokens are asked like any other.
        let model = Model::load(&out).unwrap();
        let answers = |id| model.logits(&[1, id]).unwrap().to_cpu().unwrap();
        assert_eq!(max_abs(&answers(512), &answers(7)), 0.0, "{name}");
        assert!(Generator::load(&base, Some(&adapter)).is_ok());

        weights.remove(&format!("base_model.model.{}", tables[0]));
        candle_core::safetensors::save(&weights, &file).unwrap();
        let refused = merge(&order, &mut SilentObserver).unwrap_err().to_string();
        assert!(refused.contains("515 tokens, the model's has 512"), "{name}: {refused}");
        assert!(refused.contains("resize the base"), "{name}: {refused}");
    }
}

/// `<|im_end|>` (2) ends turns in the template, and the base's configuration names `<|endoftext|>` (0) alone.
#[test]
fn merged_model_lists_its_end_of_turn_token() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let eos = |name: &str| [("eos_token", serde_json::json!(name))];
    let end = [("eos_token_id", serde_json::json!(0))];
    copied(
        &fixture("models/tiny-llama"),
        &at("tokens"),
        "tokenizer_config.json",
        &eos("<|endoftext|>"),
    );
    copied(&at("tokens"), &at("config"), "config.json", &end);
    copied(&at("config"), &at("base"), "generation_config.json", &end);
    merged(&at("base"), &at("merged"));
    for file in ["generation_config.json", "config.json"] {
        let found = &json(&at("merged").join(file))["eos_token_id"];
        assert_eq!(found, &serde_json::json!([2, 0]), "{file}");
    }
    assert_eq!(json(&at("merged/tokenizer_config.json"))["eos_token"], "<|im_end|>");
    let gguf = at("base.gguf");
    export_model(&at("base"), &gguf, FileType::F32).unwrap();
    let exported = fleetune_data::Tokenizer::load(&gguf).unwrap();
    assert_eq!(exported.stop_ids(&fleetune_model::spec_of(&gguf).unwrap()), [0, 2]);

    // Where it is named already, nothing is touched.
    merged(&fixture("models/tiny-llama"), &at("plain"));
    for file in ["generation_config.json", "tokenizer_config.json"] {
        let before = fixture("models/tiny-llama").join(file);
        assert_eq!(json(&at("plain").join(file)), json(&before), "{file}");
    }
}

#[test]
fn a_tokenizer_that_cannot_name_the_end_is_reported() {
    let (base, tiny) = (tempfile::tempdir().unwrap(), fixture("models/tiny-llama"));
    assert_eq!(fleetune_model::stop_tokens_warning(&tiny), None);
    for (file, key) in [("tokenizer.json", "model"), ("tokenizer_config.json", "chat_template")] {
        copied(&tiny, base.path(), file, &[(key, "{% if".into())]);
        let _ = std::fs::remove_file(base.path().join("chat_template.jinja"));
        assert!(fleetune_model::stop_tokens_warning(base.path()).unwrap().contains(file));
    }
}

#[test]
fn the_file_of_sentence_piece_is_copied() {
    let (base, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for name in ["config.json", "model.safetensors"] {
        std::fs::copy(fixture("models/tiny-llama").join(name), base.path().join(name)).unwrap();
    }
    std::fs::write(base.path().join("tokenizer.model"), [10, 0, 255]).unwrap();
    merged(base.path(), out.path());
    assert_eq!(std::fs::read(out.path().join("tokenizer.model")).unwrap(), [10, 0, 255]);
}

#[test]
fn a_table_that_peft_tied_becomes_embedding_and_head() {
    let model = fixture("models/tiny-llama-tied");
    let embedding = "model.embed_tokens.weight";
    let table = (&tensors(&model.join("model.safetensors"))[embedding] * 1.25).unwrap();
    let merge_with = |names: &[&str]| {
        let (folder, out) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let config = r#"{"peft_type": "LORA", "target_modules": ["none"], "ensure_weight_tying": true,
            "modules_to_save": ["model.embed_tokens"]}"#;
        std::fs::write(folder.path().join("adapter_config.json"), config).unwrap();
        let saved = names.iter().map(|name| (format!("base_model.model.{name}"), table.clone()));
        let file = folder.path().join("adapter_model.safetensors");
        candle_core::safetensors::save(&saved.collect(), file).unwrap();
        let order = MergeOrder {
            model: model.clone(),
            adapter: folder.path().into(),
            out: out.path().into(),
            onto: MergeOnto::AsStored,
            other_base: false,
        };
        merge(&order, &mut SilentObserver).map(|_| tensors(&out.path().join("model.safetensors")))
    };
    let found = merge_with(&[embedding, "lm_head.weight"]).unwrap();
    assert_eq!(max_abs(&found[embedding], &table), 0.0);
    assert!(!found.contains_key("lm_head.weight"), "the head stays tied");
    let refused = merge_with(&[embedding]).unwrap_err().to_string();
    assert!(refused.contains("`ensure_weight_tying` is true, but"), "{refused}");
}
