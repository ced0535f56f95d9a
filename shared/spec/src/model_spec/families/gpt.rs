//! The families with LayerNorm: GPT-2, GPT-NeoX (Pythia), and Phi-1 to Phi-2. Their dropout is not applied.

use crate::model_spec::family::{Family, PartialRotary};
use crate::model_spec::gpt_form::{GptForm, LayerOrder};
use crate::model_spec::names::{LLAMA_NAMES, Names};
use crate::model_spec::{Activation, ModelSpec};

const PLAIN: GptForm = GptForm {
    order: LayerOrder::Sequential,
    exact_gelu: false,
    qkv_by_head: false,
    learned_positions: false,
    head_bias: false,
};

const NEOX: GptForm = GptForm { exact_gelu: true, qkv_by_head: true, ..PLAIN };
pub(in crate::model_spec) const NEOX_SEQUENTIAL_TYPE: &str = "gpt_neox_sequential";

pub(super) const GPT2: Family = Family {
    model_type: "gpt2",
    gguf: "gpt2",
    class: "GPT2LMHeadModel",
    gpt: Some(GptForm { learned_positions: true, ..PLAIN }),
    names: &Names {
        mixer_norms: [("ln_1", "attn_norm"); 2],
        feed_forward_norms: [("ln_2", "ffn_norm"); 2],
        final_norm: ("ln_f", "output_norm"),
        attention: "attn",
        qkv: "c_attn",
        attention_output: "c_proj",
        mlp_linears: ["", "c_fc", "", "c_proj"],
        ..LLAMA_NAMES
    },
    hidden_act: Activation::GeluTanh,
    tie_word_embeddings: true,
    fused_projections: true,
    defaults: r#"{"vocab_size": 50257, "hidden_size": 768, "intermediate_size": 3072, "num_hidden_layers": 12,
        "num_attention_heads": 12, "max_position_embeddings": 1024, "rms_norm_eps": 1e-5,
        "bos_token_id": 50256, "eos_token_id": 50256}"#,
    aliases: &[
        ("hidden_size", "n_embd"),
        ("intermediate_size", "n_inner"),
        ("num_hidden_layers", "n_layer"),
        ("num_attention_heads", "n_head"),
        ("max_position_embeddings", "n_positions"),
        ("rms_norm_eps", "layer_norm_epsilon"),
        ("hidden_act", "activation_function"),
    ],
    fixed: r#"{"scale_attn_weights": true, "scale_attn_by_inverse_layer_idx": false, "add_cross_attention": false}"#,
    read: |keys, spec| {
        spec.intermediate_size = keys.optional_count("n_inner")?.unwrap_or(4 * spec.hidden_size);
        set_biases(spec, true);
        clear_unread_keys(spec);
        Ok(())
    },
    ..Family::LLAMA
};

pub(super) const GPT_NEOX: Family = Family {
    model_type: "gpt_neox",
    gguf: "gptneox",
    class: "GPTNeoXForCausalLM",
    gpt: Some(GptForm { order: LayerOrder::Parallel { shared_norm: false }, ..NEOX }),
    names: &Names {
        final_norm: ("final_layer_norm", "output_norm"),
        attention: "attention",
        qkv: "query_key_value",
        attention_output: "dense",
        mlp_linears: ["", "dense_h_to_4h", "", "dense_4h_to_h"],
        ..LLAMA_NAMES
    },
    hidden_act: Activation::GeluTanh,
    partial_rotary: PartialRotary::Dimensions,
    fused_projections: true,
    defaults: r#"{"vocab_size": 50432, "hidden_size": 6144, "intermediate_size": 24576, "num_hidden_layers": 44,
        "num_attention_heads": 64, "max_position_embeddings": 2048, "rms_norm_eps": 1e-5,
        "partial_rotary_factor": 0.25, "bos_token_id": 0, "eos_token_id": 2}"#,
    aliases: &[
        ("rms_norm_eps", "layer_norm_eps"),
        ("rope_theta", "rotary_emb_base"),
        ("partial_rotary_factor", "rotary_pct"),
    ],
    read: |keys, spec| {
        if keys.flag("use_parallel_residual")? == Some(false) {
            NEOX_SEQUENTIAL_TYPE.clone_into(&mut spec.model_type);
        }
        set_biases(spec, keys.flag("attention_bias")?.unwrap_or(true));
        clear_unread_keys(spec);
        Ok(())
    },
    ..Family::LLAMA
};

/// GPT-NeoX with `use_parallel_residual: false`, as in RedPajama-INCITE.
pub(super) const GPT_NEOX_SEQUENTIAL: Family = Family {
    model_type: NEOX_SEQUENTIAL_TYPE,
    variant_of: Some(GPT_NEOX.model_type),
    gpt: Some(NEOX),
    ..GPT_NEOX
};

pub(super) const PHI: Family = Family {
    model_type: "phi",
    gguf: "phi2",
    class: "PhiForCausalLM",
    gpt: Some(GptForm {
        order: LayerOrder::Parallel { shared_norm: true },
        head_bias: true,
        ..PLAIN
    }),
    names: &Names {
        final_norm: ("final_layernorm", "output_norm"),
        attention_output: "dense",
        mlp_linears: ["", "fc1", "", "fc2"],
        ..LLAMA_NAMES
    },
    hidden_act: Activation::GeluTanh,
    partial_rotary: PartialRotary::Dimensions,
    defaults: r#"{"vocab_size": 51200, "hidden_size": 2048, "intermediate_size": 8192, "num_hidden_layers": 24,
        "num_attention_heads": 32, "max_position_embeddings": 2048, "rms_norm_eps": 1e-5,
        "partial_rotary_factor": 0.5, "bos_token_id": 1, "eos_token_id": 2}"#,
    aliases: &[("rms_norm_eps", "layer_norm_eps")],
    fixed: r#"{"qk_layernorm": false, "tie_word_embeddings": false}"#,
    read: |_, spec| {
        set_biases(spec, true);
        Ok(())
    },
    ..Family::LLAMA
};

fn set_biases(spec: &mut ModelSpec, in_attention: bool) {
    spec.attention_bias = in_attention;
    spec.attention_output_bias = in_attention;
    spec.mlp_bias = true;
}

/// Undoes the common keys that GPT-2 and GPT-NeoX lack: each head has its own keys, and the row of the
/// padding token trains like any other.
fn clear_unread_keys(spec: &mut ModelSpec) {
    spec.num_key_value_heads = spec.num_attention_heads;
    spec.pad_token_id = None;
}
