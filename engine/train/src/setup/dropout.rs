//! Note about the dropout in a base's `config.json`, which the engine does not apply.

use std::path::Path;

use fleetune_shared::model_spec::{CONFIG, object};
use fleetune_shared::{Notice, Recipe};
use serde_json::Value;

use crate::{EngineError, Result};

/// Keys of dropout, each with its default in GPT-2. Other families default to 0.
const RATES: [(&str, f64); 5] = [
    ("attention_dropout", 0.0),
    ("hidden_dropout", 0.0),
    ("attn_pdrop", 0.1),
    ("embd_pdrop", 0.1),
    ("resid_pdrop", 0.1),
];

/// Returns a note if transformers would train the model at `path` with dropout under this recipe.
pub(crate) fn dropout_note(path: &Path, recipe: &Recipe) -> Result<Option<Notice>> {
    // A GGUF file has no dropout.
    if !recipe.kind().trains() || recipe.objective.disables_dropout() || path.is_file() {
        return Ok(None);
    }
    let path = path.join(CONFIG);
    let text = std::fs::read_to_string(&path).map_err(|e| EngineError::io(&path, e))?;
    let config = object(&text).map_err(|e| EngineError::input(e.to_string()))?;
    let rates = rates(&Value::Object(config)).join(", ");
    Ok((!rates.is_empty()).then(|| {
        Notice::note(format!(
            "the model's own dropout is not applied ({rates}); to compare this run with \
             transformers, set it to 0 there"
        ))
    }))
}

/// Lists the rates above 0 of a configuration's text part, each after its key.
fn rates(config: &Value) -> Vec<String> {
    let text = config.get("text_config").filter(|it| it.is_object()).unwrap_or(config);
    let is_gpt2 = text["model_type"] == "gpt2";
    let shown = |(key, default): (&str, f64)| {
        let rate = text[key].as_f64().or(is_gpt2.then_some(default))?;
        (rate > 0.0).then(|| format!("{key} {rate}"))
    };
    RATES.into_iter().filter_map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dropout_that_transformers_would_apply_is_named() {
        let gpt2 = r#"{"model_type": "gpt2", "attn_pdrop": 0, "embd_pdrop": 0.2}"#;
        let wrapper = r#"{"text_config": {"attention_dropout": 0.5}}"#;
        let folder = tempfile::tempdir().unwrap();
        for (config, task, expected) in [
            (gpt2, "sft", Some("embd_pdrop 0.2, resid_pdrop 0.1")),
            (gpt2, "dpo", None),
            (wrapper, "sft", Some("attention_dropout 0.5")),
            (r#"{"model_type": "gpt_neox", "classifier_dropout": 0.1}"#, "sft", None),
        ] {
            std::fs::write(folder.path().join(CONFIG), config).unwrap();
            let keys = format!("model_name_or_path: m\ndataset_name: d\ntask: {task}");
            let note = dropout_note(folder.path(), &Recipe::read(&keys).unwrap()).unwrap();
            let note = note.as_ref().map(Notice::to_string).unwrap_or_default();
            assert_eq!(note.split(['(', ')']).nth(1), expected, "{config}");
        }
    }
}
