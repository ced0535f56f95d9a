//! The model that a quantised checkpoint was made from, by its model card.

use serde_json::Value;

use super::stored::EARLY_QUANTIZATION;
use super::{ModelSpec, ModelSpecError};
use crate::hub_id::is_hub_id;

/// File name of a model card.
pub const MODEL_CARD: &str = "README.md";

/// Returns whether the text of a `config.json` is refused for the quantisation of its weights.
#[must_use]
pub fn has_unreadable_quantization(config: &str) -> bool {
    matches!(ModelSpec::from_hf_config(config), Err(ModelSpecError::Key { key, .. })
        if key.split('.').any(|part| ["quantization_config", EARLY_QUANTIZATION].contains(&part)))
}

/// Returns advice that names the original model, if the metadata of `card` has one `base_model` that is
/// a name on the hub.
#[must_use]
pub fn original_model_advice(card: &str) -> Option<String> {
    let (metadata, _) =
        card.trim_start_matches('\u{FEFF}').strip_prefix("---")?.split_once("\n---")?;
    let metadata = crate::yaml::parse(metadata).ok()?;
    let name = match &metadata["base_model"] {
        Value::Array(names) if names.len() == 1 => names[0].as_str()?,
        name => name.as_str()?,
    };
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "/-_.".contains(it));
    (is_plain && is_hub_id(name))
        .then(|| format!("the model card names {name} as the original model"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_name_of_the_hub_is_advised() {
        let advice =
            |keys: &str| original_model_advice(&format!("---\r\n{keys}\r\n---\r\n# M\n---"));
        let expected = Some("the model card names Qwen/Qwen3-8B as the original model".to_owned());
        assert_eq!(advice("license: mit\nbase_model: Qwen/Qwen3-8B"), expected);
        assert_eq!(advice("base_model:\n- Qwen/Qwen3-8B\ntags: [awq]"), expected);
        for keys in
            ["", "- 1", "base_model: [a/b, c/d]", "base_model: \"a/\\e[2Jb\"", "base_model: ["]
        {
            assert_eq!(advice(keys), None, "{keys}");
        }
        assert_eq!(original_model_advice("base_model: a/b\n---"), None);
    }
}
