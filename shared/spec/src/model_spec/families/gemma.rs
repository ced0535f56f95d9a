//! Gemma 1 to 4.

use crate::model_spec::family::{Biases, Family, PartialRotary, Windows};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{Names, SANDWICH_NAMES};
use crate::model_spec::{
    Activation, Experts, LayerType, ModelSpec, ModelSpecError, NormPlacement, SharedExpert,
};

pub(super) const GEMMA: Family = Family {
    model_type: "gemma",
    gguf: "gemma",
    class: "GemmaForCausalLM",
    hidden_act: Activation::GeluTanh,
    tie_word_embeddings: true,
    head_dim: Some(256),
    num_key_value_heads: Some(16),
    biases: Biases::Attention,
    gemma: true,
    unit_offset: true,
    ..Family::LLAMA
};

pub(super) const GEMMA2: Family = Family {
    model_type: "gemma2",
    gguf: "gemma2",
    class: "Gemma2ForCausalLM",
    names: &SANDWICH_NAMES,
    num_key_value_heads: Some(4),
    norm_placement: NormPlacement::Sandwich,
    query_pre_attn_scalar: Some(256.0),
    attn_logit_softcapping: Some(50.0),
    final_logit_softcapping: Some(30.0),
    windows: Windows::Pattern(2),
    sliding_window: Some(4096),
    ..GEMMA
};

pub(super) const GEMMA3: Family = Family {
    model_type: "gemma3_text",
    gguf: "gemma3",
    class: "Gemma3ForCausalLM",
    wrappers: &["gemma3"],
    defaults: r#"{"vocab_size": 262208, "hidden_size": 2304, "intermediate_size": 9216, "num_hidden_layers": 26,
        "num_attention_heads": 8, "max_position_embeddings": 131072, "rms_norm_eps": 1e-6}"#,
    rope_theta: 1_000_000.0,
    rope_local_base_freq: Some(10_000.0),
    qk_norm: true,
    attn_logit_softcapping: None,
    final_logit_softcapping: None,
    windows: Windows::Pattern(6),
    ..GEMMA2
};

pub(super) const GEMMA4: Family = Family {
    model_type: "gemma4_text",
    gguf: "gemma4",
    class: "Gemma4ForCausalLM",
    wrappers: &["gemma4"],
    names: &Names { moe: "", router: ["router.proj", ""], ..SANDWICH_NAMES },
    unit_offset: false,
    partial_rotary: PartialRotary::Pairs,
    query_pre_attn_scalar: None,
    sliding_window: Some(512),
    defaults: r#"{"vocab_size": 262144, "max_position_embeddings": 131072, "rms_norm_eps": 1e-6, "pad_token_id": 0,
        "hidden_size_per_layer_input": 256, "vocab_size_per_layer_input": 262144,
        "rope_parameters": {"full_attention": {"rope_type": "proportional", "partial_rotary_factor": 0.25}}}"#,
    aliases: &[("num_experts_per_tok", "top_k_experts")],
    fixed: r#"{"attention_dropout": 0, "attn_logit_softcapping": null}"#,
    read: gemma4,
    ..GEMMA3
};

pub(super) const GEMMA4_UNIFIED: Family = Family {
    model_type: "gemma4_unified_text",
    class: "Gemma4UnifiedForCausalLM",
    wrappers: &["gemma4_unified"],
    sliding_window: Some(1024),
    defaults: r#"{"vocab_size": 262144, "max_position_embeddings": 262144, "rms_norm_eps": 1e-6, "pad_token_id": 0,
        "rope_parameters": {"full_attention": {"rope_type": "proportional", "partial_rotary_factor": 0.25}}}"#,
    ..GEMMA4
};

fn gemma4(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    if let Some(last) = spec.layer_types.last_mut() {
        *last = LayerType::FullAttention;
    }
    let values_from_keys = keys.is_set("attention_k_eq_v")?;
    let full_heads = full_heads(keys, spec, values_from_keys)?;
    let features = &mut spec.features;
    features.attention.full_heads = Some(full_heads);
    features.attention.values_from_keys = values_from_keys;
    features.attention.value_norm = true;
    features.attention.shared_kv_layers =
        keys.optional_whole_number("num_kv_shared_layers")?.unwrap_or(0);
    features.multipliers.attention = Some(1.0);
    features.layer_scalar = true;
    features.double_wide_mlp = keys.is_set("use_double_wide_mlp")?;
    features.per_layer_width =
        keys.optional_whole_number("hidden_size_per_layer_input")?.filter(|width| *width > 0);
    const TABLE: &str = "vocab_size_per_layer_input";
    if features.per_layer_width.is_some() && keys.count(TABLE)? != spec.vocab_size {
        return Err(keys.invalid(
            TABLE,
            format!("is {}", keys.count(TABLE)?),
            "the value of `vocab_size`",
        ));
    }
    if keys.is_set("enable_moe_block")? {
        let (normalise, shared) = (Some(0.0), Some(SharedExpert::Parallel));
        let experts = keys.experts("moe_intermediate_size")?;
        features.experts = Some(Experts { normalise, shared, aux_loss_coef: None, ..experts });
    }
    Ok(())
}

/// Reads the width and the key heads of blocks with full attention. Published files have two keys for
/// them; transformers 5 writes the overrides of each block.
fn full_heads(
    keys: Keys<'_>,
    spec: &ModelSpec,
    values_from_keys: bool,
) -> Result<(usize, usize), ModelSpecError> {
    const OVERRIDES: &str = "per_layer_config";
    let usual = (spec.head_dim, spec.num_key_value_heads);
    let Some(overrides) = keys.nested(OVERRIDES, "per_layer_config.")? else {
        let heads = keys.optional_count("num_global_key_value_heads")?.filter(|_| values_from_keys);
        return Ok((
            keys.optional_count("global_head_dim")?.unwrap_or(512),
            heads.unwrap_or(usual.1),
        ));
    };
    let expected =
        "only head_dim and num_key_value_heads, the same for all blocks with full attention";
    let refused = |layer: &str| overrides.invalid(layer, "has other values".into(), expected);
    let mut heads = vec![usual; spec.num_hidden_layers];
    for name in overrides.object.keys() {
        let layer = name.parse().ok().and_then(|index: usize| heads.get_mut(index));
        let (Some(layer), Some(own)) = (layer, overrides.nested(name, "per_layer_config.N.")?)
        else {
            return Err(refused(name));
        };
        if own.object.keys().any(|key| key != "head_dim" && key != "num_key_value_heads") {
            return Err(refused(name));
        }
        *layer = (
            own.optional_count("head_dim")?.unwrap_or(usual.0),
            own.optional_count("num_key_value_heads")?.unwrap_or(usual.1),
        );
    }
    let full = heads.last().copied().unwrap_or(usual);
    let of = |layer| if spec.window(layer).is_none() { full } else { usual };
    match (0..heads.len()).find(|layer| heads[*layer] != of(*layer)) {
        Some(layer) => Err(refused(&layer.to_string())),
        None => Ok(full),
    }
}
