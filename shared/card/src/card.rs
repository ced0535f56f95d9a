//! Facts on a card.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::ending::StopCause;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::model_files::PROMPTING;
use fleetune_shared::provenance::file_digest;
use fleetune_shared::recipe::{FinetuningTask, RecipeKeys};
use fleetune_shared::recipe::{Prompting, Ranking, RecipeError};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::saved_prompting::SavedPrompting;
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::{BlobHash, JobId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::publishing::ADAPTER_CONFIG;
use crate::reference::{Content, Link};
use crate::source::Source;

/// Most earlier stages on a card.
pub(crate) const STAGES_MAX: usize = MainScore::EARLIER_STAGES_MAX;

/// Public facts about a result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelCard {
    pub(crate) name: String,
    /// Job that made the result, if one did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) job: Option<JobId>,
    /// Version of the program that trained, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trained_by: Option<String>,
    /// One model, or all of a merge of models.
    pub(crate) bases: Vec<Source>,
    /// Datasets of the hub that it was trained on.
    pub(crate) datasets: BTreeSet<String>,
    pub(crate) recipe: Map<String, Value>,
    /// Whether the recipe has `sample_by: line` only by the names of its files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) assumes_lines: bool,
    /// Optimizer step of the weights, if known.
    pub(crate) step: Option<u64>,
    /// Method and parameters of a merge. The recipe is then that of its adapter.
    pub(crate) merge: Map<String, Value>,
    pub(crate) inputs: Vec<HashedFile>,
    pub(crate) evaluations: Vec<Evaluation>,
    /// Scores of a merged adapter. Merging rounds the weights, so they are not the model's own.
    pub(crate) adapter_evaluations: Vec<Evaluation>,
    /// Scores of the models that the fleet has merged from this adapter.
    pub(crate) merged_evaluations: Vec<Evaluation>,
    pub(crate) prompting: Prompting,
    /// Schemas of the tools that its training offered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tools: Vec<Value>,
    pub(crate) loading: Loading,
    /// Rows that it was trained on, or that a generation has kept.
    pub(crate) rows: Option<u64>,
    /// Metrics of a generation's completions.
    pub(crate) generated: BTreeMap<String, f64>,
    pub(crate) trial: Option<Trial>,
    /// Whether its job began with the checkpoint of another.
    pub(crate) is_resumed: bool,
    /// Cause of the stop that ended its job before the last step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stop_cause: Option<StopCause>,
    /// Warnings of the check of its result.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// Whether its rows had images.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_images: bool,
    /// Whether it is a reward model of a family for which transformers has no sequence classifier.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_classifier: bool,
    /// Inputs of its own stage. Those of a merge are its parents.
    pub(crate) links: Vec<Link>,
    /// Earlier stages, each after those that it used.
    pub(crate) stages: Vec<Stage>,
}

/// Earlier stage. Its card has no stages; its links lead to those beside it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stage {
    pub(crate) content: Content,
    pub(crate) card: ModelCard,
}

/// Sweep that a job belongs to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) sweep: String,
    /// Swept keys. Their values may be private, and the recipe has the public ones.
    pub(crate) keys: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct HashedFile {
    pub(crate) role: String,
    pub(crate) name: String,
    pub(crate) hash: BlobHash,
    /// Whether `hash` is only the [digest](file_digest) of the file's hash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_digest: bool,
    /// Rows that the run has read from a data file, if it has counted them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rows: Option<u64>,
}

impl HashedFile {
    pub(crate) const TRAINING: &str = "training";
    pub(crate) const VALIDATION: &str = "validation";

    pub(crate) fn new(role: &str, name: String, hash: BlobHash) -> Self {
        Self { role: role.into(), name, hash, is_digest: false, rows: None }
    }

    /// Returns whether the run itself has read rows from the file.
    pub(crate) fn is_data(&self) -> bool {
        [Self::TRAINING, Self::VALIDATION].contains(&self.role.as_str())
    }

    pub(crate) fn digest(&self) -> BlobHash {
        if self.is_digest { self.hash } else { file_digest(self.hash) }
    }
}

/// Scores on one set of rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Evaluation {
    pub(crate) rows: String,
    pub(crate) result: BTreeMap<String, f64>,
    pub(crate) before: BTreeMap<String, f64>,
    /// Whether `before` is of the adapter that training began with, and not of the base.
    pub(crate) is_continued: bool,
    /// `FILE:FUNCTION` of an evaluation job's Python scorers, by their metrics.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) functions: BTreeMap<String, String>,
    /// Main score of an evaluation job. That of a training follows from its recipe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) main: Option<MainScore>,
    /// Marks of `before` and of `result`, if a setting has spoiled some rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before_mark: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) result_mark: Option<String>,
}

impl Evaluation {
    /// Name of the rows that a training holds out.
    pub(crate) const OF_TRAINING: &str = "validation";

    pub(crate) fn is_of_training(&self) -> bool {
        self.rows == Self::OF_TRAINING
    }

    /// Returns the scores of the result in the order in which `card` shows them.
    pub(crate) fn sorted(&self, card: &ModelCard) -> Vec<(&String, &f64)> {
        let main = if self.is_of_training() {
            // The scores of a later version's recipe are shown too.
            card.ranking().ok().map(|it| MainScore::of_training(&it.metric))
        } else {
            self.main.clone()
        };
        MainScore::sorted(main.as_ref(), &self.result)
    }

