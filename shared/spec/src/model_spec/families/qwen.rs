//! Qwen 2 to Qwen4, dense and as mixtures of experts.

use crate::model_spec::family::{Biases, Family, PartialRotary, Windows};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::POST_ATTENTION_NAMES;
use crate::model_spec::{
    AttentionGate, DeltaNet, Experts, Indexer, LayerType, ModelSpec, ModelSpecError, NGrams,
    RecurrentMixer, SharedExpert, Streams,
};

pub(super) const QWEN2: Family = Family {
    model_type: "qwen2",
    gguf: "qwen2",
    class: "Qwen2ForCausalLM",
    num_key_value_heads: Some(32),
    biases: Biases::Qkv,
    windows: Windows::Upper,
    sliding_window: Some(4096),
    ..Family::LLAMA
};

pub(super) const QWEN3: Family = Family {
    model_type: "qwen3",
    gguf: "qwen3",
    class: "Qwen3ForCausalLM",
    head_dim: Some(128),
    biases: Biases::Attention,
    qk_norm: true,
    ..QWEN2
};

pub(super) const QWEN3_MOE: Family = Family {
    model_type: "qwen3_moe",
    gguf: "qwen3moe",
    class: "Qwen3MoeForCausalLM",
    num_key_value_heads: Some(4),
    biases: Biases::Attention,
    qk_norm: true,
    defaults: r#"{"vocab_size": 151936, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "intermediate_size": 6144, "num_experts": 128, "num_experts_per_tok": 8, "moe_intermediate_size": 768,
        "norm_topk_prob": false, "decoder_sparse_step": 1}"#,
    aliases: &[("num_experts", "num_local_experts")],
    fixed: r#"{"attention_dropout": 0, "use_sliding_window": false}"#,
    read: qwen3_moe,
    ..Family::STRICT
};

pub(super) const QWEN2_5_VL: Family = Family {
    model_type: "qwen2_5_vl_text",
    gguf: "qwen2vl",
    class: "Qwen2_5_VLForConditionalGeneration",
    wrappers: &["qwen2_5_vl"],
    was_flat: true,
    num_key_value_heads: Some(8),
    rope_theta: 1e6,
    defaults: r#"{"vocab_size": 152064, "hidden_size": 8192, "intermediate_size": 29568, "num_hidden_layers": 80,
        "num_attention_heads": 64, "max_position_embeddings": 32768, "rms_norm_eps": 1e-5,
        "max_window_layers": 80}"#,
    fixed: Family::STRICT.fixed,
    ..QWEN2
};

pub(super) const QWEN3_VL: Family = Family {
    model_type: "qwen3_vl_text",
    gguf: "qwen3vl",
    class: "Qwen3VLForConditionalGeneration",
    wrappers: &["qwen3_vl"],
    head_dim: Some(128),
    num_key_value_heads: Some(32),
    rope_theta: 5e5,
    biases: Biases::Attention,
    qk_norm: true,
    defaults: r#"{"vocab_size": 151936, "hidden_size": 4096, "intermediate_size": 22016, "num_hidden_layers": 32,
        "num_attention_heads": 32, "max_position_embeddings": 128000, "rms_norm_eps": 1e-6}"#,
    ..Family::STRICT
};

pub(super) const QWEN3_VL_MOE: Family = Family {
    model_type: "qwen3_vl_moe_text",
    gguf: "qwen3vlmoe",
    class: "Qwen3VLMoeForConditionalGeneration",
    wrappers: &["qwen3_vl_moe"],
    head_dim: None,
    num_key_value_heads: Some(16),
    defaults: r#"{"vocab_size": 151936, "hidden_size": 2048, "intermediate_size": 5632, "num_hidden_layers": 24,
        "num_attention_heads": 16, "max_position_embeddings": 128000, "rms_norm_eps": 1e-6, "num_experts": 60,
        "num_experts_per_tok": 4, "moe_intermediate_size": 1408, "decoder_sparse_step": 1}"#,
    aliases: QWEN3_MOE.aliases,
    read: |keys, spec| {
        qwen3_moe(keys, spec)?;
        // transformers ignores `norm_topk_prob` here.
        if let Some(experts) = &mut spec.features.experts {
            experts.normalise = Some(0.0);
        }
        Ok(())
    },
    ..QWEN3_VL
};

