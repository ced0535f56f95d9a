use fleetune_basics::Device;
use serde_json::{Value, json};

use super::blocks::{PackedSizes, dequantized_model, has_packed_weights, is_packed_checkpoint};
use super::*;
use crate::fit_model::unused_quantization_note;
use crate::model_spec::original_model::has_unreadable_quantization;
use crate::recipe::{Quantization, Recipe};

/// Returns two blocks of Qwen3 with four experts, or of Qwen3-VL.
fn config(quantization: &Value, is_wrapped: bool) -> String {
    let mut text = json!({
        "model_type": "qwen3_moe", "hidden_size": 128, "intermediate_size": 128, "head_dim": 64,
        "moe_intermediate_size": 64, "num_experts": 4, "num_experts_per_tok": 2,
        "num_hidden_layers": 2, "num_attention_heads": 2, "num_key_value_heads": 2,
        "vocab_size": 128, "max_position_embeddings": 64, "rms_norm_eps": 1e-5,
        "tie_word_embeddings": false,
    });
    if is_wrapped {
        text["model_type"] = "qwen3_vl_moe_text".into();
        text = json!({"model_type": "qwen3_vl_moe", "text_config": text});
    }
    text["quantization_config"] = quantization.clone();
    text.to_string()
}

fn model(quantization: &Value) -> Result<ModelSpec, ModelSpecError> {
    ModelSpec::from_hf_config(&config(quantization, false))
}

fn with(mut keys: Value, more: Value) -> Value {
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    keys
}

fn awq(more: Value) -> Value {
    with(json!({"quant_method": "awq", "bits": 4, "version": "GEMM", "zero_point": true}), more)
}

fn gptq(more: Value) -> Value {
    with(json!({"quant_method": "gptq", "bits": 4, "group_size": 128, "sym": true}), more)
}

fn compressed(weights: Value, more: Value) -> Value {
    let usual = json!({"num_bits": 4, "type": "int", "strategy": "group", "group_size": 32});
    let groups = json!({"group_0": {"targets": ["Linear"], "weights": with(usual, weights)}});
    let keys = json!({
        "quant_method": "compressed-tensors", "format": "pack-quantized", "config_groups": groups,
        "ignore": ["lm_head"], "sparsity_config": {}, "transform_config": {},
    });
    with(keys, more)
}

/// Returns the bits of a weight for each linear layer and stack of experts, block by block; 0 for floats.
fn bits(model: &ModelSpec) -> String {
    let sizes = PackedSizes::of(model).unwrap();
    let modules = model.modules().into_iter().filter(ModuleSpec::quantizes);
    let bits =
        |it: ModuleSpec| 8.0 * sizes.bytes_of(&it).unwrap_or(0) as f64 / it.elements() as f64;
    Vec::from_iter(modules.map(|module| bits(module).to_string())).join(" ")
}

#[test]
fn the_settings_give_the_size_of_each_weight() {
    let twice = |block: &str| format!("{block} {block}");
    let (symmetric, asymmetric) = (twice("4.5 4.5 4.5 4.5 4.5 4.5"), twice("5 5 5 5 5 5"));
    let (experts, attention) = (twice("0 0 0 0 4.5 4.5"), twice("4.5 4.5 4.5 4.5 0 0"));
    let of_experts = json!({"g": {
        "targets": ["re:.*experts\\.\\d+\\.(gate|up|down)_proj$"], "format": "pack-quantized",
        "weights": {"num_bits": 4, "strategy": "channel"},
    }});
    let lists = json!([["self_attn.q_proj", "k_proj", "v_proj"], ["self_attn.o_proj"]]);
    for (keys, expected) in [
        (gptq(json!({})), &symmetric),
        (gptq(json!({"sym": false, "checkpoint_format": "gptq_v2"})), &asymmetric),
        (gptq(json!({"desc_act": true, "static_groups": true})), &symmetric),
        (gptq(json!({"desc_act": true, "meta": {"static_groups": true}})), &symmetric),
        (gptq(json!({"desc_act": true, "group_size": -1})), &symmetric),
        (gptq(json!({"dynamic": {"lm_head": {}, "-:.*attn.*": {}, "-:.*mtp.*": true}})), &experts),
        (gptq(json!({"dynamic": {"+:.*": {"sym": false}}})), &asymmetric),
        (gptq(json!({"modules_in_block_to_quantize": lists})), &attention),
        (awq(json!({"modules_to_not_convert": null})), &asymmetric),
        (awq(json!({"modules_to_not_convert": ["visual", "mlp.gate", "*("]})), &asymmetric),
        (awq(json!({"zero_point": false, "modules_to_not_convert": ["self_attn"]})), &experts),
        (gptq(json!({"modules_to_not_convert": ["model.layers.*.self_attn"]})), &experts),
        (
            awq(json!({"modules_to_not_convert": ["model.layers.1."]})),
            &"5 5 5 5 5 5 0 0 0 0 0 0".to_owned(),
        ),
        (compressed(json!({"actorder": "weight"}), json!({})), &symmetric),
        (compressed(json!({"symmetric": false}), json!({})), &asymmetric),
        (compressed(json!({}), json!({"ignore": ["re:(?!.*experts)"]})), &experts),
        (
            compressed(
                json!({}),
                json!({"format": "mixed-precision", "config_groups": of_experts}),
            ),
            &experts,
        ),
    ] {
        assert_eq!(bits(&model(&keys).unwrap()), *expected, "{keys}");
    }
}

