//! Models that llama.cpp cannot load, or for which it would compute something else. Its code for each
//! architecture fixes much that `config.json` can change. The reference is build 9222.

use std::path::Path;

use fleetune_shared::model_spec::{
    Activation, KeyValues, LayerType, Mixer, MlpKind, RecurrentMixer,
};
use fleetune_shared::{ModelSpec, RopeScaling};

use super::{llama_cpp, rope};
use crate::{EngineError, Result};

/// Architectures that llama.cpp has only in later builds.
const UNKNOWN: [&str; 2] = ["lfm3", "qwen4exp"];
/// Architectures whose tensors and keys are not written here.
const UNWRITTEN: [&str; 3] = ["apertus", "mellum", "muse-glimmer"];
/// Architectures with a bias in the output of attention, and those with biases in the MLP.
const ATTENTION_BIASES: [&str; 5] = ["llama", "gpt-oss", "granite", "granitemoe", "granitehybrid"];
const MLP_BIASES: [&str; 3] = ["llama", "granite", "nemotron_h"];
/// Architectures with GELU in an MLP without a gate, and a bias in every linear layer of a block.
const LIKE_GPT2: [&str; 3] = ["gpt2", "gptneox", "phi2"];
/// What remains for a model that is not exported.
const SERVE: &str = "serve it with `fleetune serve` or transformers";

