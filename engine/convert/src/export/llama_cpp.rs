//! Rules of llama.cpp beyond the GGUF format: how it treats names and patterns of layers, and the models
//! that it runs a little differently. `tests/interop` checks these rules against the program.

use fleetune_shared::ModelSpec;
use fleetune_shared::model_spec::LayerType;
use serde_json::Value as Json;

use super::rope;

/// Parts of `general.name` that make llama.cpp drop white space after special tokens.
const STRIPPING_NAMES: [&str; 2] = ["phi-3", "phi3"];
/// Tokens that llama.cpp requires with such a name. It drops white space after the first only.
const PHI3_TOKENS: [&str; 4] = ["</s>", "<unk>", "<s>", "<|endoftext|>"];

/// Returns `n` if exactly every n-th block has full attention.
pub(super) fn period(spec: &ModelSpec) -> Option<usize> {
    let (blocks, is_full) =
        (spec.num_hidden_layers, |block| spec.layer_type(block) == LayerType::FullAttention);
    let period = (0..blocks).position(is_full).unwrap_or(blocks) + 1;
    (0..blocks).all(|block| is_full(block) == (block + 1).is_multiple_of(period)).then_some(period)
}

/// Returns the [`period`] of sliding windows if the file must state it.
pub(super) fn unusual_window_period(spec: &ModelSpec) -> Option<usize> {
    let usual = match spec.gguf_architecture() {
        "gpt-oss" => 2,
        "olmo2" => 4,
        _ => return None,
    };
    spec.sliding_window.and(period(spec)).filter(|period| *period != usual)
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
        && ["llama", "mistral3", "phi3"].contains(&spec.gguf_architecture())
    {
        found.push(format!(
            "llama.cpp ignores this model's sliding window, so results differ beyond {window} tokens"
        ));
    }
    if rope::has_other_ramp(spec) {
        let why = "llama.cpp rounds the ends of YaRN's ramp, so some rotary frequencies differ and answers can \
                   have other tokens; `fleetune serve` has those of training";
        found.push(why.into());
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
    use crate::export::limits::tests::spec;

    fn tokenizer(tokens: &[&str], rstrip: bool) -> Json {
        let token = |text| json!({"content": text, "rstrip": rstrip && text == &"</s>"});
        json!({"added_tokens": tokens.iter().map(token).collect::<Vec<_>>()})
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
    fn other_results_are_announced() {
        let (plain, phi) = (spec("llama", &json!({})), tokenizer(&PHI3_TOKENS, true));
        assert_eq!(differences(&plain, &phi, "Phi-3"), [""; 0]);
        assert!(differences(&plain, &phi, "Phi-4")[0].contains("such as \"</s>\""));
        let first = json!({"pre_tokenizer": {"type": "Metaspace", "prepend_scheme": "first"}});
        assert!(differences(&plain, &first, "")[0].contains("puts a space"));
        assert!(differences(&spec("gpt_oss", &json!({})), &json!({}), "")[0].contains("YaRN"));
        let windowed = |window| spec("mistral", &json!({"sliding_window": window}));
        assert!(differences(&windowed(8), &json!({}), "")[0].contains("beyond 8 tokens"));
        assert_eq!(differences(&windowed(64), &json!({}), ""), [""; 0]);
    }
}