#[test]
fn a_multimodal_model_has_both_spellings_of_its_layers() {
    for prefix in ["model.language_model", "language_model.model"] {
        let ignore = json!({"ignore": [format!("{prefix}.layers.1.self_attn.q_proj")]});
        let model = ModelSpec::from_hf_config(&config(&compressed(json!({}), ignore), true));
        let floats = json!({"embed_tokens": 1, "model.layers.1.self_attn.q_proj": 1});
        assert_eq!(json!(model.unwrap().dense_linears), floats);
    }
}

#[test]
fn what_cannot_be_read_is_refused_by_its_setting() {
    let of_weights = |weights| compressed(weights, json!({}));
    let online = json!({"config_groups": {"v": {"apply": [{"location": "input"}]}}});
    for (keys, setting) in [
        (gptq(json!({"bits": 6})), "bits` is 6"),
        (awq(json!({"bits": 8})), "bits` is 8"),
        (gptq(json!({"group_size": 0})), "group_size` is 0"),
        (gptq(json!({"checkpoint_format": "marlin"})), "checkpoint_format` is \"marlin\""),
        (gptq(json!({"is_marlin_format": true})), "is_marlin_format` is true"),
        (gptq(json!({"pack_dtype": "int16"})), "pack_dtype` is \"int16\""),
        (gptq(json!({"rotation": "hadamard"})), "rotation` is \"hadamard\""),
        (gptq(json!({"dynamic": {".*down_proj": {"bits": 5}}})), "dynamic.*.bits` is 5"),
        (awq(json!({"version": "gemv"})), "version` is \"gemv\""),
        (awq(json!({"backend": "llm-awq"})), "backend` is \"llm-awq\""),
        (of_weights(json!({"num_bits": 16})), "weights.num_bits` is 16"),
        (of_weights(json!({"type": "float", "group_size": 16})), "weights.num_bits` is 4"),
        (of_weights(json!({"actorder": "other"})), "weights.actorder` is \"other\""),
        (of_weights(json!({"strategy": "tensor"})), "weights.strategy` is \"tensor\""),
        (compressed(json!({}), json!({"format": "marlin-24"})), "format` is \"marlin-24\""),
        (compressed(json!({}), json!({"transform_config": online})), "transform_config` is"),
        (compressed(json!({}), json!({"sparsity_config": {"format": "x"}})), "sparsity_config` is"),
    ] {
        let error = model(&keys).unwrap_err().to_string();
        assert!(error.contains(setting) && error.ends_with("they were made from"), "{error}");
    }
    let error = model(&gptq(json!({"dynamic": {"-:(": {}}}))).unwrap_err().to_string();
    assert!(error.contains("`quantization_config.dynamic` has"), "{error}");
}

#[test]
fn integers_that_no_block_holds_count_as_floats() {
    let of_weights = |weights| compressed(weights, json!({}));
    for keys in [
        gptq(json!({"bits": 8})),
        gptq(json!({"bits": 3})),
        gptq(json!({"desc_act": true})),
        awq(json!({"group_size": 16})),
        of_weights(json!({"num_bits": 8})),
        of_weights(json!({"actorder": "group"})),
        compressed(json!({}), json!({"format": "int-quantized"})),
    ] {
        let model = model(&keys).unwrap();
        assert!(model.stored.is_none() && is_packed_checkpoint(&model), "{keys}");
    }
    let mixed = model(&gptq(json!({"dynamic": {".*attn.*": {"bits": 8}}}))).unwrap();
    assert_eq!(bits(&mixed), "0 0 0 0 4.5 4.5 0 0 0 0 4.5 4.5");
}

#[test]
fn overlapping_groups_have_the_order_of_compressed_tensors() {
    let group = |target: &str, size: usize| json!({"targets": [target], "weights": {"num_bits": 4, "group_size": size}});
    let groups = json!({
        "a": group("re:model.*", 32), "b": group("Linear", 64), "c": group("re:.*_proj$", 96),
        "d": group("model.q_proj", 128), "e": group("model.q_proj", 160),
    });
    let keys = compressed(json!({}), json!({"config_groups": groups}));
    let config = PackedConfig::from_hf_config(&config(&keys, false)).unwrap().unwrap();
    let size = |name| config.integer_scheme(name).unwrap().unwrap().group.unwrap();
    assert_eq!(
        ["model.q_proj", "model.k_proj", "model.w1", "lm_head"].map(size),
        [160, 96, 32, 64]
    );
}

