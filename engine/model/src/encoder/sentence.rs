//! Settings of a sentence-transformers model, in the files of its versions 2 to 6.

use std::path::Path;

use fleetune_data::chat::tokenizer::files::json as json_if_any;
use serde_json::Value;

use crate::Result;
use crate::weights::files::invalid_file;

/// Reduction of the states of a text's tokens to one vector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pooling {
    #[default]
    First,
    Mean,
    Max,
}

/// Steps around the encoder. The default is that of a classifier.
#[derive(Debug, Default)]
pub(super) struct SentenceSettings {
    pub(super) pooling: Pooling,
    pub(super) tokens_max: Option<u64>,
    pub(super) lowercases: bool,
    /// Number of the first values of an embedding that count (`truncate_dim`).
    pub(super) dimensions_max: Option<usize>,
}

impl SentenceSettings {
    pub(super) fn read(folder: &Path) -> Result<Self> {
        let read = |name: &str| json_if_any(&folder.join(name));
        let refused = |why: &str| Err(invalid_file(folder, why));
        let Value::Array(modules) = read("modules.json")? else {
            return refused("has no modules.json, expected a model of sentence-transformers");
        };
        let mut steps = Vec::from_iter(modules.iter().map(class_and_folder));
        // It changes no cosine.
        steps.retain(|(class, _)| *class != "Normalize");
        if steps != [("Transformer", ""), ("Pooling", "1_Pooling")] {
            return refused(&format!(
                "modules.json has {steps:?}, expected only a Transformer in this folder, a Pooling \
                 in 1_Pooling, and a Normalize"
            ));
        }
        let general = read("config_sentence_transformers.json")?;
        let dimensions_max = general["truncate_dim"].as_u64().map(|it| it as usize);
        if !general["default_prompt_name"].is_null() {
            return refused("has a `default_prompt_name`, expected a model without a prompt");
        }
        let Some(pooling) = pooling(&read("1_Pooling/config.json")?) else {
            return refused("1_Pooling/config.json must name one of the modes cls, mean and max");
        };
        let own = read("sentence_bert_config.json")?;
        let lowercases = own["do_lower_case"] == true;
        Ok(Self { pooling, tokens_max: own["max_seq_length"].as_u64(), lowercases, dimensions_max })
    }
}

fn class_and_folder(module: &Value) -> (&str, &str) {
    let class = module["type"].as_str().and_then(|name| name.rsplit('.').next());
    (class.unwrap_or_default(), module["path"].as_str().unwrap_or_default())
}

fn pooling(keys: &Value) -> Option<Pooling> {
    let switches = keys.as_object()?.iter().filter(|(_, value)| value.as_bool() == Some(true));
    let modes = switches.filter_map(|(key, _)| key.strip_prefix("pooling_mode_"));
    let modes = Vec::from_iter(modes.chain(keys["pooling_mode"].as_str()));
    match modes[..] {
        ["cls" | "cls_token"] => Some(Pooling::First),
        ["mean" | "mean_tokens"] => Some(Pooling::Mean),
        ["max" | "max_tokens"] => Some(Pooling::Max),
        _ => None,
    }
}
