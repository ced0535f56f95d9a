//! Saved state of a run: its progress, recipe, and hashes of model and data.

use std::path::Path;

use fleetune_data::Cursor;
use fleetune_shared::recipe::reward::{Builtin, Reward, RewardKind};
use fleetune_shared::recipe::{RecipeFile, SweepStrategy};
use fleetune_shared::{BlobHash, Recipe, RewardProgress, StepMetrics};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::best_metric::BestMetric;
use crate::{EngineError, Result};

pub(super) const STATE: &str = "state.json";

/// Format version. It changes when older checkpoints cannot be resumed exactly.
const FORMAT: u32 = 1;

/// Recipe keys that may change when a run resumes, because they do not change its result. The model
/// and the data are compared by hash.
const FREE_KEYS: [&str; 21] = [
    "name",
    "priority",
    "gpu",
    "min_compute_capability",
    "labels",
    "anti_affinity",
    "notify",
    "model_name_or_path",
    "init_adapter",
    "dataset_name",
    "chat_template_path",
    "gradient_checkpointing",
    "per_device_eval_batch_size",
    "max_num_seqs",
    "log_completions",
    "num_completions_to_print",
    "log_unique_prompts",
    "save_steps",
    "save_minutes",
    "save_total_limit",
    "sweep",
];

/// Recipe keys that split a step into micro-batches. They may change if the rows per step and the
/// answers per generation stay the same.
const BATCH_KEYS: [&str; 4] = [
    "per_device_train_batch_size",
    "gradient_accumulation_steps",
    "generation_batch_size",
    "steps_per_generation",
];

/// Content of `state.json`. It has no random number state, because all random numbers depend only
/// on seed and cursor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// Format version of the checkpoint.
    pub format: u32,
    /// Engine version, for information only.
    pub engine: String,
    /// Completed optimizer steps.
    pub step: u64,
    /// Optimizer steps of the whole run.
    pub steps_total: u64,
    /// Position of the next step's first row.
    pub cursor: Cursor,
    /// Sums over the completed steps.
    pub totals: Totals,
    /// Best evaluation and early-stopping counter.
    #[serde(default)]
    #[serde(rename = "standing")]
    pub best_metric: BestMetric,
    /// Metrics of the last step, if the run was interrupted during its evaluation. The resumed run
    /// starts with this evaluation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unevaluated: Option<StepMetrics>,
    /// Recipe as the user wrote it, without the secret URLs of `notify`: people share checkpoints.
    pub recipe: RecipeFile,
    /// Fingerprint of the base model.
    pub model: BlobHash,
    /// BLAKE3 hash of all rows.
    pub data: BlobHash,
}

/// Sums over the steps of a run, across interruptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Totals {
    /// Mean loss of the first step.
    pub loss_first: f64,
    /// Mean loss of the last completed step.
    pub loss_last: f64,
    /// Tokens processed.
    pub tokens: u64,
    /// Labelled tokens.
    pub supervised_tokens: u64,
    /// Rewards of a run that learns from them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewards: Option<RewardProgress>,
}