pub(super) const QWEN3_5: Family = Family {
    model_type: "qwen3_5_text",
    gguf: "qwen35",
    class: "Qwen3_5ForCausalLM",
    wrappers: &["qwen3_5"],
    names: &POST_ATTENTION_NAMES,
    head_dim: Some(256),
    num_key_value_heads: Some(4),
    partial_rotary: PartialRotary::Dimensions,
    biases: Biases::Attention,
    qk_norm: true,
    unit_offset: true,
    defaults: r#"{"vocab_size": 248320, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "partial_rotary_factor": 0.25}"#,
    fixed: r#"{"attention_dropout": 0, "hidden_act": "silu", "attn_output_gate": true, "mlp_only_layers": []}"#,
    read: |keys, spec| hybrid(keys, spec, false),
    ..Family::STRICT
};

pub(super) const QWEN3_5_MOE: Family = Family {
    model_type: "qwen3_5_moe_text",
    gguf: "qwen35moe",
    class: "Qwen3_5MoeForCausalLM",
    wrappers: &["qwen3_5_moe"],
    num_key_value_heads: Some(2),
    defaults: r#"{"vocab_size": 248320, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "partial_rotary_factor": 0.25, "num_experts": 256, "num_experts_per_tok": 8, "moe_intermediate_size": 512,
        "shared_expert_intermediate_size": 512}"#,
    aliases: &[("intermediate_size", "shared_expert_intermediate_size")],
    read: |keys, spec| {
        spec.features.experts =
            Some(Experts { normalise: Some(0.0), ..with_shared_expert(keys, spec)? });
        hybrid(keys, spec, false)
    },
    ..QWEN3_5
};

pub(super) const QWEN4: Family = Family {
    model_type: "qwen4_text",
    class: "Qwen4ForCausalLM",
    wrappers: &["qwen4"],
    defaults: r#"{"vocab_size": 248320, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "intermediate_size": 12288, "hc_count": 4, "hc_lowrank": 320, "indexer_n_heads": 16,
        "indexer_head_dim": 256, "indexer_budget": 2048, "indexer_compress_ratio": 4}"#,
    aliases: &[],
    read: qwen4,
    ..QWEN4_MOE
};

pub(super) const QWEN4_MOE: Family = Family {
    model_type: "qwen4_moe_text",
    gguf: "qwen4exp",
    class: "Qwen4MoeForCausalLM",
    wrappers: &["qwen4_moe"],
    defaults: r#"{"vocab_size": 248320, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "num_experts": 512, "num_experts_per_tok": 10, "moe_intermediate_size": 512,
        "shared_expert_intermediate_size": 512, "norm_topk_prob": true, "hc_count": 4, "hc_lowrank": 320,
        "ple_conv_kernel_size": 4, "ngram_size": 3, "heads_per_ngram": 8, "ngram_vocab_size_base": 20000000,
        "make_ngram_vocab_size_divisible_by": 128, "seed": 1234, "split_ngram_parts": 512, "indexer_n_heads": 4,
        "indexer_head_dim": 256, "indexer_budget": 2048, "indexer_compress_ratio": 4}"#,
    fixed: r#"{"attention_dropout": 0, "hidden_act": "silu", "attn_output_gate": true, "indexer_kv_heads": 1}"#,
    read: |keys, spec| {
        qwen4(keys, spec)?;
        spec.features.experts = Some(with_shared_expert(keys, spec)?);
        spec.features.ngrams = ngrams(keys, spec)?;
        Ok(())
    },
    ..QWEN3_5_MOE
};

