//! Llama and its close relatives: Mistral, Ministral 3, Phi-3, SmolLM3, OLMo 2 and Olmo 3.

use crate::model_spec::family::{Biases, Family, PartialRotary, Windows};
use crate::model_spec::keys::Keys;
use crate::model_spec::{ModelSpec, ModelSpecError, NormPlacement, RopeScaling};

/// Llama within Idefics3 and SmolVLM, whose files leave out sizes that have the default value.
pub(super) const IDEFICS3: Family = Family {
    wrappers: &["idefics3", "smolvlm"],
    defaults: r#"{"vocab_size": 32000, "hidden_size": 4096, "intermediate_size": 11008, "num_hidden_layers": 32,
        "num_attention_heads": 32, "max_position_embeddings": 2048, "rms_norm_eps": 1e-6}"#,
    ..Family::LLAMA
};

pub(super) const MISTRAL: Family = Family {
    model_type: "mistral",
    // llama.cpp has no architecture `mistral`. Such files use `llama` and are read as Llama.
    gguf: "",
    class: "MistralForCausalLM",
    num_key_value_heads: Some(8),
    biases: Biases::None,
    windows: Windows::Always,
    sliding_window: Some(4096),
    ..Family::LLAMA
};

pub(super) const PHI3: Family = Family {
    model_type: "phi3",
    gguf: "phi3",
    class: "Phi3ForCausalLM",
    partial_rotary: PartialRotary::Dimensions,
    biases: Biases::None,
    fused_projections: true,
    windows: Windows::Always,
    ..Family::LLAMA
};

pub(super) const MINISTRAL3: Family = Family {
    model_type: "ministral3",
    gguf: "mistral3",
    class: "Ministral3ForCausalLM",
    wrappers: &["mistral3"],
    head_dim: Some(128),
    num_key_value_heads: Some(8),
    rope_theta: 1e6,
    biases: Biases::None,
    windows: Windows::Always,
    defaults: r#"{"vocab_size": 131072, "max_position_embeddings": 262144, "rms_norm_eps": 1e-5, "pad_token_id": 11,
        "rope_parameters": {"rope_type": "yarn", "factor": 16, "original_max_position_embeddings": 16384,
            "mscale": 1, "mscale_all_dim": 1, "llama_4_scaling_beta": 0.1}}"#,
    read: query_growth,
    ..Family::STRICT
};

pub(super) const SMOLLM3: Family = Family {
    model_type: "smollm3",
    gguf: "smollm3",
    class: "SmolLM3ForCausalLM",
    tie_word_embeddings: true,
    num_key_value_heads: Some(4),
    rope_theta: 2e6,
    defaults: r#"{"vocab_size": 128256, "max_position_embeddings": 32768, "rms_norm_eps": 1e-6,
        "pad_token_id": 128004, "no_rope_layer_interval": 4}"#,
    fixed: r#"{"attention_dropout": 0, "use_sliding_window": false}"#,
    read: unrotated_layers,
    ..Family::STRICT
};

pub(super) const OLMO3: Family = Family {
    model_type: "olmo3",
    gguf: "olmo2",
    class: "Olmo3ForCausalLM",
    rope_theta: 5e5,
    rope_local_base_freq: Some(5e5),
    biases: Biases::Attention,
    qk_norm: true,
    norm_placement: NormPlacement::Post,
    windows: Windows::Pattern(4),
    sliding_window: Some(4096),
    defaults: r#"{"vocab_size": 50304, "max_position_embeddings": 2048, "rms_norm_eps": 1e-5, "pad_token_id": 1}"#,
    read: |_, spec| {
        spec.features.attention.wide_qk_norm = true;
        Ok(())
    },
    ..Family::STRICT
};

pub(super) const OLMO2: Family = Family {
    model_type: "olmo2",
    class: "Olmo2ForCausalLM",
    rope_theta: 1e4,
    rope_local_base_freq: None,
    windows: Windows::Never,
    sliding_window: None,
    defaults: r#"{"vocab_size": 50304, "hidden_size": 4096, "intermediate_size": 11008, "num_hidden_layers": 32,
        "num_attention_heads": 32, "max_position_embeddings": 2048, "rms_norm_eps": 1e-5, "pad_token_id": 1,
        "eos_token_id": 50279}"#,
    ..OLMO3
};

fn query_growth(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    const BETA: &str = "llama_4_scaling_beta";
    let rope = match keys.nested("rope_parameters", "rope_parameters.")? {
        Some(rope) => Some(rope),
        None => keys.nested("rope_scaling", "rope_scaling.")?,
    };
    let Some(rope) = rope else { return Ok(()) };
    let Some(beta) = rope.optional_amount(BETA)?.filter(|beta| *beta > 0.0) else { return Ok(()) };
    let original = match spec.rope_scaling {
        Some(RopeScaling::Yarn { original_max_position_embeddings: original, .. }) => original,
        _ => rope.count("original_max_position_embeddings")?,
    };
    spec.features.attention.query_growth = Some((beta, original));
    Ok(())
}

fn unrotated_layers(keys: Keys<'_>, spec: &mut ModelSpec) -> Result<(), ModelSpecError> {
    const FLAGS: &str = "no_rope_layers";
    let (every, layers) = (keys.count("no_rope_layer_interval")?, spec.num_hidden_layers);
    // Despite its name, the list has a 1 for each block that rotates.
    let are_zero = keys.whole_numbers(FLAGS)?.map(|all| all.iter().map(|it| *it == 0).collect());
    spec.features.attention.unrotated_layers = keys
        .blocks_with(FLAGS, are_zero, layers)?
        .unwrap_or_else(|| (0..layers).filter(|layer| (layer + 1).is_multiple_of(every)).collect());
    Ok(())
}
