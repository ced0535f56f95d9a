//! Rule by which a recipe may continue from the checkpoint of another one.

use serde_json::Value;
use thiserror::Error;

use super::key::{Fact, Key};
use crate::ModelSpec;
use crate::recipe::settings::encoder_score::EncoderMeasure;
use crate::recipe::settings::scorer::{HasScorers, Scorer, ScorerKind};
use crate::recipe::settings::tools::{HasTools, ToolSettings};
use crate::recipe::{Recipe, RecipeKeys, SweepStrategy};

/// Advice for a run that cannot be resumed because its recipe, data or base has changed.
pub const RESUME_REMEDY: &str = "resume with what the run began with, or begin a new run";
const FROM_THESE_WEIGHTS: &str = ", which can start from these weights as `init_adapter` (a whole \
                                  model as `model_name_or_path`)";

/// Key that a resumed run must not change, with its values as JSON or `absent`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "`{key}` was {then}, now it is {now}; {RESUME_REMEDY}{}",
    if *.has_weights { FROM_THESE_WEIGHTS } else { "" }
)]
pub struct ChangedKey {
    /// Name in the recipe.
    pub key: &'static str,
    /// Value in the checkpoint.
    pub then: String,
    /// Value of the new run.
    pub now: String,
    /// Whether the checkpoint has weights; that of a generation has rows.
    has_weights: bool,
}

impl RecipeKeys {
    /// Checks that this recipe may continue from a checkpoint of `earlier`. Files may have moved;
    /// the trainer compares their contents. With `model`, its defaults may be written out too.
    ///
    /// # Errors
    /// The first key whose new value would change the result.
    pub fn check_resumes(
        &self,
        earlier: &Self,
        model: Option<&ModelSpec>,
    ) -> Result<(), ChangedKey> {
        let run = |file: &Self| {
            let recipe = Recipe::try_from(file.clone()).ok()?;
            Some(model.into_iter().fold(recipe, Recipe::as_run_on))
        };
        // A recipe that today's rules refuse is compared as it is written.
        let runs = run(earlier).zip(run(self));
        // The trials of a population continue from each other with changed values.
        let is_population =
            self.sweep.as_ref().is_some_and(|sweep| sweep.strategy == Some(SweepStrategy::Pbt));
        let has_moved = |key: &Key| {
            let is_in_both = || earlier.written(key).and(self.written(key)).is_some();
            // A job has the file of an opened path among its inputs, and not the key.
            key.has(Fact::Path) && (key.has(Fact::Opened) || is_in_both())
        };
        let differing = self.differing_keys(earlier);
        let is_free = |key: &Key| {
            !key.changes_weights()
                || !differing.contains(&key.name)
                || has_moved(key)
                || (is_population && self.swept(key.name).is_some())
                || runs.as_ref().is_some_and(|(then, now)| has_same_effect(key, then, now))
        };
        let Some(key) = Key::all().find(|key| !is_free(key)) else { return Ok(()) };
        let show = |file: &Self, run: Option<&Recipe>| {
            let written = file.clone().with_placeholders().written(key);
            let value = written.or_else(|| key.effective(run?));
            value.as_ref().map_or("absent".into(), Value::to_string)
        };
        let (then, now) = runs.as_ref().map(|(then, now)| (then, now)).unzip();
        let has_weights = !earlier.kind().makes_rows();
        Err(ChangedKey {
            key: key.name,
            then: show(earlier, then),
            now: show(self, now),
            has_weights,
        })
    }
}

fn has_same_effect(key: &Key, then: &Recipe, now: &Recipe) -> bool {
    match key.name {
        // The trainer compares the contents of the images.
        "image_folder" => true,
        "rewards" => comparable(then.reward_scorers()) == comparable(now.reward_scorers()),
        "scorers" => comparable(then.eval_scorers()) == comparable(now.eval_scorers()),
        "tools" | "environment_factory" => tool_names(then, key) == tool_names(now, key),
        _ => !key.differs(then, now) || (key.has(Fact::Batch) && step_rows(then) == step_rows(now)),
    }
}

/// Returns the names of the tools under a key. As for rewards, their files and timeouts can change.
fn tool_names<'a>(recipe: &'a Recipe, key: &Key) -> Vec<&'a str> {
    let entries = recipe.tools().into_iter().flat_map(ToolSettings::entries);
    entries.filter(|(name, _)| *name == key.name).map(|(_, it)| it.function.name.as_str()).collect()
}

/// Returns the number of rows of an optimizer step, and of answers of a generation.
fn step_rows(Recipe { batching, objective, .. }: &Recipe) -> (usize, Option<usize>) {
    let answers = objective.online().map(|online| online.generation.batch);
    (batching.micro_batch * batching.accumulation, answers)
}

/// Returns the names and weights of scorers, the kinds of the built-in ones, and the measures of
/// encoders. Where a model, program or server is, and how long it may take, can change, so that a run
/// can go on after one has failed.
fn comparable(
    scorers: &[Scorer],
) -> Vec<(&str, f64, Option<&ScorerKind>, Option<&EncoderMeasure>)> {
    scorers
        .iter()
        .map(|it| {
            let measure = it.encoder().map(|encoder| &encoder.measure);
            (it.name.as_str(), it.weight, it.is_builtin().then_some(&it.kind), measure)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_run_with_weights_is_told_to_start_from_them() {
        for (task, has_weights) in [("sft", true), ("generate", false)] {
            let keys = |seed: u64| -> RecipeKeys {
                serde_json::from_value(json!({"task": task, "seed": seed})).unwrap()
            };
            let message = keys(2).check_resumes(&keys(1), None).unwrap_err().to_string();
            assert!(message.starts_with("`seed` was 1, now it is 2"), "{message}");
            assert_eq!(message.contains("init_adapter"), has_weights, "{message}");
        }
    }
}