fn qwen3_moe(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let (step, listed) = (
        keys.count("decoder_sparse_step")?,
        keys.whole_numbers("mlp_only_layers")?.unwrap_or_default(),
    );
    let is_dense = |layer: &usize| listed.contains(layer) || !(layer + 1).is_multiple_of(step);
    let dense_layers = (0..spec.num_hidden_layers).filter(is_dense).collect();
    spec.features.experts =
        Some(Experts { dense_layers, ..keys.experts("moe_intermediate_size")? });
    Ok(())
}

fn with_shared_expert(keys: Keys<'_>, spec: &ModelSpec) -> Result<Experts, ModelSpecError> {
    let shared = Some(SharedExpert::Gated(spec.intermediate_size));
    Ok(Experts { shared, ..keys.experts("moe_intermediate_size")? })
}

/// Reads the blocks of Gated DeltaNet and of gated attention.
fn hybrid(keys: Keys<'_>, spec: &mut ModelSpec, sigmoid_gate: bool) -> Result<(), ModelSpecError> {
    let count =
        |key, default| Ok::<_, ModelSpecError>(keys.optional_count(key)?.unwrap_or(default));
    let every = count("full_attention_interval", 4)?;
    let full = LayerType::FullAttention;
    let words = [
        ("linear_attention", LayerType::Recurrent),
        ("full_attention", full),
        ("indexed_attention", full),
    ];
    let default =
        |layer: usize| if (layer + 1).is_multiple_of(every) { full } else { LayerType::Recurrent };
    spec.layer_types = keys.layer_types(&words, spec.num_hidden_layers, default)?;
    spec.features.attention.gate = Some(AttentionGate::InQueries);
    spec.features.recurrent = Some(RecurrentMixer::DeltaNet(DeltaNet {
        key_heads: count("linear_num_key_heads", 16)?,
        value_heads: count("linear_num_value_heads", 32)?,
        key_dim: count("linear_key_head_dim", 128)?,
        value_dim: count("linear_value_head_dim", 128)?,
        kernel: count("linear_conv_kernel_dim", 4)?,
        sigmoid_gate,
    }));
    Ok(())
}

fn qwen4(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let gate =
        keys.word("output_gate_type", &[("silu", false), ("sigmoid", true)], "silu or sigmoid")?;
    hybrid(keys, spec, gate.unwrap_or(false))?;
    spec.features.streams =
        Some(Streams { count: keys.count("hc_count")?, rank: keys.count("hc_lowrank")? });
    spec.features.attention.indexer = Some(Indexer {
        heads: keys.count("indexer_n_heads")?,
        head_dim: keys.count("indexer_head_dim")?,
        budget: keys.count("indexer_budget")?,
        group: keys.count("indexer_compress_ratio")?,
    });
    Ok(())
}

fn ngrams(keys: Keys<'_>, spec: &ModelSpec) -> Result<Option<NGrams>, ModelSpecError> {
    const LAYERS: &str = "ple_layer_ids";
    let mut layers = keys.whole_numbers(LAYERS)?.unwrap_or_default();
    layers.sort_unstable();
    layers.dedup();
    if layers.is_empty() {
        return Ok(None);
    }
    if let Some(layer) = layers.iter().find(|it| !(1..=spec.num_hidden_layers).contains(*it)) {
        return Err(keys.invalid(
            LAYERS,
            format!("has {layer}"),
            "numbers of blocks, counted from 1",
        ));
    }
    let no_boundary =
        || keys.invalid("eos_token_id", "is missing".into(), "the token that ends n-grams");
    Ok(Some(NGrams {
        layers: layers.into_iter().map(|layer| layer - 1).collect(),
        size: keys.count("ngram_size")?,
        heads: keys.count("heads_per_ngram")?,
        width: keys.optional_count("ple_embed_dim")?.unwrap_or(spec.hidden_size),
        rows_min: keys.count("ngram_vocab_size_base")?,
        rows_multiple: keys.count("make_ngram_vocab_size_divisible_by")?,
        shards: keys.count("split_ngram_parts")?,
        seed: keys.whole_number("seed")? as u64,
        vocab_size: spec.vocab_size,
        boundary: *spec.eos_token_ids.first().ok_or_else(no_boundary)?,
        kernel: keys.count("ple_conv_kernel_size")?,
    }))
}
