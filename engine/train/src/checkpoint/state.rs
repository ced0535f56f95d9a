//! Saved state of a run: its progress, recipe, and hashes of model and data.

use std::path::Path;

use fleetune_data::Cursor;
use fleetune_data::sets::split::Split;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::recipe::keys::resume::RESUME_REMEDY;
use fleetune_shared::{BlobHash, ModelSpec, RewardProgress, StepMetrics};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::best_metric::BestMetric;
use crate::{EngineError, Result};

pub(super) const STATE: &str = "state.json";

/// Format version. It changes when older checkpoints cannot be resumed exactly.
const FORMAT: u32 = 1;
/// Newest format that this version reads; see [`format_for`].
const FORMAT_NEWEST: u32 = 3;

/// Returns the format of a run whose rows only `split` gives. An older agent cannot repeat that split.
/// For an unknown format it leaves the job to others, where another hash of the data would fail it.
pub(crate) fn format_for(split: Split) -> u32 {
    match split {
        Split::ByRows => FORMAT,
        // Since 0.5.0.
        Split::AlwaysByPrompts | Split::ByPrompts => 2,
        // Since 0.7.0.
        Split::ByTasks => FORMAT_NEWEST,
    }
}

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
    /// Recipe as the user wrote it, without its secrets: people share checkpoints.
    #[serde(with = "fleetune_shared::recipe::stored::keys")]
    pub recipe: RecipeKeys,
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
    pub fn new(recipe: &RecipeKeys, steps_total: u64, model: BlobHash, data: BlobHash) -> Self {
        let recipe = recipe.clone().without_secrets();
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

    /// Adds a completed optimizer step with its mean loss, its tokens and those with a label.
    pub(crate) fn count_step(&mut self, loss: f64, tokens: usize, supervised: usize) {
        self.step += 1;
        if self.step == 1 {
            self.totals.loss_first = loss;
        }
        self.totals.loss_last = loss;
        self.totals.tokens += tokens as u64;
        self.totals.supervised_tokens += supervised as u64;
    }

    /// Writes the state with the fields of `more`.
    pub(super) fn write(&self, folder: &Path, more: impl Serialize) -> Result<()> {
        #[derive(Serialize)]
        struct Content<'a, T> {
            #[serde(flatten)]
            state: &'a State,
            #[serde(flatten)]
            more: T,
        }
        let path = folder.join(STATE);
        let text = serde_json::to_vec_pretty(&Content { state: self, more });
        let text = text.map_err(std::io::Error::other);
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
        if !(FORMAT..=FORMAT_NEWEST).any(|known| value["format"] == known) {
            let (format, engine) = (&value["format"], &value["engine"]);
            return Err(bad(format!(
                "written in format {format} by engine {engine}, expected format {FORMAT} to {FORMAT_NEWEST}; resume with that version"
            )));
        }
        let state: Self = serde_json::from_value(value).map_err(|e| bad(e.to_string()))?;
        // The releases stored them.
        Ok(Self { recipe: state.recipe.without_secrets(), ..state })
    }

    /// Checks that the run `self` can continue from the state `earlier`, read from `folder`, with the
    /// defaults of `model`.
    ///
    /// # Errors
    /// [`EngineError::input`] naming the first difference, with both values.
    pub(crate) fn check_resumes(
        &self,
        earlier: &Self,
        folder: &Path,
        model: Option<&ModelSpec>,
    ) -> Result<()> {
        self.recipe
            .check_resumes(&earlier.recipe, model)
            .map_err(|key| not_resumable(folder, key))?;
        let models = if self.recipe.rewards.is_some() {
            "the base or a reward model"
        } else {
            "the base model"
        };
        require_same(folder, models, earlier.model, self.model)?;
        require_same(folder, "the data", earlier.data, self.data).map_err(|error| {
            let causes = "other rows, another chat template or another tokenizer";
            EngineError::input(format!("{error} (the data are tokens, so the cause is {causes})"))
        })
    }
}

