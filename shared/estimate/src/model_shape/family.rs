//! Properties that affect memory, of architectures and variants that the engine cannot train. Source:
//! transformers' `modeling_*.py` and `configuration_*.py`.

/// Architecture properties. Other architectures are defined by their differences from [`LLAMA`].
#[derive(Clone, Copy)]
pub(super) struct Family {
    pub(super) gated: bool,
    pub(super) layer_norm: bool,
    pub(super) norms: u64,
    pub(super) qk_norm: bool,
    pub(super) qkv_bias: bool,
    pub(super) linear_bias: bool,
    pub(super) fused_qkv: bool,
    pub(super) tied: bool,
    pub(super) learned_positions: bool,
    /// Whether `intermediate_size` is the sum of the widths of gate and up (first Qwen).
    pub(super) width_includes_gate: bool,
}

pub(super) const LLAMA: Family = Family {
    gated: true,
    layer_norm: false,
    norms: 2,
    qk_norm: false,
    qkv_bias: false,
    linear_bias: false,
    fused_qkv: false,
    tied: false,
    learned_positions: false,
    width_includes_gate: false,
};

/// MLP without a gate, with LayerNorm and biases.
const PLAIN: Family =
    Family { gated: false, layer_norm: true, qkv_bias: true, linear_bias: true, ..LLAMA };

/// Returns the properties of a known `model_type`.
pub(super) fn family_of(model_type: &str) -> Option<Family> {
    Some(match model_type {
        "mixtral" | "olmo" | "internlm2" => LLAMA,
        "qwen" => Family { qkv_bias: true, fused_qkv: true, width_includes_gate: true, ..LLAMA },
        "qwen2_moe" => Family { qkv_bias: true, ..LLAMA },
        "cohere" | "cohere2" => Family { layer_norm: true, norms: 1, tied: true, ..LLAMA },
        "stablelm" => Family { layer_norm: true, ..LLAMA },
        "starcoder2" => Family { tied: true, ..PLAIN },
        "phi" => Family { norms: 1, ..PLAIN },
        "gptj" => Family { norms: 1, qkv_bias: false, ..PLAIN },
        "gpt_neox" => Family { fused_qkv: true, ..PLAIN },
        "falcon" => Family {
            norms: 1,
            qkv_bias: false,
            linear_bias: false,
            fused_qkv: true,
            tied: true,
            ..PLAIN
        },
        "bloom" => Family { fused_qkv: true, tied: true, ..PLAIN },
        "gpt2" | "gpt_bigcode" => {
            Family { fused_qkv: true, tied: true, learned_positions: true, ..PLAIN }
        }
        "opt" => Family { tied: true, learned_positions: true, ..PLAIN },
        "mpt" => {
            Family { qkv_bias: false, linear_bias: false, fused_qkv: true, tied: true, ..PLAIN }
        }
        _ => return None,
    })
}
