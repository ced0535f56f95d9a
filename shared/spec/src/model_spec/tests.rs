//! Tests of reading, refusing and writing the `config.json` of every architecture.

use serde_json::{Value, json};

use super::gpt_form::fixed_context;
use super::{Activation, ModelSpec, ModelSpecError, RopeScaling};

const TINY: &str = r#"{"model_type":"llama","hidden_act":"silu","hidden_size":64,"intermediate_size":160,
    "num_hidden_layers":4,"num_attention_heads":4,"num_key_value_heads":2,"vocab_size":512,
    "max_position_embeddings":512,"rms_norm_eps":1e-5,"eos_token_id":[2,3],
    "pad_token_id":0}"#;

fn tiny(changes: Value) -> Result<ModelSpec, ModelSpecError> {
    let mut config: Value = serde_json::from_str(TINY).unwrap();
    for (key, value) in changes.as_object().unwrap() {
        config[key] = value.clone();
    }
    ModelSpec::from_hf_config(&config.to_string())
}

#[test]
fn defaults_are_those_of_transformers() {
    let spec = tiny(json!({})).unwrap();
    assert_eq!((spec.head_dim, spec.rope_theta, spec.rope_scaling), (16, 10_000.0, None));
    assert_eq!((spec.eos_token_ids, spec.pad_token_id), (vec![2, 3], Some(0)));
    assert!(!spec.tie_word_embeddings);
    let gemma = tiny(json!({"model_type": "gemma2"})).unwrap();
    assert_eq!((gemma.head_dim, gemma.query_pre_attn_scalar), (256, Some(256.0)));
    assert_eq!(gemma.attn_logit_softcapping, Some(50.0));
    assert_eq!(gemma.hidden_act, Activation::GeluTanh);
    assert!(gemma.tie_word_embeddings && gemma.norm_unit_offset);
    // An explicit null disables the cap, a missing key gives the default.
    let uncapped = json!({"model_type": "gemma2", "attn_logit_softcapping": null});
    assert_eq!(tiny(uncapped).unwrap().attn_logit_softcapping, None);
    let qwen = tiny(json!({"model_type": "qwen2"})).unwrap();
    let has_bias = |leaf: &str| qwen.modules().iter().any(|it| it.leaf == leaf && it.bias);
    assert!(has_bias("k_proj") && !has_bias("o_proj") && !has_bias("up_proj"));
}

#[test]
fn a_token_can_be_absent_as_minus_one() {
    let spec = tiny(json!({"bos_token_id": -1, "eos_token_id": -1, "pad_token_id": -1})).unwrap();
    assert_eq!((spec.bos_token_id, spec.eos_token_ids, spec.pad_token_id), (None, vec![], None));
    assert_eq!(tiny(json!({"eos_token_id": [2, -1]})).unwrap().eos_token_ids, [2]);
    assert!(tiny(json!({"pad_token_id": -2})).is_err());
}

#[test]
fn sliding_window_layers_match_each_architecture() {
    let windows = |changes| {
        let spec = tiny(changes).unwrap();
        (0..4).map(|layer| spec.window(layer).unwrap_or(0)).collect::<Vec<_>>()
    };
    assert_eq!(windows(json!({"sliding_window": 8})), [0; 4]);
    assert_eq!(windows(json!({"model_type": "mistral"})), [4096; 4]);
    assert_eq!(windows(json!({"model_type": "mistral", "sliding_window": null})), [0; 4]);
    let qwen = json!({"model_type": "qwen2", "sliding_window": 8, "max_window_layers": 3});
    assert_eq!(windows(qwen.clone()), [0; 4]);
    let mut used = qwen;
    used["use_sliding_window"] = true.into();
    assert_eq!(windows(used), [0, 0, 0, 8]);
    assert_eq!(windows(json!({"model_type": "gemma2"})), [4096, 0, 4096, 0]);
    let gemma = json!({"model_type": "gemma3_text", "sliding_window": 8});
    assert_eq!(windows(gemma.clone()), [8; 4]);
    let mut pattern = gemma.clone();
    pattern["sliding_window_pattern"] = 3.into();
    assert_eq!(windows(pattern), [8, 8, 0, 8]);
    let mut listed = gemma;
    listed["layer_types"] =
        json!(["full_attention", "sliding_attention", "full_attention", "full_attention"]);
    assert_eq!(windows(listed), [0, 8, 0, 0]);
}

