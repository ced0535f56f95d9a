//! LFM2, LFM2.5 and LFM3, also as the text parts of LFM2-VL and LFM3-VL.

use crate::model_spec::family::{Biases, Family, PartialRotary};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{LLAMA_NAMES, Names};
use crate::model_spec::{
    AttentionGate, Experts, LayerType, ModelSpec, ModelSpecError, NormPlacement, RecurrentMixer,
};

const LFM3_NAMES: Names = Names {
    mixer_norms: [("operator_norm", "attn_norm"), ("post_operator_norm", "post_attention_norm")],
    feed_forward_norms: [("ffn_norm", "ffn_norm"), ("post_ffn_norm", "post_ffw_norm")],
    final_norm: ("embedding_norm", "token_embd_norm"),
    recurrent: "conv",
    mlp: "feed_forward",
    mlp_linears: ["w1", "w3", "", "w2"],
    moe: "feed_forward",
    router: ["gate", "expert_bias"],
    ..LLAMA_NAMES
};

pub(super) const LFM2: Family = Family {
    model_type: "lfm2",
    gguf: "lfm2",
    class: "Lfm2ForCausalLM",
    wrappers: &["lfm2_vl"],
    names: &Names {
        attention_output: "out_proj",
        qk_norms: ["q_layernorm", "k_layernorm"],
        ..LFM3_NAMES
    },
    tie_word_embeddings: true,
    num_key_value_heads: Some(8),
    rope_theta: 1e6,
    biases: Biases::None,
    qk_norm: true,
    defaults: r#"{"vocab_size": 65536, "max_position_embeddings": 128000, "norm_eps": 1e-5, "pad_token_id": 0,
        "conv_L_cache": 3, "block_multiple_of": 256, "block_ffn_dim_multiplier": 1, "block_auto_adjust_ff_dim": true}"#,
    aliases: &[
        ("rms_norm_eps", "norm_eps"),
        ("tie_word_embeddings", "tie_embedding"),
        ("intermediate_size", "block_ff_dim"),
    ],
    fixed: r#"{"block_use_swiglu": true}"#,
    read: lfm2,
    ..Family::STRICT
};

pub(super) const LFM2_MOE: Family = Family {
    model_type: "lfm2_moe",
    gguf: "lfm2moe",
    class: "Lfm2MoeForCausalLM",
    wrappers: &[],
    defaults: r#"{"vocab_size": 65536, "max_position_embeddings": 128000, "norm_eps": 1e-5, "pad_token_id": 0,
        "conv_L_cache": 3, "num_dense_layers": 2, "num_experts": 32, "num_experts_per_tok": 4,
        "moe_intermediate_size": 1792, "use_expert_bias": true, "norm_topk_prob": true}"#,
    read: lfm2_moe,
    ..LFM2
};

pub(super) const LFM3: Family = Family {
    model_type: "lfm3",
    gguf: "lfm3",
    class: "Lfm3ForCausalLM",
    wrappers: &["lfm3_vl"],
    names: &LFM3_NAMES,
    head_dim: Some(128),
    num_key_value_heads: Some(4),
    rope_local_base_freq: Some(1e4),
    // The published file has a factor with the type `default`. Its publisher's code and llama.cpp read it
    // as `proportional`.
    partial_rotary: PartialRotary::Pairs,
    biases: Biases::Attention,
    defaults: r#"{"vocab_size": 128000, "max_position_embeddings": 128000, "norm_eps": 1e-5, "pad_token_id": 124893,
        "conv_L_cache": 7, "sliding_window": 256, "use_sandwich_norm": true, "use_attention_gate": true,
        "rope_parameters": {"full_attention": {"rope_type": "proportional", "partial_rotary_factor": 0.5}}}"#,
    fixed: r#"{"attention_dropout": 0}"#,
    read: lfm3,
    ..LFM2
};

const CONV: (&str, LayerType) = ("conv", LayerType::Recurrent);
const FULL: (&str, LayerType) = ("full_attention", LayerType::FullAttention);

fn short_conv(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let (kernel, bias) = (keys.count("conv_L_cache")?, keys.is_set("conv_bias")?);
    spec.features.recurrent = Some(RecurrentMixer::ShortConv { kernel, bias });
    Ok(())
}

fn lfm2_layers(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let full = keys.whole_numbers("full_attn_idxs")?;
    let default =
        |layer| if full.as_ref().is_none_or(|it| it.contains(&layer)) { FULL.1 } else { CONV.1 };
    spec.layer_types = keys.layer_types(&[CONV, FULL], spec.num_hidden_layers, default)?;
    short_conv(keys, spec)
}

fn lfm2(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    if keys.is_set("block_auto_adjust_ff_dim")? {
        let mut width = spec.intermediate_size * 2 / 3;
        if let Some(factor) = keys.optional_number("block_ffn_dim_multiplier")? {
            let scaled = (factor * width as f64) as usize;
            width = scaled
                .checked_next_multiple_of(keys.count("block_multiple_of")?)
                .unwrap_or(usize::MAX);
        }
        spec.intermediate_size = width;
    }
    lfm2_layers(keys, spec)
}

fn lfm2_moe(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let experts = keys.experts("moe_intermediate_size")?;
    spec.features.experts = Some(Experts {
        dense_layers: (0..keys.whole_number("num_dense_layers")?.min(spec.num_hidden_layers))
            .collect(),
        sigmoid: true,
        choice_bias: keys.is_set("use_expert_bias")?,
        normalise: experts.normalise.map(|_| 1e-6),
        factor: keys.optional_number("routed_scaling_factor")?,
        aux_loss_coef: None,
        ..experts
    });
    lfm2_layers(keys, spec)
}

fn lfm3(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let sliding = ("sliding_attention", LayerType::SlidingAttention);
    let default = |layer: usize| match layer % 4 {
        2 => FULL.1,
        0 if layer > 0 => sliding.1,
        _ => CONV.1,
    };
    spec.layer_types = keys.layer_types(&[CONV, FULL, sliding], spec.num_hidden_layers, default)?;
    spec.sliding_window = keys.optional_count("sliding_window")?;
    if keys.is_set("use_sandwich_norm")? {
        spec.norm_placement = NormPlacement::Sandwich;
    }
    spec.features.attention.gate =
        keys.is_set("use_attention_gate")?.then_some(AttentionGate::PerHead);
    short_conv(keys, spec)
}
