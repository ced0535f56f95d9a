//! Granite, and Granite 4.0 with its optional Mamba layers and experts.

use crate::model_spec::family::{Biases, Family};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{LLAMA_NAMES, Names};
use crate::model_spec::{
    Experts, LayerType, Mamba, MlpKind, ModelSpec, ModelSpecError, Multipliers, RecurrentMixer,
    SharedExpert,
};

pub(super) const GRANITE: Family = Family {
    model_type: "granite",
    gguf: "granite",
    class: "GraniteForCausalLM",
    defaults: r#"{"vocab_size": 32000, "max_position_embeddings": 2048, "rms_norm_eps": 1e-6}"#,
    read: multipliers,
    ..Family::STRICT
};

pub(super) const GRANITE_HYBRID: Family = Family {
    model_type: "granitemoehybrid",
    gguf: "granitehybrid",
    class: "GraniteMoeHybridForCausalLM",
    names: &Names {
        recurrent: "mamba",
        mlp: "shared_mlp",
        mlp_linears: ["", "", "input_linear", "output_linear"],
        moe: "block_sparse_moe",
        router: ["router", ""],
        shared_expert: "shared_mlp",
        ..LLAMA_NAMES
    },
    biases: Biases::Attention,
    defaults: r#"{"vocab_size": 32000, "max_position_embeddings": 2048, "rms_norm_eps": 1e-6, "num_experts": 8,
        "num_experts_per_tok": 2, "shared_intermediate_size": 1024, "mamba_n_heads": 128, "mamba_n_groups": 1,
        "mamba_d_state": 256, "mamba_d_conv": 4, "mamba_expand": 2, "mamba_conv_bias": true}"#,
    aliases: &[("num_experts", "num_local_experts"), ("layer_types", "layers_block_type")],
    fixed: r#"{"attention_dropout": 0, "hidden_act": "silu", "normalization_function": "rmsnorm"}"#,
    read: hybrid,
    ..Family::STRICT
};

fn multipliers(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let factor = |key| Ok::<_, ModelSpecError>(Some(keys.optional_number(key)?.unwrap_or(1.0)));
    spec.features.multipliers = Multipliers {
        embedding: factor("embedding_multiplier")?,
        attention: factor("attention_multiplier")?,
        residual: factor("residual_multiplier")?,
        logits_divisor: factor("logits_scaling")?,
    };
    Ok(())
}

fn hybrid(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    multipliers(keys, spec)?;
    let (mamba, full) = (LayerType::Recurrent, LayerType::FullAttention);
    let words = [
        ("mamba", mamba),
        ("linear_attention", mamba),
        ("attention", full),
        ("full_attention", full),
    ];
    spec.layer_types = keys.layer_types(&words, spec.num_hidden_layers, |_| mamba)?;
    spec.intermediate_size = keys.count("shared_intermediate_size")?;
    let features = &mut spec.features;
    features.mlp = MlpKind::FusedGated;
    if keys.word("position_embedding_type", &[("rope", true), ("nope", false)], "rope or nope")?
        != Some(true)
    {
        features.attention.unrotated_layers = (0..spec.num_hidden_layers).collect();
    }
    if keys.whole_number("num_experts")? > 0 {
        let shared = Some(SharedExpert::Plain(spec.intermediate_size));
        features.experts =
            Some(Experts { normalise: Some(0.0), shared, ..keys.experts("intermediate_size")? });
    }
    if spec.layer_types.contains(&mamba) {
        let (heads, (step_min, step_max)) =
            (keys.count("mamba_n_heads")?, keys.limits("time_step_limit")?);
        features.recurrent = Some(RecurrentMixer::Mamba(Mamba {
            heads,
            head_dim: keys.count("mamba_expand")?.saturating_mul(spec.hidden_size) / heads,
            groups: keys.count("mamba_n_groups")?,
            state_dim: keys.count("mamba_d_state")?,
            kernel: keys.count("mamba_d_conv")?,
            conv_bias: keys.is_set("mamba_conv_bias")?,
            projection_bias: keys.is_set("mamba_proj_bias")?,
            step_min,
            step_max,
        }));
    }
    Ok(())
}