#[test]
fn rope_is_read_in_both_spellings() {
    let nested = json!({"rope_type":"llama3","rope_theta":5e5,"factor":8,"low_freq_factor":1,
        "high_freq_factor":4,"original_max_position_embeddings":64});
    let spec = tiny(json!({"rope_parameters": nested})).unwrap();
    assert_eq!(spec.rope_theta, 5e5);
    assert!(matches!(spec.rope_scaling, Some(RopeScaling::Llama3 { factor: 8.0, .. })));
    let flat = tiny(json!({"rope_scaling": {"type": "linear", "factor": 2.0}})).unwrap();
    assert_eq!(flat.rope_scaling, Some(RopeScaling::Linear { factor: 2.0 }));

    let flat = json!({"model_type": "gemma3_text", "rope_theta": 9.0, "rope_local_base_freq": 7.0,
        "rope_scaling": {"rope_type": "linear", "factor": 8.0}});
    let nested = json!({"model_type": "gemma3_text", "rope_parameters": {
        "full_attention": {"rope_type": "linear", "factor": 8.0, "rope_theta": 9.0},
        "sliding_attention": {"rope_type": "default", "rope_theta": 7.0}}});
    let spec = tiny(flat).unwrap();
    assert_eq!(spec, tiny(nested).unwrap());
    assert_eq!((spec.rope_theta, spec.rope_local_base_freq), (9.0, Some(7.0)));
    assert!(spec.rope_scaling.is_some() && spec.has_local_rope(0));
}

#[test]
fn bad_values_are_named() {
    let message = |changes| tiny(changes).unwrap_err().to_string();
    assert_eq!(
        message(json!({"hidden_size": "64"})),
        "config.json: key `hidden_size` is \"64\", expected a positive whole number"
    );
    let cases = [
        (json!({"num_key_value_heads": 3}), "does not divide"),
        (json!({"hidden_size": 65}), "4 does not divide hidden_size 65"),
        (json!({"num_attention_heads": 0}), "`num_attention_heads` is 0"),
        (json!({"head_dim": 0}), "`head_dim` is 0"),
        (json!({"head_dim": 15}), "head_dim is 15, expected an even number"),
        (json!({"rms_norm_eps": -1.0}), "`rms_norm_eps` is -1.0"),
        (json!({"model_type": "mamba"}), "`mamba` is not supported, expected one of: llama, "),
        (json!({"model_type": "gemma3"}), "`text_config` is missing"),
        (json!({"model_type": "gpt_neox"}), "`hidden_act` is \"silu\", expected gelu"),
        (json!({"model_type": "gpt2", "activation_function": "gelu"}), "`activation_function` is"),
        (json!({"model_type": "gpt2", "scale_attn_weights": false}), "`scale_attn_weights` is"),
        (
            json!({"model_type": "gpt_neox", "hidden_act": "gelu", "use_parallel_residual": 2}),
            "`use_parallel_",
        ),
        (json!({"model_type": "phi", "qk_layernorm": true}), "`qk_layernorm` is true"),
        (json!({"hidden_act": "relu"}), "`hidden_act` is \"relu\""),
        (json!({"partial_rotary_factor": 0.5}), "expected 1 for this architecture"),
        (
            json!({"rope_scaling": {"rope_type": "dynamic", "factor": 4}}),
            "`rope_scaling.rope_type` is \"dynamic\", expected default, linear, llama3",
        ),
        (
            json!({"model_type": "phi3", "original_max_position_embeddings": 64,
                "rope_scaling": {"type": "su", "short_factor": [1], "long_factor": [2]}}),
            "1 short and 1 long factors, expected 8",
        ),
        (
            json!({"model_type": "gemma2", "sliding_window": 64, "layer_types": ["sliding_attention"]}),
            "layer_types has 1 entries, num_hidden_layers is 4",
        ),
        (
            json!({"model_type": "gemma2", "sliding_window": 64, "layer_types": ["chunked"]}),
            "`layer_types` is [\"",
        ),
        (
            json!({"model_type": "gemma3_text", "use_bidirectional_attention": true}),
            "`use_bidirectional_attention` is true, expected false",
        ),
        (json!({"vocab_size": 1_u64 << 40}), "beyond any known model"),
        (json!({"num_attention_heads": 1_u64 << 62, "head_dim": 64}), "beyond any known model"),
    ];
    for (changes, part) in cases {
        let found = message(changes.clone());
        assert!(found.contains(part), "{changes}: \"{found}\" lacks \"{part}\"");
    }
}