/// A property of a model, and whether the model has it.
type Rule = (&'static str, bool);

/// Refuses the model at `path` unless llama.cpp computes what `spec` says.
pub(super) fn check(path: &Path, spec: &ModelSpec) -> Result<()> {
    check_architecture(path, spec, "convert_hf_to_gguf.py")?;
    refusal(spec).map_or(Ok(()), |why| Err(refused(path, &why, SERVE)))
}

/// Refuses the model at `path` if its architecture is not written, and names llama.cpp's script
/// `converter`.
pub(super) fn check_architecture(path: &Path, spec: &ModelSpec, converter: &str) -> Result<()> {
    let why = if is(spec, &UNKNOWN) {
        format!("llama.cpp b9222 has no architecture for model type `{}`", spec.model_type)
    } else if is(spec, &UNWRITTEN) {
        format!("Fleetune writes no GGUF file for model type `{}`", spec.model_type)
    } else {
        return Ok(());
    };
    Err(refused(path, &why, &format!("use `{converter}` of a current llama.cpp, or {SERVE}")))
}

fn refused(path: &Path, why: &str, instead: &str) -> EngineError {
    EngineError::input(format!("{}: {why}; {instead}", path.display()))
}

fn refusal(spec: &ModelSpec) -> Option<String> {
    let architecture = spec.gguf_architecture();
    let first = |rules: Vec<Rule>| rules.into_iter().find(|(_, has)| *has).map(|(what, _)| what);
    if let Some(what) =
        first([layers(spec), scaling(spec), recurrent(spec), experts(spec)].concat())
    {
        return Some(format!("llama.cpp cannot load a {architecture} model with {what}"));
    }
    first([attention(spec), constants(spec)].concat()).map(|what| {
        format!(
            "GGUF cannot represent this model's {what}, so llama.cpp would compute something else"
        )
    })
}

fn is(spec: &ModelSpec, architectures: &[&str]) -> bool {
    architectures.contains(&spec.gguf_architecture())
}

fn differs(a: f64, b: f64) -> bool {
    (a / b - 1.0).abs() > 1e-5
}

fn layers(spec: &ModelSpec) -> Vec<Rule> {
    let has = |kind| (0..spec.num_hidden_layers).any(|block| spec.layer_type(block) == kind);
    if is(spec, &LIKE_GPT2) {
        return vec![("`attention_bias` false", !spec.attention_output_bias)];
    }
    vec![
        (
            "biases in o_proj or the MLP",
            spec.attention_output_bias && !is(spec, &ATTENTION_BIASES)
                || spec.mlp_bias && !is(spec, &MLP_BIASES),
        ),
        ("`attention_bias` false", is(spec, &["gpt-oss"]) && !spec.attention_output_bias),
        (
            "a head that is not its embedding, as an adapter for embed_tokens or lm_head leaves it",
            is(spec, &["gemma", "gemma2"]) && !spec.tie_word_embeddings,
        ),
        (
            "heads that are not as wide as `hidden_size` together",
            is(spec, &["qwen2", "qwen2vl", "phi3", "olmo2", "lfm2", "lfm2moe"])
                && spec.query_width() != spec.hidden_size,
        ),
        (
            "no sliding window in `layer_types`",
            is(spec, &["gemma4", "gpt-oss"]) && !has(LayerType::SlidingAttention),
        ),
        (
            "no attention or no recurrent layer in `layer_types`",
            spec.features.recurrent.is_some()
                && !(has(LayerType::Recurrent) && has(LayerType::FullAttention)),
        ),
    ]
}

fn scaling(spec: &ModelSpec) -> Vec<Rule> {
    use RopeScaling::{Llama3, LongRope, Proportional};
    let scaling = &spec.rope_scaling;
    let (is_gemma4, is_proportional) =
        (is(spec, &["gemma4"]), matches!(scaling, Some(Proportional { .. })));
    vec![
        ("rope scaling `llama3`", !is(spec, &["llama"]) && matches!(scaling, Some(Llama3 { .. }))),
        (
            "rope scaling `longrope`",
            !is(spec, &["llama", "phi3"]) && matches!(scaling, Some(LongRope { .. })),
        ),
        ("rope scaling `proportional`", !is_gemma4 && is_proportional),
        ("another rope scaling than `proportional`", is_gemma4 && !is_proportional),
    ]
}

fn recurrent(spec: &ModelSpec) -> Vec<Rule> {
    const SHORT: &str = "a convolution over one token";
    match spec.features.recurrent {
        None => Vec::new(),
        Some(RecurrentMixer::ShortConv { kernel, bias }) => {
            vec![(SHORT, kernel < 2), ("`conv_bias`", bias)]
        }
        Some(RecurrentMixer::DeltaNet(it)) => vec![
            (SHORT, it.kernel < 2),
            (
                "`linear_key_head_dim` other than `linear_value_head_dim`",
                it.key_dim != it.value_dim,
            ),
            ("`layer_types` without a fixed interval", llama_cpp::period(spec).is_none()),
        ],
        Some(RecurrentMixer::Mamba(it)) => vec![
            (SHORT, it.kernel < 2),
            ("biases in Mamba's projections", it.projection_bias),
            ("no bias in Mamba's convolution", !it.conv_bias),
            ("a `time_step_limit`", it.step_min > 0.0 || it.step_max.is_some()),
            (
                "`mamba_expand` other than 2",
                is(spec, &["granitehybrid"]) && it.heads * it.head_dim != 2 * spec.hidden_size,
            ),
            (
                "a state size that does not divide Mamba's width",
                !(it.heads * it.head_dim).is_multiple_of(it.state_dim),
            ),
        ],
    }
}

fn experts(spec: &ModelSpec) -> Vec<Rule> {
    let Some(it) = &spec.features.experts else { return Vec::new() };
    let is_lfm = is(spec, &["lfm2moe"]);
    vec![
        ("plain MLPs in some blocks and experts in others", !is_lfm && !it.dense_layers.is_empty()),
        ("`norm_topk_prob` false", !is(spec, &["nemotron_h_moe"]) && it.normalise.is_none()),
        ("`use_expert_bias` false", is_lfm && !it.choice_bias),
        ("`routed_scaling_factor` other than 1", is_lfm && differs(it.rule().factor, 1.0)),
        (
            "one expert in each of `n_group` groups",
            it.groups.is_some_and(|(groups, kept)| kept < groups && groups == it.count),
        ),
    ]
}

fn attention(spec: &ModelSpec) -> Vec<Rule> {
    let (architecture, blocks) = (spec.gguf_architecture(), spec.num_hidden_layers);
    let nth = |every: usize, block: usize| (block + 1).is_multiple_of(every);
    let has_other_windows = match architecture {
        "gemma2" | "gemma3" => {
            let every = if architecture == "gemma2" { 2 } else { 6 };
            (0..blocks).any(|it| spec.window(it) != spec.sliding_window.filter(|_| !nth(every, it)))
        }
        "gpt-oss" | "olmo2" => llama_cpp::period(spec).is_none(),
        "qwen2" | "qwen2vl" | "qwen3" => spec.sliding_window.is_some(),
        _ => false,
    };
    // llama.cpp knows the largest Gemma models by their number of blocks.
    let scalar = match (architecture, blocks) {
        ("gemma2", 46) | ("gemma3", 62) => {
            spec.hidden_size as f64 / spec.num_attention_heads as f64
        }
        _ => spec.head_dim as f64,
    };
    let local_base = match architecture {
        "gemma3" => Some(10_000.0),
        "gemma4" => spec.rope_local_base_freq,
        _ => Some(spec.rope_theta),
    };
    let unrotated = &spec.features.attention.unrotated_layers;
    vec![
        ("pattern of sliding windows", has_other_windows),
        (
            "`query_pre_attn_scalar`",
            spec.query_pre_attn_scalar.is_some_and(|it| differs(it, scalar)),
        ),
        ("local rotary base", spec.rope_local_base_freq.is_some_and(|it| Some(it) != local_base)),
        (
            "`no_rope_layers`",
            architecture == "smollm3"
                && (0..blocks).any(|it| unrotated.contains(&it) != nth(4, it)),
        ),
        ("`num_kv_shared_layers`", (0..blocks).any(|block| reuses_other_keys(spec, block))),
    ]
}

/// Returns whether `block` reuses other keys than in llama.cpp: those of the last block that has its own,
/// or with a sliding window those of the block before that.
fn reuses_other_keys(spec: &ModelSpec, block: usize) -> bool {
    let Some(Mixer::Attention(layer)) = spec.block(block).mixer else { return false };
    let KeyValues::Reused(source) = layer.keys else { return false };
    let first = spec.num_hidden_layers - spec.features.attention.shared_kv_layers;
    first < 2 || source + 1 + usize::from(layer.window.is_some()) != first
}

fn constants(spec: &ModelSpec) -> Vec<Rule> {
    let has_gelu = spec.gguf_architecture().starts_with("gemma") || is(spec, &LIKE_GPT2);
    let activation = if has_gelu { Activation::GeluTanh } else { Activation::Silu };
    let has_other_activation = match spec.features.mlp {
        MlpKind::Gated | MlpKind::FusedGated => spec.hidden_act != activation,
        MlpKind::SquaredRelu | MlpKind::Xielu | MlpKind::ClampedSwiglu { .. } => false,
    };
    let has_other_swiglu = matches!(spec.features.mlp,
        MlpKind::ClampedSwiglu { alpha, limit } if differs(alpha, 1.702) || differs(limit, 7.0));
    // Gemma 3 would get the correction in blocks with a sliding window too.
    let has_correction = matches!(spec.rope_scaling,
        Some(RopeScaling::Yarn { factor, attention_factor, .. })
            if rope::yarn_correction(factor, attention_factor).is_some());
    vec![
        ("activation function", has_other_activation),
        ("`swiglu_alpha` or `swiglu_limit`", has_other_swiglu),
        ("`attention_factor` of YaRN", has_correction && is(spec, &["gemma3"])),
        // The published gpt-oss has `truncate` false, so it gets a warning instead.
        (
            "`beta_fast`, `beta_slow` or `truncate` of YaRN",
            rope::has_other_ramp(spec) && !is(spec, &["gpt-oss"]),
        ),
    ]
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    /// Returns a small model with these `keys`.
    pub(in crate::export) fn spec(model_type: &str, keys: &Json) -> ModelSpec {
        let mut config = json!({
            "model_type": model_type, "hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 4,
            "num_attention_heads": 4, "num_key_value_heads": 4, "head_dim": 16, "vocab_size": 512,
            "max_position_embeddings": 64, "rms_norm_eps": 1e-5, "pad_token_id": 0, "query_pre_attn_scalar": null,
            "vocab_size_per_layer_input": 512, "hybrid_override_pattern": "M*ME", "full_attn_idxs": [2],
            "mamba_d_state": 16,
        });
        config.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        ModelSpec::from_hf_config(&config.to_string()).unwrap()
    }

    #[test]
    fn settings_that_llama_cpp_lacks_are_named() {
        let (full, sliding, linear) = ("full_attention", "sliding_attention", "linear_attention");
        let llama3 = json!({"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0,
            "high_freq_factor": 4.0, "original_max_position_embeddings": 32});
        let yarn = json!({"rope_type": "yarn", "factor": 4.0, "truncate": false});
        for (model_type, keys, part) in [
            ("qwen3", json!({"attention_bias": true}), "biases"),
            ("gemma2", json!({"tie_word_embeddings": false}), "a head that"),
            ("gemma2", json!({"query_pre_attn_scalar": 12}), "`query_pre_attn_scalar`"),
            ("gemma3_text", json!({"rope_local_base_freq": 500}), "local rotary base"),
            ("qwen2", json!({"head_dim": 32}), "`hidden_size`"),
            ("qwen2", json!({"rope_scaling": llama3}), "`llama3`"),
            ("qwen2", json!({"rope_scaling": yarn}), "`truncate`"),
            ("qwen2", json!({"use_sliding_window": true, "max_window_layers": 1}), "windows"),
            ("llama", json!({"hidden_act": "gelu_pytorch_tanh"}), "activation"),
            ("smollm3", json!({"no_rope_layer_interval": 3}), "`no_rope_layers`"),
            ("olmo3", json!({"layer_types": [full, sliding, sliding, full]}), "windows"),
            ("gpt_neox", json!({"attention_bias": false}), "`attention_bias` false"),
            ("gpt_oss", json!({"swiglu_limit": 1.5}), "`swiglu_limit`"),
            ("qwen3_5_text", json!({"linear_key_head_dim": 64}), "`linear_key_head_dim`"),
            ("qwen3_5_text", json!({"layer_types": [full, linear, linear, full]}), "interval"),
            ("lfm2", json!({"conv_bias": true}), "`conv_bias`"),
            ("lfm2", json!({"full_attn_idxs": []}), "no attention"),
            ("lfm2_moe", json!({"routed_scaling_factor": 1.5}), "`routed_scaling_factor`"),
            ("lfm2_moe", json!({"norm_topk_prob": false}), "`norm_topk_prob`"),
            ("nemotron_h", json!({"hybrid_override_pattern": "M*-E"}), "plain MLPs"),
            ("nemotron_h", json!({"time_step_limit": [0.0, 0.5]}), "`time_step_limit`"),
            (
                "gemma4_text",
                json!({"layer_types": [full, sliding, sliding, full], "num_kv_shared_layers": 2}),
                "`num_kv_shared_layers`",
            ),
        ] {
            assert_eq!(refusal(&spec(model_type, &json!({}))), None, "{model_type}");
            let why = refusal(&spec(model_type, &keys)).unwrap_or_default();
            assert!(why.contains(part), "{model_type} {keys}: {why}");
        }
    }
}
