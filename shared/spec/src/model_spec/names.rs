//! Names of the modules that families call differently.

/// Last name of a module in transformers, and its name in a GGUF file.
pub(super) type Name = (&'static str, &'static str);

/// Names in one family. Paths are relative to the block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Names {
    /// Norms before and after the mixer.
    pub(super) mixer_norms: [Name; 2],
    /// Norms before and after the feed-forward layer.
    pub(super) feed_forward_norms: [Name; 2],
    pub(super) final_norm: Name,
    /// Path of attention.
    pub(super) attention: &'static str,
    /// Queries, keys and values in one matrix.
    pub(super) qkv: &'static str,
    pub(super) attention_output: &'static str,
    pub(super) qk_norms: [&'static str; 2],
    /// Path of a recurrent mixer.
    pub(super) recurrent: &'static str,
    /// Path of the MLP.
    pub(super) mlp: &'static str,
    /// Gate, up, both in one matrix, and down.
    pub(super) mlp_linears: [&'static str; 4],
    /// Path of the layer that has the router and `experts`.
    pub(super) moe: &'static str,
    /// The router's projection and the bias of its choice, relative to `moe`.
    pub(super) router: [&'static str; 2],
    /// Path of the shared expert.
    pub(super) shared_expert: &'static str,
}

pub(super) const LLAMA_NAMES: Names = Names {
    mixer_norms: [
        ("input_layernorm", "attn_norm"),
        ("post_attention_layernorm", "post_attention_norm"),
    ],
    feed_forward_norms: [
        ("post_attention_layernorm", "ffn_norm"),
        ("post_feedforward_layernorm", "post_ffw_norm"),
    ],
    final_norm: ("norm", "output_norm"),
    attention: "self_attn",
    qkv: "qkv_proj",
    attention_output: "o_proj",
    qk_norms: ["q_norm", "k_norm"],
    recurrent: "linear_attn",
    mlp: "mlp",
    mlp_linears: ["gate_proj", "up_proj", "gate_up_proj", "down_proj"],
    moe: "mlp",
    router: ["gate", "gate.e_score_correction_bias"],
    shared_expert: "mlp.shared_expert",
};

/// Names of Qwen3.5 and gpt-oss. llama.cpp calls their second norm as transformers does.
pub(super) const POST_ATTENTION_NAMES: Names = Names {
    feed_forward_norms: [LLAMA_NAMES.mixer_norms[1], LLAMA_NAMES.feed_forward_norms[1]],
    ..LLAMA_NAMES
};

/// Names of Gemma 2 and later, which have four norms in a block.
pub(super) const SANDWICH_NAMES: Names = Names {
    feed_forward_norms: [
        ("pre_feedforward_layernorm", "ffn_norm"),
        LLAMA_NAMES.feed_forward_norms[1],
    ],
    ..LLAMA_NAMES
};
