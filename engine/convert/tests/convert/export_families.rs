//! Headers and refusals of GGUF exports of the newer families. `tests/interop` runs them in llama.cpp.

use std::fs;

use fleetune_convert::export::{FileType, export_model};
use fleetune_data::gguf_header;
use fleetune_model::{Model, spec_of};
use fleetune_shared::GgufType;
use serde_json::{Value, json};

use crate::fixture;

/// Returns a folder with the model at `source`, a tokenizer, and `keys` in its configuration.
fn model(source: &str, keys: &Value) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (from, file) in [
        (source, "config.json"),
        (source, "model.safetensors"),
        ("models/tiny-llama", "tokenizer.json"),
        ("models/tiny-llama", "tokenizer_config.json"),
    ] {
        fs::write(folder.path().join(file), fs::read(fixture(from).join(file)).unwrap()).unwrap();
    }
    let path = folder.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    fs::write(path, config.to_string()).unwrap();
    folder
}

fn family(name: &str) -> tempfile::TempDir {
    model(&format!("families/{name}/model"), &json!({}))
}

#[test]
fn only_linear_layers_experts_and_tables_are_quantised() {
    use GgufType::{F16, F32, Q8_0};
    for (name, tensor, shape, kind) in [
        ("qwen3_5_moe", "blk.0.ffn_gate_inp.weight", &[4, 64][..], F32),
        ("qwen3_5_moe", "blk.0.ffn_gate_inp_shexp.weight", &[64], F32),
        ("qwen3_5_moe", "blk.0.ffn_up_exps.weight", &[4, 24, 64], Q8_0),
        ("qwen3_5_moe", "blk.0.ssm_conv1d.weight", &[64, 4], F32),
        ("granite_hybrid", "blk.0.ssm_norm.weight", &[1, 96], F32),
        ("granite_hybrid", "blk.0.ssm_out.weight", &[48, 96], Q8_0),
        ("gpt2", "position_embd.weight", &[256, 32], F32),
        ("gpt2", "blk.0.attn_qkv.weight", &[96, 32], Q8_0),
        ("gpt_neox", "output_norm.bias", &[32], F32),
        ("olmo2", "blk.0.attn_k_norm.weight", &[16], F32),
        ("phi", "output.bias", &[512], F32),
        ("gemma4", "per_layer_model_proj.weight", &[48, 64], F16),
        ("gemma4_moe", "blk.0.ffn_gate_up_exps.weight", &[4, 48, 64], Q8_0),
    ] {
        let folder = family(name);
        let out = folder.path().join("model.gguf");
        export_model(folder.path(), &out, FileType::Q8_0).unwrap();
        let header = gguf_header(&out).unwrap();
        let found = header.tensors.iter().find(|it| it.name == tensor).unwrap();
        assert_eq!((&found.shape[..], found.kind), (shape, kind), "{name}: {tensor}");
    }
}

#[test]
fn experts_stay_in_mxfp4_only_if_that_loses_nothing() {
    let bytes = |source: &str, kind| {
        let folder = model(&format!("families/{source}/model"), &json!({"swiglu_limit": 7}));
        export_model(folder.path(), &folder.path().join("model.gguf"), kind).unwrap().bytes.0
    };
    // 3 blocks of 4 experts with 3 matrices each; 32 values take 17 bytes instead of 64.
    let saved = 3 * 4 * 3 * (64 * 32) / 32 * (64 - 17);
    let packed = "formats/gpt_oss-mxfp4";
    assert_eq!(bytes("gpt_oss", FileType::F16) - bytes(packed, FileType::F16), saved);
    assert_eq!(bytes("gpt_oss", FileType::F32), bytes(packed, FileType::F32));
}

#[test]
fn models_that_llama_cpp_would_get_wrong_leave_no_file() {
    for (name, part) in [
        ("lfm3", "no architecture for model type `lfm3`; use `convert_hf_to_gguf.py` of a current"),
        ("apertus", "writes no GGUF file for model type `apertus`"),
        ("mellum", "writes no GGUF file"),
        ("muse_glimmer", "writes no GGUF file"),
        ("qwen4_moe", "no architecture for model type `qwen4_moe_text`"),
        ("gpt_oss", "`swiglu_limit`"),
        ("qwen3_moe", "plain MLPs in some blocks"),
    ] {
        let folder = family(name);
        let out = folder.path().join("new/model.gguf");
        let why = export_model(folder.path(), &out, FileType::F32).unwrap_err().to_string();
        assert!(why.contains(part), "{name}: {why}");
        assert!(!folder.path().join("new").exists());
    }
}

#[test]
fn an_export_of_a_newer_family_is_no_base() {
    let folder = family("granite");
    let out = folder.path().join("model.gguf");
    export_model(folder.path(), &out, FileType::F32).unwrap();
    let why = spec_of(&out).unwrap_err().to_string();
    assert!(why.contains("`granite` is not supported") && why.contains("safetensors"), "{why}");
}

#[test]
fn yarn_is_read_back() {
    let yarn = json!({"rope_type": "yarn", "rope_theta": 1e4, "factor": 4.0, "attention_factor": 1.3,
        "original_max_position_embeddings": 64});
    let folder = model("models/tiny-llama", &json!({"rope_parameters": yarn}));
    let out = folder.path().join("model.gguf");
    export_model(folder.path(), &out, FileType::F32).unwrap();
    let [plain, expected, found] =
        [&fixture("models/tiny-llama"), folder.path(), &out].map(|path| {
            let logits = Model::load(path).unwrap().logits(&[5, 90, 17, 300, 41, 8]).unwrap();
            logits.flatten_all().unwrap().to_vec1::<f32>().unwrap()
        });
    let distance =
        |other: &[f32]| expected.iter().zip(other).map(|(a, b)| (a - b).abs()).fold(0.0, f32::max);
    assert!(distance(&found) < 1e-3 * distance(&plain));
}
