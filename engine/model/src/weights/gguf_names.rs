//! Mapping between tensor names of llama.cpp and of Hugging Face. Reference:
//! `gguf-py/gguf/tensor_mapping.py` of llama.cpp.

use fleetune_shared::{ModelSpec, NormPlacement};

/// Names outside the blocks, as `(gguf, hf)`.
const TOP_LEVEL_NAMES: [(&str, &str); 3] =
    [("token_embd", "model.embed_tokens"), ("output_norm", "model.norm"), ("output", "lm_head")];

/// Names inside a block that are the same for all architectures.
const BLOCK_NAMES: [(&str, &str); 11] = [
    ("attn_norm", "input_layernorm"),
    ("attn_q", "self_attn.q_proj"),
    ("attn_k", "self_attn.k_proj"),
    ("attn_v", "self_attn.v_proj"),
    ("attn_qkv", "self_attn.qkv_proj"),
    ("attn_q_norm", "self_attn.q_norm"),
    ("attn_k_norm", "self_attn.k_norm"),
    ("attn_output", "self_attn.o_proj"),
    ("ffn_gate", "mlp.gate_proj"),
    ("ffn_down", "mlp.down_proj"),
    ("post_ffw_norm", "post_feedforward_layernorm"),
];

/// Returns names inside a block that depend on the architecture.
fn architecture_names(spec: &ModelSpec) -> [(&'static str, &'static str); 3] {
    let before_mlp = match spec.norm_placement {
        NormPlacement::Pre | NormPlacement::Post => "post_attention_layernorm",
        NormPlacement::Sandwich => "pre_feedforward_layernorm",
    };
    let up = if spec.fused_projections { "mlp.gate_up_proj" } else { "mlp.up_proj" };
    [("ffn_norm", before_mlp), ("ffn_up", up), ("post_attention_norm", "post_attention_layernorm")]
}

/// Converts `blk.3.attn_q.weight` to `model.layers.3.self_attn.q_proj.weight`.
pub(crate) fn hf_name(gguf: &str, spec: &ModelSpec) -> Option<String> {
    let (module, kind) = gguf.rsplit_once('.')?;
    if let Some((_, hf)) = TOP_LEVEL_NAMES.iter().find(|(name, _)| *name == module) {
        return Some(format!("{hf}.{kind}"));
    }
    let (block, module) = module.strip_prefix("blk.")?.split_once('.')?;
    let (_, hf) = modules(spec).find(|(name, _)| *name == module)?;
    Some(format!("model.layers.{block}.{hf}.{kind}"))
}

/// Reverses `hf_name`.
pub fn gguf_name(hf: &str, spec: &ModelSpec) -> Option<String> {
    let (module, kind) = hf.rsplit_once('.')?;
    if let Some((gguf, _)) = TOP_LEVEL_NAMES.iter().find(|(_, name)| *name == module) {
        return Some(format!("{gguf}.{kind}"));
    }
    let (block, module) = module.strip_prefix("model.layers.")?.split_once('.')?;
    let (gguf, _) = modules(spec).find(|(gguf, name)| {
        // Only architectures with sandwich norms have this norm.
        let absent = *gguf == "post_attention_norm" && spec.norm_placement == NormPlacement::Pre;
        *name == module && !absent
    })?;
    Some(format!("blk.{block}.{gguf}.{kind}"))
}

fn modules(spec: &ModelSpec) -> impl Iterator<Item = (&'static str, &'static str)> {
    BLOCK_NAMES.into_iter().chain(architecture_names(spec))
}
