//! Facts on a card, and the files that go with it.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::BlobHash;
use fleetune_shared::internal::HasKind;
use fleetune_shared::recipe::FinetuningTask;
use fleetune_shared::recipe::Prompting;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::source::Source;

/// Name of the card in a result.
pub const README: &str = "README.md";
/// Name of the file by which the hub leaves files out of an upload.
pub const GITIGNORE: &str = ".gitignore";
/// Its content. The first line marks it within a file of the user.
pub const IGNORED: &str = "\
# Fleetune: rows of data, local paths and training state, which are not for publishing.
/*answers.jsonl
/completions.jsonl
/origin.json
/report.json
/checkpoint-*/
/.checkpoint-*/
/.best*
/.earlier/
/.fleetune*
/.result.tmp/
";

const ADAPTER_CONFIG: &str = "adapter_config.json";
const PROMPTING: &str = "prompt_format.json";

/// Public facts about a result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelCard {
    pub(crate) name: String,
    /// One model, or all of a merge of models.
    pub(crate) bases: Vec<Source>,
    /// Datasets of the hub that it was trained on.
    pub(crate) datasets: BTreeSet<String>,
    pub(crate) recipe: Map<String, Value>,
    /// Optimizer step of the weights, if known.
    pub(crate) step: Option<u64>,
    /// Method and parameters of a merge. The recipe is then that of its adapter.
    pub(crate) merge: Map<String, Value>,
    pub(crate) inputs: Vec<HashedFile>,
    pub(crate) evaluations: Vec<Evaluation>,
    /// Scores of a merged adapter. Merging rounds the weights, so they are not the model's own.
    pub(crate) adapter_evaluations: Vec<Evaluation>,
    pub(crate) prompting: Prompting,
    pub(crate) loading: Loading,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct HashedFile {
    pub(crate) role: String,
    pub(crate) name: String,
    pub(crate) hash: BlobHash,
}

/// Scores on one set of rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Evaluation {
    pub(crate) rows: String,
    pub(crate) result: BTreeMap<String, f64>,
    pub(crate) before: BTreeMap<String, f64>,
    /// Whether `before` is of the adapter that training began with, and not of the base.
    pub(crate) is_continued: bool,
}

impl Evaluation {
    /// Returns the finite scores; `None` if the result has none.
    pub(crate) fn finite(mut self) -> Option<Self> {
        for scores in [&mut self.result, &mut self.before] {
            scores.retain(|_, value| value.is_finite());
        }
        (!self.result.is_empty()).then_some(self)
    }
}

/// Properties of the files that decide how a program loads them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Loading {
    pub(crate) is_adapter: bool,
    pub(crate) has_tokenizer: bool,
    pub(crate) has_template: bool,
    /// Class of transformers for the base, if no `Auto` class fits the adapter.
    pub(crate) class: Option<String>,
}

/// Those of a result's files that matter to its card, by name.
#[derive(Debug, Default)]
pub struct ResultFiles(pub BTreeMap<&'static str, Vec<u8>>);

impl ResultFiles {
    /// Names, each with whether its content is needed.
    pub const WANTED: [(&str, bool); 4] = [
        (ADAPTER_CONFIG, true),
        (PROMPTING, true),
        ("tokenizer.json", false),
        ("chat_template.jinja", false),
    ];
}

impl ModelCard {
    /// Adds what the result's files say. A damaged file says nothing here, so that the result can
    /// still be fetched; programs that load it report the damage.
    #[must_use]
    pub fn with_files(mut self, is_adapter: bool, ResultFiles(files): &ResultFiles) -> Self {
        let [config, prompting, tokenizer, template] =
            ResultFiles::WANTED.map(|it| files.get(it.0));
        let config = config.filter(|_| is_adapter).and_then(|it| serde_json::from_slice(it).ok());
        let config: Value = config.unwrap_or_default();
        let class = config["auto_mapping"]["base_model_class"].as_str();
        let is_name = |it: &&str| it.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        self.loading = Loading {
            is_adapter,
            has_tokenizer: tokenizer.is_some(),
            has_template: template.is_some(),
            class: class.filter(is_name).map(Into::into),
        };
        if let Some(saved) = prompting.and_then(|it| serde_json::from_slice(it).ok()) {
            self.prompting = saved;
        }
        self
    }

    /// Names another base, also in the recipe.
    #[must_use]
    pub fn with_base(mut self, base: Source) -> Self {
        if let Some(name) = self.recipe.get_mut("model_name_or_path") {
            *name = base.name.as_str().into();
        }
        Self { bases: vec![base], ..self }
    }

    pub(crate) fn after_merge(self) -> Self {
        Self { adapter_evaluations: self.evaluations, evaluations: Vec::new(), ..self }
    }

    /// Returns the public keys of its recipe; none if that is unknown.
    #[must_use]
    pub fn recipe(&self) -> &Map<String, Value> {
        &self.recipe
    }

    /// Returns how the result was prompted in training.
    #[must_use]
    pub fn prompting(&self) -> &Prompting {
        &self.prompting
    }

    /// Returns whether the result is an adapter.
    #[must_use]
    pub fn is_adapter(&self) -> bool {
        self.loading.is_adapter
    }

    /// Returns the recipe's `task`, if there is a recipe.
    pub(crate) fn task(&self) -> Option<&str> {
        let task = self.recipe.get("task").and_then(Value::as_str).unwrap_or("sft");
        (!self.recipe.is_empty()).then_some(task)
    }

    /// Returns whether a script drove the training.
    pub(crate) fn is_scripted(&self) -> bool {
        let task = serde_json::from_value::<FinetuningTask>(self.task().into());
        task.is_ok_and(|task| task.kind().is_scripted())
    }

    pub(crate) fn scores_texts(&self) -> bool {
        self.task() == Some("reward")
    }

    pub(crate) fn adds_tokens(&self) -> bool {
        ["add_tokens", "add_special_tokens"].iter().any(|key| self.recipe.contains_key(*key))
    }
}