#[test]
fn config_round_trips() {
    for changes in [
        json!({"attention_bias": true, "mlp_bias": true}),
        json!({"model_type": "mistral", "sliding_window": null}),
        json!({"model_type": "qwen2", "use_sliding_window": true, "max_window_layers": 2}),
        json!({"model_type": "olmo2"}),
        json!({"model_type": "gpt2", "n_inner": 96, "layer_norm_epsilon": 1e-3}),
        json!({"model_type": "gpt_neox", "hidden_act": "gelu", "rotary_pct": 1.0}),
        json!({"model_type": "phi", "hidden_act": "gelu_new"}),
        json!({"model_type": "qwen3", "head_dim": 32}),
        json!({"model_type": "gemma", "head_dim": 32}),
        json!({"model_type": "gemma2", "final_logit_softcapping": 20.0}),
        json!({"model_type": "gemma3_text", "rope_local_base_freq": 5e3}),
        json!({"model_type": "phi3", "partial_rotary_factor": 0.75,
            "original_max_position_embeddings": 64, "rope_scaling": {"type": "longrope",
            "short_factor": vec![1.0; 6], "long_factor": vec![2.0; 6]}}),
    ] {
        let spec = tiny(changes).unwrap();
        let again = ModelSpec::from_hf_config(&spec.to_hf_config().to_string()).unwrap();
        assert_eq!(again, spec);
    }
}

fn read(config: Value) -> ModelSpec {
    ModelSpec::from_hf_config(&config.to_string()).unwrap()
}

#[test]
fn families_with_layer_norm_have_their_published_sizes() {
    let distilgpt2 = read(json!({"model_type": "gpt2", "n_layer": 6, "pad_token_id": 50256}));
    assert_eq!(distilgpt2.parameters(), 81_912_576);
    assert_eq!((fixed_context(&distilgpt2), distilgpt2.pad_token_id), (Some(1024), None));
    assert!(distilgpt2.live_graph().ropes.is_empty());
    let medium = read(json!({"model_type": "gpt2", "n_layer": 24, "n_embd": 1024, "n_head": 16}));
    assert_eq!(medium.parameters(), 354_823_168);
    let pythia = read(json!({"model_type": "gpt_neox", "vocab_size": 50304, "hidden_size": 512,
        "intermediate_size": 2048, "num_hidden_layers": 6, "num_attention_heads": 8}));
    assert_eq!((pythia.parameters(), pythia.rotary_dim()), (70_426_624, 16));
    let phi = read(json!({"model_type": "phi", "hidden_size": 2560, "intermediate_size": 10240,
        "num_hidden_layers": 32, "partial_rotary_factor": 0.4}));
    assert_eq!((phi.parameters(), phi.rotary_dim()), (2_779_683_840, 32));
    assert_eq!(fixed_context(&phi), None);
}

#[test]
fn tensors_of_gpt2_and_neox_are_found_under_their_published_names() {
    let [gpt2, neox] = ["gpt2", "gpt_neox"].map(|name| read(json!({"model_type": name})));
    for (spec, file, own) in [
        (&gpt2, "transformer.h.1.attn.c_attn.bias", "model.layers.1.attn.c_attn.bias"),
        (&gpt2, "transformer.wte.weight", "model.embed_tokens.weight"),
        (&gpt2, "transformer.wpe.weight", "model.wpe.weight"),
        (&gpt2, "transformer.ln_f.bias", "model.ln_f.bias"),
        (&neox, "gpt_neox.embed_in.weight", "model.embed_tokens.weight"),
        (&neox, "gpt_neox.final_layer_norm.bias", "model.final_layer_norm.bias"),
        (&neox, "embed_out.weight", "lm_head.weight"),
    ] {
        assert!(spec.trainable_tensors().iter().any(|(name, _)| name == own), "{own}");
        assert_eq!(spec.published_name(own), file);
        for name in [file, file.trim_start_matches("transformer."), own] {
            assert_eq!(spec.canonical_name(name).unwrap(), own);
        }
    }
}
