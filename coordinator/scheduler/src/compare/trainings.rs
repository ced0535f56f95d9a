//! Conditions under which a training measures a metric. Sweeps and comparisons rank only values whose
//! conditions have no [`differences`](fleetune_shared::conditions::differences).

use std::sync::LazyLock;

use fleetune_shared::conditions::{Aspect, Condition, Conditions};
use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::keys::{Fact, Key, SlotKind};
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer};
use fleetune_shared::recipe::split::split_seed;
use fleetune_shared::recipe::{
    FinetuningTask, HeldOut, OverLength, is_task_metric, reward_of_metric, task_metrics,
};
use fleetune_shared::result_files::VALIDATION_ROWS_FILE;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::tool_use::is_tool_metric;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::trial_label::SEED;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, BlobHash, Input, InputRole, Recipe};
use serde_json::{Map, Value, json};

use super::comparable::TOKENIZER;
use super::files::contents;
use super::keys::identity;
use crate::state::{Job, Phase};

/// Keys that can choose the validation rows, apart from the seed.
static ROW_KEYS: LazyLock<Vec<&Key>> = LazyLock::new(|| {
    let may_choose = |key: &&Key| key.has(Fact::HoldsOut) || key.has(Fact::Split) || cuts_rows(key);
    Key::all().filter(|key| key.name() != SEED).filter(may_choose).collect()
});

fn cuts_rows(key: &Key) -> bool {
    matches!(key.name(), "max_length" | "over_length")
}

/// Known facts of a training. A condition that needs an unknown part agrees with every other.
#[derive(Clone, Copy)]
pub(crate) struct Training<'a> {
    recipe: Option<&'a Recipe>,
    pub(crate) inputs: &'a [Input],
    /// Its result, or else its checkpoint.
    saved: Option<&'a Artifact>,
    /// Whether it has not read its rows yet, so that `max_length` may cut them.
    is_planned: bool,
}

/// Kind of a metric, which decides what its values depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A loss, or a value on its scale.
    Loss,
    /// The share of pairs that are in the right order.
    Pairs,
    /// The weighted sum of the rewards.
    RewardSum,
    /// One reward, or another statistic of sampled answers.
    Sampled,
    /// A score of tasks or of a scorer.
    Tasks,
}

impl Kind {
    pub(crate) fn of(metric: &str, recipe: Option<&Recipe>) -> Self {
        let task = recipe.and_then(|it| it.keys().task).unwrap_or_default();
        match metric {
            "eval_rewards/accuracies" => Self::Pairs,
            "eval_accuracy" if task == FinetuningTask::Reward => Self::Pairs,
            "eval_reward" => Self::RewardSum,
            "eval_loss" => Self::Loss,
            _ if is_task_metric(metric) || is_scorer_metric(metric) => Self::Tasks,
            _ if reward_of_metric(metric).is_some() || task.is_online() => Self::Sampled,
            _ if is_tool_metric(metric) => Self::Tasks,
            _ => Self::Loss,
        }
    }

    /// Returns whether a key changes what such a metric measures, apart from choosing its rows.
    pub(crate) fn depends_on(self, key: &Key) -> bool {
        match self {
            Self::Loss => key.has(Fact::Loss),
            Self::Pairs => key.has(Fact::Loss) && key.shapes_rows(),
            Self::RewardSum => key.has(Fact::RewardSum) || key.has(Fact::Sampling),
            Self::Sampled => key.has(Fact::Sampling),
            Self::Tasks => match key.name() {
                // The rows and the one scorer that gives the metric stand for these keys.
                "predict_with_generate" | "scorers" => false,
                // These choose the expected answers. A prompt is part of the result that answers.
                "completion_template" | "dataset_columns" => true,
                _ => key.has(Fact::TaskScores),
            },
        }
    }
}

impl<'a> Training<'a> {
    /// Returns a trial that has no job yet. Without `inputs`, files are known by their paths.
    pub(crate) fn planned(recipe: &'a Recipe, inputs: &'a [Input]) -> Self {
        Self { recipe: Some(recipe), inputs, saved: None, is_planned: true }
    }

    /// Returns a job that is known only by its files, because a stored recipe is dear to read.
    pub(crate) fn of_job(job: &'a Job) -> Self {
        let saved = match &job.phase {
            Phase::Succeeded { artifact, .. } => Some(artifact),
            _ => job.checkpoint.as_ref(),
        };
        Self { recipe: None, inputs: job.spec.inputs(), saved, is_planned: false }
    }

    pub(super) fn of_view(job: &'a JobView, recipe: &'a Recipe) -> Self {
        let saved = job.artifact.as_ref().or(job.checkpoint.as_ref());
        Self { recipe: Some(recipe), inputs: &job.inputs, saved, is_planned: false }
    }

    /// Returns whether it has a result or a checkpoint.
    pub(crate) fn has_saved(self) -> bool {
        self.saved.is_some()
    }

    /// Returns the hash of a file that it has saved.
    pub(crate) fn record(self, name: &str) -> Option<BlobHash> {
        Some(self.saved?.file(name)?.blob)
    }

