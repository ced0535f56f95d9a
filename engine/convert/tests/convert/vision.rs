//! Merges and exports of the models in `tests/fixtures/vision`.

use std::fs;

use candle_core::{Device, Tensor, safetensors};
use fleetune_convert::export::mmproj::Mmproj;
use fleetune_convert::export::{FileType, export_model};
use fleetune_data::gguf_header;
use fleetune_shared::GgufValue;
use serde_json::json;

use crate::fixture;
use crate::peft_files::{json_of, merged};

/// Each family that has an mmproj, with its projector and a tensor that is special to it.
const PROJECTORS: [(&str, &str, &str, &[usize]); 8] = [
    ("gemma3", "gemma3", "mm.input_projection.weight", &[24, 48]),
    ("gemma4", "gemma4v", "v.blk.1.attn_q.input_max", &[1]),
    ("gemma4_large", "gemma4v", "v.std_scale", &[24]),
    ("idefics3", "idefics3", "mm.model.fc.weight", &[48, 96]),
    ("mistral3", "pixtral", "v.token_embd.img_break", &[48]),
    ("qwen2_5_vl", "qwen2.5vl_merger", "v.blk.2.attn_v.bias", &[24]),
    ("qwen3_5", "qwen3vl_merger", "v.patch_embd.weight.1", &[24, 3, 4, 4]),
    ("qwen3_vl", "qwen3vl_merger", "v.deepstack.2.fc2.weight", &[48, 96]),
];

#[test]
#[ignore = "slow"]
fn every_pair_of_an_adapter_changes_one_published_tensor() {
    for family in PROJECTORS.map(|it| it.0).into_iter().chain(["gemma4_unified"]) {
        let at = |name: &str| fixture(&format!("vision/{family}/{name}"));
        let out = merged(&at("model"), &at("tower.init")).unwrap();
        let old = safetensors::load(at("model/model.safetensors"), &Device::Cpu).unwrap();
        let new = safetensors::load(out.path().join("model.safetensors"), &Device::Cpu).unwrap();
        let pairs = safetensors::load(at("tower.init/adapter_model.safetensors"), &Device::Cpu);
        let values = |it: &candle_core::Tensor| it.flatten_all().unwrap().to_vec1::<f32>().unwrap();
        let changed = old.iter().filter(|(name, it)| values(&new[*name]) != values(it));
        assert_eq!(new.len(), old.len(), "{family}");
        assert_eq!(2 * changed.count(), pairs.unwrap().len(), "{family}");
    }
}

#[test]
fn a_merged_model_has_the_image_settings_of_its_adapter() {
    // Gemma 4's are in the processor's file, which transformers would prefer to the adapter's.
    let base = fixture("vision/gemma4/model");
    let adapter = tempfile::tempdir().unwrap();
    for name in ["adapter_config.json", "adapter_model.safetensors"] {
        let content = fs::read(fixture("vision/gemma4/frozen.init").join(name)).unwrap();
        fs::write(adapter.path().join(name), content).unwrap();
    }
    let mut settings = json_of(&base.join("processor_config.json"))["image_processor"].take();
    settings["max_soft_tokens"] = json!(140);
    fs::write(adapter.path().join("preprocessor_config.json"), settings.to_string()).unwrap();
    let out = merged(&base, adapter.path()).unwrap();
    assert_eq!(json_of(&out.path().join("preprocessor_config.json")), settings);
    let mmproj = Mmproj::prepare(out.path()).unwrap().unwrap();
    assert_eq!(mmproj.flags()[2..], ["--image-max-tokens", "140"]);
}

#[test]
fn an_mmproj_has_the_names_of_llama_cpp() {
    let folder = tempfile::tempdir().unwrap();
    let out = Mmproj::path_beside(&folder.path().join("model.gguf"));
    assert!(out.ends_with("mmproj-model.gguf"));
    for (family, projector, tensor, shape) in PROJECTORS {
        let mmproj = Mmproj::prepare(&fixture(&format!("vision/{family}/model"))).unwrap().unwrap();
        mmproj.write(&out, FileType::Q4KM).unwrap();
        let header = gguf_header(&out).unwrap();
        assert_eq!(header.metadata["clip.projector_type"].as_str(), Some(projector));
        let shape_of =
            |name: &str| &header.tensors.iter().find(|it| it.name == name).unwrap().shape;
        assert_eq!(shape_of(tensor), shape, "{family}");
        assert_eq!(shape_of("v.patch_embd.weight")[..2], [24, 3], "{family}");
        assert_eq!(shape_of("v.blk.0.attn_out.weight"), &[24, 24], "{family}");
    }
    let refused = Mmproj::prepare(&fixture("vision/gemma4_unified/model")).unwrap_err();
    assert!(refused.to_string().contains("Gemma 4 12B"), "{refused}");
    assert!(Mmproj::prepare(&fixture("models/tiny-llama")).unwrap().is_none());
}

/// transformers starts with these bounds, and saves them.
#[test]
fn an_mmproj_keeps_the_infinite_bound_of_a_clamp() {
    let (base, folder) = (fixture("vision/gemma4/model"), tempfile::tempdir().unwrap());
    for name in ["config.json", "processor_config.json"] {
        fs::write(folder.path().join(name), fs::read(base.join(name)).unwrap()).unwrap();
    }
    let mut tensors = safetensors::load(base.join("model.safetensors"), &Device::Cpu).unwrap();
    let name = "model.vision_tower.encoder.layers.0.self_attn.q_proj.input_max";
    let out = folder.path().join("mmproj.gguf");
    let mut export = |bound: f32| {
        tensors.insert(name.to_owned(), Tensor::new(bound, &Device::Cpu).unwrap()).unwrap();
        safetensors::save(&tensors, folder.path().join("model.safetensors")).unwrap();
        Mmproj::prepare(folder.path()).unwrap().unwrap().write(&out, FileType::F32)
    };
    export(f32::INFINITY).unwrap();
    let infinity = f32::INFINITY.to_le_bytes();
    assert!(fs::read(&out).unwrap().as_chunks::<4>().0.contains(&infinity));
    let refused = export(f32::NAN).unwrap_err().to_string();
    assert!(refused.contains(name), "{refused}");
}

#[test]
fn the_text_of_qwen_has_the_axes_of_its_positions() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("model.gguf");
    for (family, architecture, sections, deepstack) in [
        ("qwen2_5_vl", "qwen2vl", [1, 2, 3, 0], None),
        ("qwen3_vl", "qwen3vl", [4, 2, 2, 0], Some(2)),
    ] {
        export_model(&fixture(&format!("vision/{family}/model")), &out, FileType::F32).unwrap();
        let keys = gguf_header(&out).unwrap().metadata;
        let key = |name: &str| keys.get(&format!("{architecture}.{name}"));
        let Some(GgufValue::Array(found)) = key("rope.dimension_sections") else {
            panic!("{family}")
        };
        assert_eq!(found.iter().filter_map(GgufValue::as_u64).collect::<Vec<_>>(), sections);
        assert_eq!(key("n_deepstack_layers").and_then(GgufValue::as_u64), deepstack);
    }
}
