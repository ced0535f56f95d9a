//! Nemotron-H, in which each block is one layer: Mamba 2, attention, an MLP or experts.

use crate::model_spec::family::{Biases, Family};
use crate::model_spec::keys::Keys;
use crate::model_spec::names::{LLAMA_NAMES, Name, Names};
use crate::model_spec::{
    Experts, LayerType, Mamba, MlpKind, ModelSpec, ModelSpecError, RecurrentMixer, SharedExpert,
};

const NORMS: [Name; 2] = [("norm", "attn_norm"), ("", "")];

pub(super) const NEMOTRON_H: Family = Family {
    model_type: "nemotron_h",
    gguf: "nemotron_h",
    class: "NemotronHForCausalLM",
    names: &Names {
        mixer_norms: NORMS,
        feed_forward_norms: NORMS,
        final_norm: ("norm_f", "output_norm"),
        attention: "mixer",
        recurrent: "mixer",
        mlp: "mixer",
        moe: "mixer",
        shared_expert: "mixer.shared_experts",
        ..LLAMA_NAMES
    },
    head_dim: Some(128),
    num_key_value_heads: Some(8),
    biases: Biases::None,
    // The list of layers decides their number.
    defaults: r#"{"num_hidden_layers": 1, "vocab_size": 131072, "max_position_embeddings": 4096,
        "layer_norm_epsilon": 1e-5, "pad_token_id": 0, "intermediate_size": 21504, "ssm_state_size": 128,
        "mamba_num_heads": 128, "mamba_head_dim": 64, "n_groups": 8, "conv_kernel": 4, "use_conv_bias": true,
        "n_routed_experts": 8, "num_experts_per_tok": 2, "moe_intermediate_size": 7688,
        "moe_shared_expert_intermediate_size": 7688, "n_group": 1, "topk_group": 1, "norm_topk_prob": true}"#,
    aliases: &[
        ("rms_norm_eps", "layer_norm_epsilon"),
        ("num_experts", "n_routed_experts"),
        ("n_groups", "mamba_n_groups"),
        ("conv_kernel", "mamba_d_conv"),
        ("use_conv_bias", "mamba_conv_bias"),
        ("time_step_limit", "mamba_dt_limit"),
    ],
    fixed: r#"{"attention_dropout": 0, "hidden_dropout": 0, "attention_bias": false, "sliding_window": null,
        "mlp_hidden_act": "relu2", "mamba_hidden_act": "silu", "moe_latent_size": null, "n_shared_experts": 1}"#,
    read,
    ..Family::STRICT
};

/// Returns the layers as letters: `M` Mamba, `*` attention, `-` an MLP, `E` experts.
fn pattern(keys: Keys<'_>) -> Result<Vec<char>, ModelSpecError> {
    let words = [
        ("linear_attention", 'M'),
        ("mamba", 'M'),
        ("full_attention", '*'),
        ("attention", '*'),
        ("mlp", '-'),
        ("moe", 'E'),
    ];
    if let Some(layers) =
        keys.words("layers_block_type", &words, "a list of mamba, attention, mlp and moe")?
    {
        return Ok(layers);
    }
    keys.required(
        "hybrid_override_pattern",
        "one of the letters M, *, - and E per block",
        |value| {
            value
                .as_str()?
                .chars()
                .map(|letter| "M*-E".contains(letter).then_some(letter))
                .collect()
        },
    )
}

fn read(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    let pattern = pattern(keys)?;
    let kind = |letter: &char| match letter {
        'M' => LayerType::Recurrent,
        '*' => LayerType::FullAttention,
        _ => LayerType::FeedForward,
    };
    let layers = |letter| (0..pattern.len()).filter(|layer| pattern[*layer] == letter).collect();
    spec.num_hidden_layers = pattern.len();
    spec.layer_types = pattern.iter().map(kind).collect();
    spec.mlp_bias = keys.is_set("mlp_bias")?;
    let features = &mut spec.features;
    features.single_layer_blocks = true;
    features.mlp = MlpKind::SquaredRelu;
    features.attention.unrotated_layers = layers('*');
    let (step_min, step_max) = keys.limits("time_step_limit")?;
    features.recurrent = Some(RecurrentMixer::Mamba(Mamba {
        heads: keys.count("mamba_num_heads")?,
        head_dim: keys.count("mamba_head_dim")?,
        groups: keys.count("n_groups")?,
        state_dim: keys.count("ssm_state_size")?,
        kernel: keys.count("conv_kernel")?,
        conv_bias: keys.is_set("use_conv_bias")?,
        projection_bias: keys.is_set("use_bias")?,
        step_min,
        step_max,
    }));
    if pattern.contains(&'E') {
        let experts = keys.experts("moe_intermediate_size")?;
        features.experts = Some(Experts {
            dense_layers: layers('-'),
            sigmoid: true,
            choice_bias: true,
            groups: Some((keys.count("n_group")?, keys.count("topk_group")?)),
            normalise: experts.normalise.map(|_| 1e-20),
            factor: keys.optional_number("routed_scaling_factor")?,
            shared: Some(SharedExpert::Plain(keys.count("moe_shared_expert_intermediate_size")?)),
            aux_loss_coef: None,
            ..experts
        });
    }
    Ok(())
}