    /// Returns the conditions of a metric of its validation, by the full name of that metric.
    pub(crate) fn conditions(self, metric: &str) -> Conditions {
        let (kind, mut all) = (Kind::of(metric, self.recipe), Conditions::new());
        let setting = |name: &str, value| (Aspect::Setting(name.into()), Condition::exactly(value));
        let tasks = contents(self.inputs, SlotKind::Tasks);
        let has_tasks =
            tasks.is_some() || self.recipe.is_some_and(|it| it.keys().eval_tasks.is_some());
        if kind == Kind::Tasks && has_tasks {
            all.extend([setting("eval_tasks", tasks.map(Value::from))]);
            let left_out = self.has_saved().then(|| json!([self.record(TrainedRows::FILE)]));
            all.insert(Aspect::Rows, Condition::exactly(left_out));
        } else {
            all.insert(Aspect::Rows, self.validation_rows());
            // The record has only the places of rows. Editions make other prompts and answers of them.
            let edition = self.recipe.map(|it| json!(it.keys().edition()));
            all.extend([setting("defaults_edition", edition)]);
        }
        if kind == Kind::Loss || metric == "eval_tasks_loss" {
            all.extend([setting(TOKENIZER, self.tokenizer().map(|it| json!(it)))]);
        }
        if let Some((_, score)) = task_metrics().find(|(name, _)| *name == metric) {
            all.insert(Aspect::Rules, ScoreRules::of(self.saved).condition(score));
        }
        if let Some(recipe) = self.recipe {
            let keys = Key::all().filter(|key| kind.depends_on(key));
            all.extend(keys.map(|key| setting(key.name(), self.value(recipe, key))));
            let scorer = scorer_of(recipe, metric);
            all.insert(Aspect::Scorer, Condition::exactly(scorer.map(|it| self.identity_of(it))));
            let of_tasks = scorer.filter(|_| kind == Kind::Tasks);
            let is_suited =
                of_tasks.and_then(|it| ScoreRules::of(self.saved).has_suited_tokenizer(it));
            let name = is_suited.map(|it| json!(if it { "by script" } else { "13a" }));
            all.extend([setting("tokenize", name)]);
        }
        all
    }

    /// Returns what identifies the value of a key, if that is known.
    fn value(self, recipe: &Recipe, key: &Key) -> Option<Value> {
        let data = &recipe.data;
        let may_cut =
            self.is_planned || data.over_length != OverLength::Error || data.packing.splits();
        let value = key.effective(recipe).filter(|_| key.name() != "max_length" || may_cut);
        let may_inherit = recipe.init_adapter.is_some() && key.has(Fact::Loss) && key.shapes_rows();
        if may_inherit && value.is_none() && !self.is_planned {
            return None;
        }
        // A message shows numbers and switches.
        let text = identity(recipe, self.inputs, key, value);
        Some(serde_json::from_str(&text).unwrap_or_else(|_| text.into()))
    }

    /// Identifies the validation rows by their record, and roughly by the keys that choose them. Versions
    /// before 0.6.0 wrote no record.
    fn validation_rows(self) -> Condition {
        let exact = self.record(VALIDATION_ROWS_FILE).map(|positions| {
            let files = contents(self.inputs, SlotKind::HeldOut)
                .or_else(|| contents(self.inputs, SlotKind::Training));
            json!([files, positions])
        });
        Condition { exact, rough: self.recipe.map(|it| self.keys_of_rows(it).into()) }
    }

    fn keys_of_rows(self, recipe: &Recipe) -> Map<String, Value> {
        let is_drawn = matches!(recipe.data.held_out, HeldOut::Part(_) | HeldOut::Rows(_));
        let drops = recipe.data.over_length == OverLength::Drop;
        let chooses =
            |key: &&Key| if cuts_rows(key) { drops } else { is_drawn || key.has(Fact::HoldsOut) };
        let entry =
            |key: &Key| (key.name().to_owned(), self.value(recipe, key).unwrap_or_default());
        let mut keys = Map::from_iter(ROW_KEYS.iter().copied().filter(chooses).map(entry));
        keys.insert("split_seed".into(), is_drawn.then(|| split_seed(recipe)).into());
        keys
    }

    fn tokenizer(self) -> Option<BlobHash> {
        let mut model = self.inputs.iter().filter(|input| input.role == InputRole::Model);
        Some(model.find(|input| input.file.name.as_str() == "tokenizer.json")?.file.blob)
    }

    fn identity_of(self, scorer: &Scorer) -> Value {
        let code = scorer.python().and_then(|it| JobInputs(self.inputs).identity_of(it));
        code.unwrap_or_else(|| format!("{:?}", scorer.kind)).into()
    }
}

/// Returns the reward or the scorer that gives a metric.
fn scorer_of<'a>(recipe: &'a Recipe, metric: &str) -> Option<&'a Scorer> {
    let (all, name) = match reward_of_metric(metric) {
        Some(name) => (recipe.reward_scorers(), name),
        None => (recipe.eval_scorers(), metric.strip_prefix("eval_")?),
    };
    all.iter().find(|it| it.name == name && !is_task_metric(metric))
}
