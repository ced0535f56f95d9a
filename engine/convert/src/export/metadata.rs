//! GGUF metadata keys of a model configuration.

use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::gpt_form::{GptForm, LayerOrder};
use fleetune_shared::model_spec::{Experts, FeedForward, Mixer, RecurrentMixer, SharedExpert};
use fleetune_shared::vision::{TowerKind, VisionSpec};

use super::file::Value;
use super::{FileType, llama_cpp, rope};

/// Metadata keys in file order.
pub(super) type Metadata = Vec<(String, Value)>;
/// Keys without the architecture's prefix.
type Keys = Vec<(&'static str, Value)>;

/// ggml's `LLAMA_EXPERT_GATING_FUNC_TYPE_SIGMOID`.
const SIGMOID_GATING: usize = 2;

/// Returns the metadata keys of a complete model.
pub(super) fn for_model(
    spec: &ModelSpec,
    tower: Option<&VisionSpec>,
    name: &str,
    kind: FileType,
) -> Metadata {
    let architecture = spec.gguf_architecture();
    let mut keys = vec![
        ("general.architecture".to_owned(), Value::Text(architecture.into())),
        ("general.type".to_owned(), Value::Text("model".into())),
        ("general.name".to_owned(), Value::Text(name.into())),
        ("general.file_type".to_owned(), Value::U32(kind.file_type())),
        ("general.quantization_version".to_owned(), Value::U32(2)),
    ];
    let epsilon = ("attention.layer_norm_epsilon", Value::F32(spec.rms_norm_eps as f32));
    let own = match architecture {
        "gemma4" => gemma4(spec),
        "granite" | "granitemoe" | "granitehybrid" => granite(spec),
        // Nemotron-H has only RMS norms, but later builds of llama.cpp require the key.
        "gpt2" | "phi2" | "nemotron_h" | "nemotron_h_moe" => vec![epsilon],
        "gptneox" => {
            let is_parallel =
                GptForm::of(spec).is_some_and(|it| it.order != LayerOrder::Sequential);
            vec![epsilon, ("use_parallel_residual", Value::Bool(is_parallel))]
        }
        "qwen35" | "qwen35moe" => qwen35(spec, tower),
        "qwen2vl" => vec![sections(spec, tower)],
        "qwen3vl" | "qwen3vlmoe" => qwen3vl(spec, tower),
        _ => Vec::new(),
    };
    let groups = [
        sizes(spec),
        attention(spec),
        rope::keys(spec),
        spec.features.recurrent.map(recurrent).unwrap_or_default(),
        spec.features.experts.as_ref().map(experts).unwrap_or_default(),
        own,
    ];
    let prefixed = |(key, value)| (format!("{architecture}.{key}"), value);
    keys.extend(groups.into_iter().flatten().map(prefixed));
    keys
}

fn counts<const N: usize>(counts: [(&'static str, usize); N]) -> Keys {
    counts.map(|(key, count)| (key, Value::count(count))).into()
}

/// Returns one count if all blocks have the same, and otherwise a list.
fn per_block(spec: &ModelSpec, count: impl Fn(usize) -> usize) -> Value {
    let blocks = 0..spec.num_hidden_layers;
    if blocks.clone().all(|block| count(block) == count(0)) {
        return Value::count(count(0));
    }
    Value::I32s(blocks.map(|block| count(block) as i32).collect())
}

fn sizes(spec: &ModelSpec) -> Keys {
    // llama.cpp tells the layers of most hybrid models by the sizes that are 0.
    let inner = |block| match spec.block(block).feed_forward {
        None => 0,
        Some(FeedForward::Mlp(width) | FeedForward::Parallel(width, _)) => width,
        Some(FeedForward::Experts(experts)) if experts.dense_layers.is_empty() => experts.width,
        Some(FeedForward::Experts(_)) => spec.intermediate_size,
    };
    let kv_heads = |block| match spec.block(block).mixer {
        Some(Mixer::Attention(attention)) => attention.kv_heads,
        Some(Mixer::Recurrent(RecurrentMixer::DeltaNet(_))) => spec.num_key_value_heads,
        _ => 0,
    };
    let (head_dim, rotary_dim) = match spec.features.attention.full_heads {
        Some((head_dim, _)) => (head_dim, head_dim),
        None => (spec.head_dim, spec.rotary_dim()),
    };
    vec![
        ("block_count", Value::count(spec.num_hidden_layers)),
        ("context_length", Value::count(spec.max_position_embeddings)),
        ("embedding_length", Value::count(spec.hidden_size)),
        ("feed_forward_length", per_block(spec, inner)),
        ("attention.head_count", Value::count(spec.num_attention_heads)),
        ("attention.head_count_kv", per_block(spec, kv_heads)),
        ("attention.key_length", Value::count(head_dim)),
        ("attention.value_length", Value::count(head_dim)),
        ("rope.dimension_count", Value::count(rotary_dim)),
        ("vocab_size", Value::count(spec.vocab_size)),
        ("attention.layer_norm_rms_epsilon", Value::F32(spec.rms_norm_eps as f32)),
        ("rope.freq_base", Value::F32(spec.rope_theta as f32)),
    ]
}

fn attention(spec: &ModelSpec) -> Keys {
    let mut keys = Vec::new();
    // llama.cpp's `llama` architecture has no sliding window. A Mistral model with a window gives
    // the same results up to that many tokens.
    if let Some(window) = spec.sliding_window.filter(|_| spec.gguf_architecture() != "llama") {
        keys.push(("attention.sliding_window", Value::count(window)));
    }
    if let Some(period) = llama_cpp::unusual_window_period(spec) {
        keys.push(("attention.sliding_window_pattern", Value::count(period)));
    }
    // Without the key, llama.cpp caps the logits of Gemma 4.
    let uncapped = (spec.gguf_architecture() == "gemma4").then_some(0.0);
    for (key, cap) in [
        ("attn_logit_softcapping", spec.attn_logit_softcapping),
        ("final_logit_softcapping", spec.final_logit_softcapping.or(uncapped)),
    ] {
        keys.extend(cap.map(|cap| (key, Value::F32(cap as f32))));
    }
    keys
}

fn recurrent(mixer: RecurrentMixer) -> Keys {
    let (kernel, heads, head_dim, groups, state_dim) = match mixer {
        RecurrentMixer::ShortConv { kernel, .. } => return counts([("shortconv.l_cache", kernel)]),
        RecurrentMixer::DeltaNet(it) => {
            (it.kernel, it.value_heads, it.value_dim, it.key_heads, it.key_dim)
        }
        RecurrentMixer::Mamba(it) => (it.kernel, it.heads, it.head_dim, it.groups, it.state_dim),
    };
    counts([
        ("ssm.conv_kernel", kernel),
        ("ssm.inner_size", heads * head_dim),
        ("ssm.state_size", state_dim),
        ("ssm.time_step_rank", heads),
        ("ssm.group_count", groups),
    ])
}

fn experts(experts: &Experts) -> Keys {
    let mut keys = counts([
        ("expert_count", experts.count),
        ("expert_used_count", experts.chosen),
        ("expert_feed_forward_length", experts.width),
    ]);
    if let Some(SharedExpert::Plain(width) | SharedExpert::Gated(width)) = experts.shared {
        keys.push(("expert_shared_feed_forward_length", Value::count(width)));
    }
    if !experts.dense_layers.is_empty() {
        keys.push(("leading_dense_block_count", Value::count(experts.dense_layers.len())));
    }
    if let Some((groups, kept)) = experts.groups.filter(|(groups, kept)| kept < groups) {
        keys.extend(counts([("expert_group_count", groups), ("expert_group_used_count", kept)]));
    }
    if experts.sigmoid {
        keys.extend([
            ("expert_gating_func", Value::count(SIGMOID_GATING)),
            ("expert_weights_norm", Value::Bool(experts.normalise.is_some())),
            ("expert_weights_scale", Value::F32(experts.rule().factor as f32)),
        ]);
    }
    keys
}

fn gemma4(spec: &ModelSpec) -> Keys {
    let mut keys = counts([
        ("attention.key_length_swa", spec.head_dim),
        ("attention.value_length_swa", spec.head_dim),
        ("rope.dimension_count_swa", spec.head_dim),
        ("attention.shared_kv_layers", spec.features.attention.shared_kv_layers),
        ("embedding_length_per_layer_input", spec.features.per_layer_width.unwrap_or(0)),
    ]);
    let windows = (0..spec.num_hidden_layers).map(|block| spec.window(block).is_some());
    let local_base = spec.rope_local_base_freq.unwrap_or(spec.rope_theta);
    keys.push(("attention.sliding_window_pattern", Value::Bools(windows.collect())));
    keys.push(("rope.freq_base_swa", Value::F32(local_base as f32)));
    keys
}

fn granite(spec: &ModelSpec) -> Keys {
    let multipliers = spec.features.multipliers;
    let rotates = spec.features.attention.unrotated_layers.is_empty();
    vec![
        ("embedding_scale", Value::F32(spec.embedding_scale() as f32)),
        ("attention.scale", Value::F32(spec.attention_scale() as f32)),
        ("residual_scale", Value::F32(multipliers.residual.unwrap_or(1.0) as f32)),
        ("logit_scale", Value::F32(multipliers.logits_divisor.unwrap_or(1.0) as f32)),
        // For Granite, llama.cpp reads this key as the switch of rotary positions.
        ("rope.scaling.finetuned", Value::Bool(rotates)),
    ]
}

/// Returns the pairs of a head that turn with time, height and width. In a text, all three are its
/// position, so any division serves without a tower.
fn sections(spec: &ModelSpec, tower: Option<&VisionSpec>) -> (&'static str, Value) {
    let pairs = spec.rotary_dim() / 2;
    let even = [pairs.div_ceil(3), (pairs + 1) / 3, pairs / 3];
    let sections = tower.and_then(|it| it.axes).map_or(even, |axes| axes.sections);
    let sections = sections.into_iter().map(|pairs| pairs as i32).chain([0]);
    ("rope.dimension_sections", Value::I32s(sections.collect()))
}

fn qwen35(spec: &ModelSpec, tower: Option<&VisionSpec>) -> Keys {
    let interval = llama_cpp::period(spec);
    vec![sections(spec, tower), ("full_attention_interval", Value::count(interval.unwrap_or(0)))]
}

fn qwen3vl(spec: &ModelSpec, tower: Option<&VisionSpec>) -> Keys {
    let deepstack = match tower.map(|it| &it.kind) {
        Some(TowerKind::Qwen3 { deepstack, .. }) => deepstack.len(),
        _ => 0,
    };
    vec![sections(spec, tower), ("n_deepstack_layers", Value::count(deepstack))]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::limits::tests::spec;

    #[test]
    fn nemotron_has_its_epsilon_under_both_keys() {
        let keys = for_model(&spec("nemotron_h", &serde_json::json!({})), None, "", FileType::F32);
        for name in ["layer_norm_epsilon", "layer_norm_rms_epsilon"] {
            assert!(keys.iter().any(|(key, _)| *key == format!("nemotron_h_moe.attention.{name}")));
        }
    }
}
