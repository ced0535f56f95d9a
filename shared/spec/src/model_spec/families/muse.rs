//! The text part of Muse Glimmer.

use serde_json::Value;

use crate::model_spec::family::{Biases, Family};
use crate::model_spec::family_keys::ATTENTION_TYPES;
use crate::model_spec::keys::Keys;
use crate::model_spec::names::SANDWICH_NAMES;
use crate::model_spec::{AttentionGate, LayerType, ModelSpec, ModelSpecError, NormPlacement};

pub(super) const GLIMMER: Family = Family {
    model_type: "muse_glimmer_text",
    gguf: "muse-glimmer",
    class: "MuseGlimmerForConditionalGeneration",
    wrappers: &["muse_glimmer"],
    names: &SANDWICH_NAMES,
    head_dim: Some(128),
    num_key_value_heads: Some(2),
    biases: Biases::Attention,
    norm_placement: NormPlacement::Sandwich,
    unit_offset: true,
    final_logit_softcapping: Some(20.0),
    defaults: r#"{"vocab_size": 202048, "hidden_size": 6656, "intermediate_size": 19968, "num_hidden_layers": 52,
        "num_attention_heads": 32, "max_position_embeddings": 131072, "rms_norm_eps": 1e-5, "post_norm_eps": 1e-8,
        "sliding_window": 2048, "qk_scale_factor": 3.87, "output_multiplier": 0.19611613513818404}"#,
    aliases: &[("hidden_act", "hidden_activation")],
    read: glimmer,
    ..Family::STRICT
};

fn glimmer(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    const THETAS: &str = "layer_rope_theta";
    let layers = spec.num_hidden_layers;
    // The last block and every fourth before it see all tokens, and do not rotate.
    let is_global = |layer: usize| (layers - 1 - layer).is_multiple_of(4);
    let usual = |layer| match is_global(layer) {
        true => LayerType::FullAttention,
        false => LayerType::SlidingAttention,
    };
    spec.layer_types = keys.layer_types(&ATTENTION_TYPES, layers, usual)?;
    spec.sliding_window = keys.optional_count("sliding_window")?;
    // transformers reads only whether a block's entry is 0, and none of Gemma's keys for attention.
    (spec.query_pre_attn_scalar, spec.attn_logit_softcapping) = (None, None);
    let are_zero = |value: &Value| {
        value.as_array()?.iter().map(|theta| Some(theta.as_f64()? == 0.0)).collect()
    };
    let are_unrotated = keys.optional(THETAS, "a list of numbers", are_zero)?;

    let scale = keys.number("qk_scale_factor")? * spec.attention_scale();
    let features = &mut spec.features;
    features.attention.unrotated_layers = keys
        .blocks_with(THETAS, are_unrotated, layers)?
        .unwrap_or_else(|| (0..layers).filter(|layer| is_global(*layer)).collect());
    features.attention.bare_qk_norm = true;
    features.attention.gate = Some(AttentionGate::PerElement);
    features.multipliers.attention = Some(scale);
    features.multipliers.logits_divisor = Some(keys.number("output_multiplier")?.recip());
    features.post_norm_eps = Some(keys.number("post_norm_eps")?);
    features.normed_embedding = true;
    features.plain_final_norm = true;
    Ok(())
}