impl State {
    /// Returns the state of a run before its first step.
    #[must_use]
    pub fn new(recipe: &RecipeFile, steps_total: u64, model: BlobHash, data: BlobHash) -> Self {
        let recipe = without_secrets(recipe.clone());
        Self {
            format: FORMAT,
            engine: env!("CARGO_PKG_VERSION").into(),
            step: 0,
            steps_total,
            cursor: Cursor::default(),
            totals: Totals::default(),
            best_metric: BestMetric::default(),
            unevaluated: None,
            recipe,
            model,
            data,
        }
    }

    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        let path = folder.join(STATE);
        let text = serde_json::to_vec_pretty(self).map_err(std::io::Error::other);
        text.and_then(|text| std::fs::write(&path, text)).map_err(|e| EngineError::io(&path, e))
    }

    /// Reads the state of the verified checkpoint in `folder`.
    ///
    /// # Errors
    /// [`EngineError::io`], or [`EngineError::machine`] when another version wrote it: another agent may be able to resume.
    pub fn read(folder: &Path) -> Result<Self> {
        let path = folder.join(STATE);
        let text = std::fs::read(&path).map_err(|e| EngineError::io(&path, e))?;
        let bad = |why: String| EngineError::machine(format!("{}: {why}", path.display()));
        let value: Value = serde_json::from_slice(&text).map_err(|e| bad(e.to_string()))?;
        if value["format"] != FORMAT {
            let (format, engine) = (&value["format"], &value["engine"]);
            return Err(bad(format!(
                "written in format {format} by engine {engine}, expected format {FORMAT}; resume with that version"
            )));
        }
        let state: Self = serde_json::from_value(value).map_err(|e| bad(e.to_string()))?;
        // The releases stored them.
        Ok(Self { recipe: without_secrets(state.recipe), ..state })
    }

    /// Checks that the run `self` can continue from the state `earlier`, read from `folder`.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the first difference, with both values.
    pub fn check_resumable(&self, earlier: &Self, folder: &Path) -> Result<()> {
        let differs = |what: &str, then: &str, now: &str| {
            Err(EngineError::input(format!(
                "checkpoint {} cannot be resumed: {what} was {then}, now it is {now}; resume with what the run \
                 began with, or begin a new run",
                folder.display()
            )))
        };
        let (then, now) = (keys(&earlier.recipe), keys(&self.recipe));
        let can_split_batches =
            step_rows(&earlier.recipe).is_some_and(|rows| Some(rows) == step_rows(&self.recipe));
        // The trials of a population continue from each other with changed values.
        let sweep = self.recipe.sweep.as_ref();
        let population = sweep.filter(|sweep| sweep.strategy == Some(SweepStrategy::Pbt));
        let rewards = [&earlier.recipe, &self.recipe].map(comparable_rewards);
        let free = |key: &str| {
            FREE_KEYS.contains(&key)
                || (key == "rewards" && rewards[0].is_some() && rewards[0] == rewards[1])
                || (can_split_batches && BATCH_KEYS.contains(&key))
                || population.is_some_and(|sweep| sweep.parameters.contains_key(key))
        };
        let all = then.keys().chain(now.keys().filter(|key| !then.contains_key(*key)));
        for key in all.filter(|key| !free(key)) {
            // Compared as text: the order of `rank_pattern` counts, and maps are equal in any order.
            let show = |value: Option<&Value>| value.map_or("absent".into(), Value::to_string);
            let (then, now) = (show(then.get(key)), show(now.get(key)));
            if then != now {
                return differs(&format!("`{key}`"), &then, &now);
            }
        }
        if earlier.model != self.model {
            let what =
                if rewards[1].is_some() { "the base or a reward model" } else { "the base model" };
            return differs(what, &earlier.model.short(), &self.model.short());
        }
        if earlier.data != self.data {
            return differs("the data", &earlier.data.short(), &self.data.short());
        }
        Ok(())
    }
}

fn without_secrets(mut recipe: RecipeFile) -> RecipeFile {
    if let Some(sweep) = &mut recipe.sweep {
        sweep.parameters.remove("notify");
    }
    RecipeFile { notify: None, ..recipe }
}

/// Returns the number of rows of an optimizer step, and of answers of a generation.
fn step_rows(recipe: &RecipeFile) -> Option<(usize, Option<usize>)> {
    let Recipe { batching, objective, .. } = Recipe::try_from(recipe.clone()).ok()?;
    let answers = objective.online().map(|online| online.generation.batch);
    Some((batching.micro_batch * batching.accumulation, answers))
}

