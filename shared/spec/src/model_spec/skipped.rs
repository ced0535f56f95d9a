//! Linear layers that a bitsandbytes checkpoint did not quantise, by its configuration.

use std::collections::BTreeMap;

use regex::RegexSet;
use serde::Deserialize;

use super::keys::Keys;
use super::{ModelSpec, ModelSpecError, ModuleRole, StoredWeights};

/// Key of the modules that bitsandbytes leaves as they are, also with 4 bits.
const SKIPPED: &str = "llm_int8_skip_modules";

/// Returns [`ModelSpec::dense_linears`] of a configuration.
pub(super) fn dense_linears(
    keys: Keys<'_>,
    spec: &ModelSpec,
) -> Result<BTreeMap<String, usize>, ModelSpecError> {
    let mut dense = BTreeMap::new();
    let object = keys.object.get("quantization_config").and_then(|value| value.as_object());
    let (Some(object), Some(StoredWeights::FourBit { .. } | StoredWeights::EightBit)) =
        (object, spec.stored)
    else {
        return Ok(dense);
    };
    let keys = Keys { object, path: "quantization_config." };
    let expected = "a list of module names or regular expressions";
    let names = keys.optional(SKIPPED, expected, |value| Vec::<String>::deserialize(value).ok())?;
    let skipped = RegexSet::new(names.iter().flatten().map(|name| skip_pattern(name)))
        .map_err(|error| keys.invalid(SKIPPED, format!("is unusable ({error})"), expected))?;
    for module in spec.modules().into_iter().filter(|it| it.role == ModuleRole::Linear) {
        if spec.spellings(&module.name).iter().any(|name| skipped.is_match(name)) {
            *dense.entry(module.leaf.to_owned()).or_default() += 1;
        }
    }
    Ok(dense)
}

/// Returns an expression for the modules that one entry of [`SKIPPED`] selects: in transformers 5
/// those that end with it or begin with a match of it, in transformers 4 those that have it between
/// two dots.
fn skip_pattern(name: &str) -> String {
    let text = regex::escape(name);
    let as_text = format!(r"{text}$|(?:^|\.){text}\.");
    match regex::Regex::new(name) {
        Ok(_) if name.ends_with('.') => format!("{as_text}|^(?:{name})"),
        Ok(_) => format!(r"{as_text}|^(?:{name})(?:\.|$)"),
        // transformers 4 accepts any text.
        Err(_) => as_text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn dense(names: Value) -> Result<String, ModelSpecError> {
        let config = json!({
            "model_type": "qwen2", "num_hidden_layers": 12, "hidden_size": 8, "intermediate_size": 8,
            "num_attention_heads": 2, "num_key_value_heads": 2, "vocab_size": 8, "max_position_embeddings": 8,
            "rms_norm_eps": 1e-5, "quantization_config": {"load_in_4bit": true, SKIPPED: names},
        });
        Ok(json!(ModelSpec::from_hf_config(&config.to_string())?.dense_linears).to_string())
    }

    #[test]
    fn skipped_modules_are_counted() {
        for (name, expected) in [
            ("lm_head", "{}"),
            ("model.layers.1.mlp", r#"{"down_proj":1,"gate_proj":1,"up_proj":1}"#),
            ("model.layers.1.mlp.gate", "{}"),
            ("mlp", r#"{"down_proj":12,"gate_proj":12,"up_proj":12}"#),
            ("o_proj", r#"{"o_proj":12}"#),
            (r"model\.layers\.1\d\..*q_proj", r#"{"q_proj":2}"#),
            ("model.language_model.layers.3.self_attn.o_proj", r#"{"o_proj":1}"#),
            ("language_model.model.layers.3.self_attn.o_proj", r#"{"o_proj":1}"#),
            ("model.visual", "{}"),
            ("*(", "{}"),
        ] {
            assert_eq!(dense([name].into()).unwrap(), expected, "{name}");
        }
        assert!(dense(7.into()).unwrap_err().to_string().contains("llm_int8_skip_modules` is 7"));
    }
}
