//! Rules of llama.cpp beyond the GGUF format: the models that it refuses, and those
//! that it runs differently. `tests/interop` checks these rules against the program.

use fleetune_shared::{ModelSpec, RopeScaling};
use serde_json::Value as Json;

/// Parts of `general.name` that make llama.cpp drop white space after special tokens.
const STRIPPING_NAMES: [&str; 2] = ["phi-3", "phi3"];
/// Tokens that llama.cpp requires with such a name. It drops white space after the first only.
const PHI3_TOKENS: [&str; 4] = ["</s>", "<unk>", "<s>", "<|endoftext|>"];

/// Returns the property of a model that llama.cpp's code for its architecture has no place for.
pub(super) fn unloadable(spec: &ModelSpec) -> Option<&'static str> {
    let is = |architectures: &[&str]| architectures.contains(&spec.gguf_architecture());
    let scaling = &spec.rope_scaling;
    if !is(&["llama"]) && (spec.attention_output_bias || spec.mlp_bias) {
        Some("biases in o_proj or the MLP")
    } else if is(&["gemma", "gemma2"]) && !spec.tie_word_embeddings {
        Some(
            "a head that is not its embedding, as an adapter for embed_tokens or lm_head leaves it",
        )
    } else if is(&["qwen2", "phi3"]) && spec.query_width() != spec.hidden_size {
        Some("heads that are not as wide as `hidden_size` together")
    } else if !is(&["llama"]) && matches!(scaling, Some(RopeScaling::Llama3 { .. })) {
        Some("rope scaling `llama3`")
    } else if !is(&["llama", "phi3"]) && matches!(scaling, Some(RopeScaling::LongRope { .. })) {
        Some("rope scaling `longrope`")
    } else {
        None
    }
}

/// Returns the name nearest to `wanted` with which llama.cpp treats white space after special
/// tokens as `tokenizer`, the content of a `tokenizer.json`, does.
pub(super) fn model_name(wanted: &str, tokenizer: &Json) -> String {
    let has = |text: &&str| {
        !tokenizer["model"]["vocab"][text].is_null()
            || added_tokens(tokenizer).any(|token| token["content"] == *text)
    };
    let must_strip =
        PHI3_TOKENS.iter().all(has) && added_tokens(tokenizer).any(|token| token["rstrip"] == true);
    match (must_strip, strips(wanted)) {
        (true, false) => format!("{wanted} (Phi-3)"),
        (false, true) => wanted.replace('-', " ").replace("i3", "i 3").replace("I3", "I 3"),
        _ => wanted.to_owned(),
    }
}

/// Returns the ways in which llama.cpp's results differ for a model of this `general.name`.
pub(super) fn differences(spec: &ModelSpec, tokenizer: &Json, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    let window = (0..spec.num_hidden_layers).find_map(|layer| spec.window(layer));
    if let Some(window) = window.filter(|window| *window < spec.max_position_embeddings)
        && ["llama", "phi3"].contains(&spec.gguf_architecture())
    {
        found.push(format!(
            "llama.cpp ignores this model's sliding window, so results differ beyond {window} tokens"
        ));
    }
    let differs = |token: &&Json| {
        let is_exempt = PHI3_TOKENS[1..].iter().any(|text| token["content"] == *text);
        token["lstrip"] == true || (token["rstrip"] == true) != (strips(name) && !is_exempt)
    };
    if let Some(token) = added_tokens(tokenizer).find(differs) {
        found.push(format!(
            "llama.cpp and training differ in whether white space beside special tokens such as {} is dropped",
            token["content"]
        ));
    }
    if tokenizer["pre_tokenizer"]["prepend_scheme"] == "first" {
        found.push("llama.cpp puts a space after each special token, and training did not".into());
    }
    found
}

fn strips(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    STRIPPING_NAMES.iter().any(|part| name.contains(part))
}

fn added_tokens(tokenizer: &Json) -> impl Iterator<Item = &Json> {
    tokenizer["added_tokens"].as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn tokenizer(tokens: &[&str], rstrip: bool) -> Json {
        let token = |text| json!({"content": text, "rstrip": rstrip && text == &"</s>"});
        json!({"added_tokens": tokens.iter().map(token).collect::<Vec<_>>()})
    }

    fn spec(model_type: &str, keys: Json) -> ModelSpec {
        let mut config = json!({
            "model_type": model_type, "hidden_size": 64, "intermediate_size": 96, "num_hidden_layers": 2,
            "num_attention_heads": 4, "num_key_value_heads": 4, "head_dim": 16, "vocab_size": 512,
            "max_position_embeddings": 64, "rms_norm_eps": 1e-5,
        });
        let Json::Object(keys) = keys else { panic!("{keys}") };
        config.as_object_mut().unwrap().extend(keys);
        ModelSpec::from_hf_config(&config.to_string()).unwrap()
    }

    #[test]
    fn the_tokenizer_decides_whether_the_name_is_that_of_phi_3() {
        let phi = tokenizer(&PHI3_TOKENS, true);
        assert_eq!(model_name("merged", &phi), "merged (Phi-3)");
        assert_eq!(model_name("Phi-3.5-tuned", &phi), "Phi-3.5-tuned");
        for other in [tokenizer(&PHI3_TOKENS, false), tokenizer(&["</s>"], true)] {
            assert_eq!(model_name("my-model", &other), "my-model");
            for name in ["Phi-3-tuned", "tiny-phi3", "PHI3"] {
                assert!(!strips(&model_name(name, &other)), "{name}");
            }
        }
    }

    #[test]
    fn models_without_a_place_in_their_architecture_are_named() {
        let llama3 = json!({"rope_scaling": {"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0,
            "high_freq_factor": 4.0, "original_max_position_embeddings": 32}});
        for (model_type, keys, part) in [
            ("qwen3", json!({"attention_bias": true}), "biases"),
            ("gemma2", json!({"tie_word_embeddings": false}), "a head that"),
            ("qwen2", json!({"head_dim": 32}), "`hidden_size`"),
            ("qwen2", llama3, "`llama3`"),
        ] {
            assert_eq!(unloadable(&spec(model_type, json!({}))), None);
            assert_eq!(unloadable(&spec("llama", keys.clone())), None);
            assert!(unloadable(&spec(model_type, keys)).unwrap().contains(part), "{part}");
        }
    }

    #[test]
    fn other_results_are_announced() {
        let (plain, phi) = (spec("llama", json!({})), tokenizer(&PHI3_TOKENS, true));
        assert_eq!(differences(&plain, &phi, "Phi-3"), [""; 0]);
        assert!(differences(&plain, &phi, "Phi-4")[0].contains("such as \"</s>\""));
        let first = json!({"pre_tokenizer": {"type": "Metaspace", "prepend_scheme": "first"}});
        assert!(differences(&plain, &first, "")[0].contains("puts a space"));
        let windowed = |window| spec("mistral", json!({"sliding_window": window}));
        assert!(differences(&windowed(8), &json!({}), "")[0].contains("beyond 8 tokens"));
        assert_eq!(differences(&windowed(64), &json!({}), ""), [""; 0]);
    }
}