/// Returns the names and weights of the rewards. Where a reward model, program or server is, and how
/// long it may take, can change, so that a run can go on after one has failed.
fn comparable_rewards(recipe: &RecipeFile) -> Option<Vec<(String, f64, Option<Builtin>)>> {
    let comparable = |Reward { name, weight, kind }: &Reward| match kind {
        RewardKind::Builtin(builtin) => (name.clone(), *weight, Some(builtin.clone())),
        RewardKind::Model(_) | RewardKind::External(_) => (name.clone(), *weight, None),
    };
    let recipe = Recipe::try_from(recipe.clone()).ok()?;
    Some(recipe.objective.online()?.rewards.iter().map(comparable).collect())
}

fn keys(recipe: &RecipeFile) -> Map<String, Value> {
    match serde_json::to_value(recipe) {
        Ok(Value::Object(map)) => map,
        _ => Map::new(),
    }
}

/// Returns a state at `step` for tests of this module.
#[cfg(test)]
pub(super) fn test_state(step: u64) -> State {
    let recipe = RecipeFile {
        model_name_or_path: Some("base".into()),
        dataset_name: Some(fleetune_shared::recipe::OneOrMany::One("rows".into())),
        per_device_train_batch_size: Some(8),
        learning_rate: Some(1e-3),
        ..RecipeFile::default()
    };
    State { step, ..State::new(&recipe, 100, BlobHash([1; 32]), BlobHash([2; 32])) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receivers_in_a_checkpoint_of_a_release_are_not_passed_on() {
        let folder = tempfile::tempdir().unwrap();
        let recipe = RecipeFile::read("notify: https://chat.example/secret").unwrap();
        let state = State::new(&recipe, 9, BlobHash([1; 32]), BlobHash([2; 32]));
        State { recipe, ..state }.write(folder.path()).unwrap();
        assert_eq!(State::read(folder.path()).unwrap().recipe.notify, None);
    }

    #[test]
    fn a_state_reads_as_it_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let totals = Totals {
            loss_first: 0.1 + 0.2,
            loss_last: 1e-300,
            tokens: 1,
            supervised_tokens: 1,
            rewards: None,
        };
        let state = State { totals, ..test_state(3) };
        state.write(folder.path()).unwrap();
        assert_eq!(State::read(folder.path()).unwrap(), state);
    }

    #[test]
    fn resuming_another_run_names_the_difference() {
        let folder = Path::new("checkpoint-3");
        let earlier = test_state(3);
        let refused = |change: fn(&mut State)| {
            let mut now = test_state(0);
            change(&mut now);
            now.check_resumable(&earlier, folder).err().map(|e| e.to_string()).unwrap_or_default()
        };
        assert_eq!(refused(|now| now.recipe.name = Some("again".into())), "");
        assert_eq!(refused(|now| now.recipe.save_steps = Some(5)), "");
        assert!(
            refused(|now| now.recipe.learning_rate = Some(1e-4))
                .contains("`learning_rate` was 0.001, now it is 0.0001")
        );
        assert!(
            refused(|now| now.recipe.seed = Some(1)).contains("`seed` was absent, now it is 1")
        );
        assert!(
            refused(|now| now.recipe.per_device_train_batch_size = Some(4))
                .contains("`per_device_train_batch_size` was 8, now it is 4")
        );
        // The rows per step are the same.
        let halved = refused(|now| {
            now.recipe.per_device_train_batch_size = Some(4);
            now.recipe.gradient_accumulation_steps = Some(2);
        });
        assert_eq!(halved, "");
        let patterns = |keys: [&str; 2]| Some(keys.map(|key| (key.to_owned(), 2)).into());
        let ordered = |keys| {
            let mut state = test_state(3);
            state.recipe.rank_pattern = patterns(keys);
            state
        };
        let reordered = ordered(["a", "b"]).check_resumable(&ordered(["b", "a"]), folder);
        assert!(reordered.unwrap_err().to_string().contains("`rank_pattern` was {\"b\""));
        assert!(refused(|now| now.model = BlobHash([9; 32])).contains("the base model was"));
        assert!(refused(|now| now.data = BlobHash([9; 32])).contains("the data was"));
    }
}