pub(super) fn not_resumable(folder: &Path, why: impl std::fmt::Display) -> EngineError {
    EngineError::input(format!("{} cannot be resumed: {why}", folder.display()))
}

pub(super) fn require_same(folder: &Path, what: &str, then: BlobHash, now: BlobHash) -> Result<()> {
    if then == now {
        return Ok(());
    }
    let (then, now) = (then.short(), now.short());
    Err(not_resumable(folder, format!("{what} was {then}, now it is {now}; {RESUME_REMEDY}")))
}

/// Returns a state at `step` for tests of this module.
#[cfg(test)]
pub(super) fn test_state(step: u64) -> State {
    let recipe = RecipeKeys {
        model_name_or_path: Some("base".into()),
        dataset_name: Some(fleetune_shared::recipe::OneOrMany::One("rows".into())),
        per_device_train_batch_size: Some(8),
        learning_rate: Some(1e-3),
        ..RecipeKeys::default()
    };
    State { step, ..State::new(&recipe, 100, BlobHash([1; 32]), BlobHash([2; 32])) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_of_a_release_resumes_and_passes_on_no_secret() {
        let folder = tempfile::tempdir().unwrap();
        let recipe = "
            model_name_or_path: m
            dataset_name: d
            task: grpo
            notify: https://chat.example/secret
            rewards: [{http: 'https://a.example/secret'}]";
        let recipe = RecipeKeys::read(recipe).unwrap();
        let state = State::new(&recipe, 9, BlobHash([1; 32]), BlobHash([2; 32]));
        State { recipe, ..state.clone() }.write(folder.path(), ()).unwrap();
        let released = State::read(folder.path()).unwrap();
        state.check_resumes(&released, folder.path(), None).unwrap();
        assert!(!format!("{state:?}{released:?}").contains("secret"));
    }

    #[test]
    fn a_checkpoint_keeps_the_defaults_of_its_time() {
        let mut stored = serde_json::json!(test_state(1));
        assert_eq!(stored["recipe"]["defaults_edition"], 2);
        stored["recipe"].as_object_mut().unwrap().shift_remove("defaults_edition");
        let released: State = serde_json::from_value(stored).unwrap();
        assert_eq!(released.recipe.default_since(2, "new", "old"), "old");
        let next = State::new(&released.recipe, 9, released.model, released.data);
        assert_eq!(serde_json::json!(next)["recipe"]["defaults_edition"], 1);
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
        state.write(folder.path(), ()).unwrap();
        assert_eq!(State::read(folder.path()).unwrap(), state);
    }

    #[test]
    fn resuming_another_run_names_the_difference() {
        let folder = Path::new("checkpoint-3");
        let earlier = test_state(3);
        let refused = |change: fn(&mut State)| {
            let mut now = test_state(0);
            change(&mut now);
            now.check_resumes(&earlier, folder, None)
                .err()
                .map(|e| e.to_string())
                .unwrap_or_default()
        };
        assert_eq!(refused(|now| now.recipe.name = Some("again".into())), "");
        assert_eq!(refused(|now| now.recipe.save_steps = Some(5)), "");
        assert!(
            refused(|now| now.recipe.learning_rate = Some(1e-4))
                .contains("`learning_rate` was 0.001, now it is 0.0001")
        );
        assert!(refused(|now| now.recipe.seed = Some(1)).contains("`seed` was 42, now it is 1"));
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
        let reordered = ordered(["a", "b"]).check_resumes(&ordered(["b", "a"]), folder, None);
        assert!(reordered.unwrap_err().to_string().contains("`rank_pattern` was {\"b\""));
        assert!(refused(|now| now.model = BlobHash([9; 32])).contains("the base model was"));
        assert!(refused(|now| now.data = BlobHash([9; 32])).contains("the data was"));
        assert!(refused(|now| now.data = BlobHash([9; 32])).contains("another chat template"));
        assert!(refused(|now| now.recipe.max_steps = Some(200)).contains("`init_adapter`"));
    }
}