    /// Returns the finite scores; `None` if the result has none.
    pub(crate) fn finite(mut self) -> Option<Self> {
        for scores in [&mut self.result, &mut self.before] {
            scores.retain(|_, value| value.is_finite());
        }
        self.result.keys().any(|name| !is_tool_metric(name)).then_some(self)
    }
}

/// Reads the marks of a result that may have none. A damaged file marks all scores as doubtful.
pub(crate) fn marks_in(file: Option<&Vec<u8>>) -> ScoreMarks {
    let damaged = |_| {
        let mark = Some(format!("{} is damaged", ScoreMarks::FILE));
        ScoreMarks { result: mark.clone(), base: mark.clone(), validation: mark }
    };
    file.map(|it| serde_json::from_slice(it).unwrap_or_else(damaged)).unwrap_or_default()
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

/// Iterates over [`ResultFiles::WANTED`], the file that tells which release wrote the prompt format,
/// and the marks of the validation scores.
pub fn wanted_files() -> impl Iterator<Item = (&'static str, bool)> {
    ResultFiles::WANTED.into_iter().chain([(TRAINED_PROMPTS_FILE, false), (ScoreMarks::FILE, true)])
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
        if let Some(saved) = prompting.and_then(|it| serde_json::from_slice(it).ok())
            && let Ok(saved) =
                SavedPrompting::of_json(saved, files.contains_key(TRAINED_PROMPTS_FILE))
        {
            // Rows that ask questions come from a table or from JSON, which `sample_by` would read as text.
            let has_asked = saved.keys.style.is_some()
                && !["init_adapter", "prompt_style", "prompt_template"]
                    .iter()
                    .any(|key| self.recipe.contains_key(*key));
            if self.assumes_lines && has_asked {
                self.recipe.shift_remove("sample_by");
            }
            self.prompting = saved.keys;
            self.tools = saved.tools.unwrap_or_default();
        }
        if let Some(mark) = marks_in(files.get(ScoreMarks::FILE)).validation {
            for evaluation in self.evaluations.iter_mut().filter(|it| it.is_of_training()) {
                evaluation.before_mark = Some(mark.clone());
                evaluation.result_mark = Some(mark.clone());
            }
        }
        self
    }

    /// Names another base, also in the recipe and in the earlier stages that have the same.
    #[must_use]
    pub fn with_base(mut self, base: Source) -> Self {
        for stage in self.stages.iter_mut().filter(|stage| stage.card.bases == self.bases) {
            stage.card.rename_base(base.clone());
        }
        self.rename_base(base);
        self
    }

    fn rename_base(&mut self, base: Source) {
        if let Some(name) = self.recipe.get_mut("model_name_or_path") {
            *name = base.name.as_str().into();
        }
        self.bases = vec![base];
    }

    /// Returns what a merged model keeps of the card of its adapter.
    pub(crate) fn after_merge(&self) -> Self {
        Self {
            job: None,
            adapter_evaluations: self.evaluations.clone(),
            evaluations: Vec::new(),
            merged_evaluations: Vec::new(),
            links: Vec::new(),
            stages: Vec::new(),
            ..self.clone()
        }
    }

    pub(crate) fn is_stage(&self) -> bool {
        !self.recipe.is_empty() || !self.merge.is_empty()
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

    /// Returns the schemas of the tools that the result was trained with.
    #[must_use]
    pub fn tool_schemas(&self) -> &[Value] {
        &self.tools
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

    /// Adds the stage that made `content`, after its own earlier stages. A card that tells of no
    /// training or merge is no stage. Beyond the limit, the oldest stages are dropped.
    pub fn add_stage(&mut self, content: &Content, mut made: Self) {
        if content.is_empty() || !made.is_stage() {
            return;
        }
        let earlier = std::mem::take(&mut made.stages);
        for stage in earlier.into_iter().chain([Stage { content: content.clone(), card: made }]) {
            if self.stages.iter().all(|known| known.content != stage.content) {
                self.stages.push(stage);
            }
        }
        let excess = self.stages.len().saturating_sub(STAGES_MAX);
        self.stages.drain(..excess);
    }

    /// Returns the model that a result was made from, or all of a merge of models.
    #[must_use]
    pub fn bases(&self) -> &[Source] {
        &self.bases
    }

    /// Returns the warnings of the check of a result.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Records the warnings of the check of a result.
    pub fn set_warnings(&mut self, warnings: Vec<String>) {
        self.warnings = warnings;
    }

    /// Returns the metric and the direction by which the training on a card chose its weights.
    ///
    /// # Errors
    /// If this version does not understand the keys that decide them.
    pub fn ranking(&self) -> Result<Ranking, RecipeError> {
        let of_ranking = [
            "task",
            "rewards",
            "environment_factory",
            "scorers",
            "metric_for_best_model",
            "greater_is_better",
        ];
        let mut keys = self.recipe.clone();
        keys.retain(|key, _| of_ranking.contains(&key.as_str()));
        Ok(RecipeKeys::from_value(keys.into())?.requested_ranking())
    }
}
