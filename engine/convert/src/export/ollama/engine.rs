//! Ways in which Ollama 0.24 runs a GGUF file differently from llama.cpp. It has an engine of its own for
//! most newer architectures, and an older llama.cpp for the others. `tests/interop` checks both.

use fleetune_shared::{ModelSpec, RopeScaling};

use crate::export::{llama_cpp, rope};

/// Architectures of its own engine, which has no adapters.
const OWN_ENGINE: [&str; 14] = [
    "gemma3",
    "gemma4",
    "gpt-oss",
    "lfm2",
    "lfm2moe",
    "mistral3",
    "nemotron_h",
    "nemotron_h_moe",
    "qwen3",
    "qwen3moe",
    "qwen3vl",
    "qwen3vlmoe",
    "qwen35",
    "qwen35moe",
];
/// Architectures whose prompts it writes itself.
const OWN_PROMPTS: [&str; 3] = ["gemma4", "nemotron_h", "nemotron_h_moe"];

/// Returns why Ollama would compute something else for a model, or for an adapter of it.
pub(super) fn refusal(spec: &ModelSpec, is_adapter: bool) -> Option<String> {
    // For Gemma 3 and Qwen 3, the Modelfile is written with a warning.
    if let Some(why) = without_adapters(spec).filter(|_| is_adapter && !spec.reads_gguf()) {
        return Some(why);
    }
    let groups = spec.features.experts.as_ref().and_then(|experts| experts.groups);
    let starts_with_other_heads = spec.window(0).is_none()
        && spec.features.attention.full_heads.is_some_and(|it| it.1 != spec.num_key_value_heads);
    let what = if llama_cpp::unusual_window_period(spec).is_some() || starts_with_other_heads {
        "pattern of sliding windows"
    } else if groups.is_some_and(|(groups, kept)| kept < groups) {
        "groups of experts"
    } else if has_other_scaling(spec) {
        "rope scaling"
    } else {
        return None;
    };
    Some(format!(
        "Ollama 0.24 does not implement this model's {what}; export without a Modelfile, and use llama.cpp"
    ))
}

/// Returns the ways in which Ollama's results differ from those of training.
pub(super) fn warnings(spec: &ModelSpec, is_adapter: bool) -> Vec<String> {
    let architecture = spec.gguf_architecture();
    let prompts = OWN_PROMPTS.contains(&architecture).then(|| {
        format!(
            "Ollama 0.24 ignores the TEMPLATE of a {architecture} model and uses the publisher's format, so \
             results differ if you trained with another chat template"
        )
    });
    without_adapters(spec).filter(|_| is_adapter).into_iter().chain(prompts).collect()
}

fn without_adapters(spec: &ModelSpec) -> Option<String> {
    let architecture = spec.gguf_architecture();
    OWN_ENGINE.contains(&architecture).then(|| {
        format!(
            "Ollama 0.24 applies no adapter to a {architecture} model; merge it into its base and export that"
        )
    })
}

/// Returns whether its own engine lacks the model's scaling. It has YaRN as publishers use it.
fn has_other_scaling(spec: &ModelSpec) -> bool {
    match (spec.gguf_architecture(), &spec.rope_scaling) {
        ("mistral3", Some(RopeScaling::Yarn { factor, attention_factor, .. })) => {
            *attention_factor != 1.0 && rope::yarn_correction(*factor, *attention_factor).is_some()
        }
        ("gpt-oss", Some(RopeScaling::Yarn { factor, attention_factor, .. })) => {
            rope::yarn_correction(*factor, *attention_factor).is_some()
        }
        ("mistral3", _) | ("gpt-oss", Some(_)) => true,
        (name, Some(RopeScaling::Yarn { .. })) => OWN_ENGINE.contains(&name),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::export::limits::tests::spec;

    #[test]
    fn settings_that_ollama_lacks_are_named() {
        let yarn = json!({"rope_parameters": {"rope_type": "yarn", "factor": 4.0, "attention_factor": 1.3}});
        for (model_type, keys, part) in [
            ("olmo3", &json!({"sliding_window_pattern": 3}), "sliding windows"),
            ("nemotron_h", &json!({"n_group": 2}), "groups of experts"),
            ("ministral3", &yarn, "rope scaling"),
            ("gpt_oss", &yarn, "rope scaling"),
            ("qwen3", &yarn, "rope scaling"),
        ] {
            assert_eq!(refusal(&spec(model_type, &json!({})), false), None, "{model_type}");
            assert!(
                refusal(&spec(model_type, keys), false).unwrap().contains(part),
                "{model_type}"
            );
        }
    }

    #[test]
    fn adapters_need_its_llama_cpp() {
        let [lfm, qwen, granite] = ["lfm2", "qwen3", "granite"].map(|it| spec(it, &json!({})));
        assert!(refusal(&lfm, true).unwrap().contains("applies no adapter"));
        assert!(refusal(&qwen, true).is_none() && warnings(&qwen, true)[0].contains("no adapter"));
        assert!(refusal(&granite, true).is_none() && warnings(&granite, true).is_empty());
    }
}
