//! Keys and files that published checkpoints have beside their weights.

use std::fs;

use fleetune_model::spec_of;
use serde_json::json;

use crate::layouts::model;
use crate::peft_files::{json_of, lora, merged, set_keys};

#[test]
fn a_merged_model_names_no_code_that_it_lacks() {
    let base = model("nemotron_h");
    let keys = json!({"auto_map": {"AutoConfig": "configuration.Config"}});
    set_keys(&base.path().join("config.json"), &keys);
    let out = merged(base.path(), lora(base.path(), &json!({}), &[]).path()).unwrap();
    assert_eq!(json_of(&out.path().join("config.json")).get("auto_map"), None);
}

#[test]
fn models_out_of_reach_are_refused_by_name() {
    for (family, keys, part) in [
        ("smollm3", json!({"is_causal": false}), "`is_causal` is false"),
        ("qwen3_5", json!({"is_causal": false}), "`is_causal` is false"),
        ("qwen3_5", json!({"model_type": "qwen2_vl"}), "use Qwen3.5"),
        ("gemma3", json!({"model_type": "gemma3n"}), "use Gemma 4"),
    ] {
        let base = model(family);
        set_keys(&base.path().join("config.json"), &keys);
        let message = spec_of(base.path()).unwrap_err().to_string();
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn a_format_of_modelopt_is_refused_unless_the_weights_are_floats() {
    let (base, keys) = (model("nemotron_h"), json!({"quantization": {"quant_algo": "NVFP4"}}));
    fs::write(base.path().join("hf_quant_config.json"), keys.to_string()).unwrap();
    spec_of(base.path()).unwrap();
    fs::remove_file(base.path().join("model.safetensors")).unwrap();
    assert!(spec_of(base.path()).unwrap_err().to_string().contains("format NVFP4"));
}

#[test]
fn another_type_of_gguf_is_advised_only_where_it_is_read() {
    let text = |it: &str| [&(it.len() as u64).to_le_bytes(), it.as_bytes()].concat();
    let words = |all: &[u32]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    for (architecture, is_advised) in [("llama", true), ("gpt-oss", false)] {
        // Version 3, one key, and one tensor of 32 values in the type 39.
        let start = [b"GGUF".to_vec(), words(&[3, 1, 0, 1, 0]), text("general.architecture")];
        let rest = [words(&[8]), text(architecture), text("t"), words(&[1, 32, 0, 39])];
        let header =
            fleetune_shared::GgufHeader::parse(&[start.concat(), rest.concat()].concat(), 999);
        let message = header.unwrap_err().to_string();
        assert!(message.contains("MXFP4") && message.contains("safetensors folder"), "{message}");
        assert_eq!(message.contains("Q4_K_M"), is_advised, "{message}");
    }
}