#[test]
fn fp8_counts_as_floats_and_has_its_blocks() {
    let weights =
        json!({"type": "float", "num_bits": 8, "strategy": "block", "block_structure": [16, 32]});
    let keys = compressed(weights, json!({"format": "float-quantized"}));
    let model = model(&keys).unwrap();
    assert!(model.stored.is_none() && is_packed_checkpoint(&model));
    assert!(!is_packed_checkpoint(&dequantized_model(model)));
    let config = PackedConfig::from_hf_config(&config(&keys, false)).unwrap().unwrap();
    assert_eq!((config.fp8_block("a"), config.integer_scheme("a")), (Ok(Some([16, 32])), Ok(None)));
}

#[test]
fn a_recipe_streams_such_a_base_and_never_quantises_it() {
    let model = model(&awq(json!({}))).unwrap();
    assert!(has_packed_weights(&model));
    let keys = "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\nbnb_4bit_quant_type: fp4\n\
                layer_offloading: true\nactivation_offloading: true";
    for dtype in ["", "dtype: bfloat16"] {
        let recipe = Recipe::read(&format!("{keys}\n{dtype}")).unwrap();
        let recipe = recipe.with_default_dtype(&model, Device::Cuda).unwrap();
        assert_eq!(recipe.quantization, Quantization::AsStored { bfloat16: true });
        assert_eq!(recipe.keys().load_in_4bit, None);
        assert!(recipe.may_stream(&model, Device::Cuda));
        assert!(recipe.offloads_embedding(&model, Device::Cuda));
    }
}

#[test]
fn a_note_says_that_dtype_alone_dequantises_the_base() {
    let (packed, floats) = (model(&awq(json!({}))).unwrap(), model(&Value::Null).unwrap());
    let note = |keys: &str, model| {
        let recipe = Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{keys}"));
        unused_quantization_note(&recipe.unwrap(), model)
    };
    for keys in ["dtype: bfloat16", "dtype: float32"] {
        let said = note(keys, &packed).unwrap();
        assert!(said.contains("dequantises") && said.contains("`compute_dtype`"), "{said}");
        assert_eq!(note(keys, &floats), None);
    }
    let said = note("dtype: bfloat16\nload_in_4bit: true", &packed).unwrap();
    assert!(said.starts_with("`load_in_4bit` has no effect"), "{said}");
    let pissa = "dtype: float32\ninit_lora_weights: pissa";
    for keys in ["", "compute_dtype: bfloat16", "dtype: bfloat16\nuse_peft: false", pissa] {
        assert_eq!(note(keys, &packed), None, "{keys}");
    }
}

#[test]
fn integers_under_the_early_key_are_refused_by_the_configuration() {
    for is_wrapped in [false, true] {
        let early = |format: &str| {
            config(&json!({"format": format}), is_wrapped)
                .replace("quantization_config", "compression_config")
        };
        let error = ModelSpec::from_hf_config(&early("pack-quantized")).unwrap_err().to_string();
        assert!(error.contains("compression_config` has the format \"pack-quantized\""), "{error}");
        assert!(has_unreadable_quantization(&early("int-quantized")));
        assert_eq!(ModelSpec::from_hf_config(&early("dense")).unwrap().stored, None);
    }
}

#[test]
fn excluding_gate_follows_the_names_of_the_experts_in_the_files() {
    let keys = awq(json!({"modules_to_not_convert": ["gate"]}));
    assert_eq!(bits(&model(&keys).unwrap()), "5 5 5 5 0 5 5 5 5 5 0 5");
    let numbered = json!({
        "model_type": "lfm2_moe", "hidden_size": 128, "intermediate_size": 128,
        "moe_intermediate_size": 64, "num_experts": 4, "num_experts_per_tok": 2,
        "num_hidden_layers": 1, "num_dense_layers": 0, "layer_types": ["full_attention"],
        "num_attention_heads": 2, "num_key_value_heads": 2, "vocab_size": 128,
        "max_position_embeddings": 64, "norm_eps": 1e-5, "quantization_config": keys,
    });
    assert_eq!(bits(&ModelSpec::from_hf_config(&numbered.to_string()).unwrap()), "5 5 5 5 5 5");
}

/// Returns the JSON pointers of all values within `value`.
fn pointers(value: &Value, at: &str) -> Vec<String> {
    let inner = value.as_object().into_iter().flatten();
    let inner = inner.flat_map(|(key, value)| pointers(value, &format!("{at}/{key}")));
    inner.chain([at.to_owned()]).collect()
}

#[test]
fn any_value_of_a_setting_is_read_or_refused_by_its_key() {
    let values = json!([null, true, -1, 0, 64, 1e300, u64::MAX, "", "re:(", [], [["("]], {"a": 1}]);
    let dynamic = json!({"dynamic": {"-:a": {}, "b": {"group_size": 64}}, "meta": {}});
    let lists = json!({"modules_to_not_convert": [], "modules_in_block_to_quantize": null});
    for keys in [gptq(dynamic), awq(lists), compressed(json!({}), json!({}))] {
        for pointer in pointers(&keys, "") {
            for value in values.as_array().unwrap() {
                let mut keys = keys.clone();
                *keys.pointer_mut(&pointer).unwrap() = value.clone();
                if let Err(error) = PackedConfig::from_hf_config(&config(&keys, false)) {
                    assert!(error.to_string().contains("key `quantization_config"), "{error}");
                }
            }
        }
    }
}
