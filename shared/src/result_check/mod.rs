//! The check of a training's result. Every view takes its warnings from here.
//!
//! It is derived from the metrics and the answers that the run has kept, and never stored, so results
//! of earlier versions get it too. It changes no ending and no exit status.

mod answers;
mod scores;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::answers::ShownAnswer;
use crate::recipe::Quantization;
use crate::{Recipe, ResultScores, StepMetrics};

/// Metric of the first step, if bf16 spoils the gradient of the base.
pub const BF16_GRADIENT_ERROR: &str = "bf16_gradient_error";
/// Relative error from which it does. `bench/reports/outcomes.md` has those of published models.
const GRADIENT_ERROR_MAX: f64 = 0.3;

/// Findings about a result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResultCheck {
    /// Each fault with its likely cause, and the key to change. They quote no row.
    pub warnings: Vec<String>,
    /// A few answers beside those of the base, faulty ones first.
    pub answers: Vec<ShownAnswer>,
}

/// All that a run has measured.
#[derive(Clone, Copy, Debug)]
pub struct RunRecords<'a> {
    /// Its recipe.
    pub recipe: &'a Recipe,
    /// Step and scores of the kept weights.
    pub result: &'a ResultScores,
    /// Its steps in order, each once.
    pub steps: &'a [StepMetrics],
    /// Content of the result's `eval_answers.jsonl`, or its beginning; empty without that file.
    pub answers: &'a [u8],
    /// The same for `base_answers.jsonl`.
    pub base_answers: &'a [u8],
}

impl ResultCheck {
    /// Checks the result of a run.
    #[must_use]
    pub fn of(run: RunRecords<'_>) -> Self {
        let result = run.result.clone().with_steps(run.steps);
        let run = RunRecords { result: &result, ..run };
        let of_precision =
            run.steps.first().and_then(|it| precision_warning(run.recipe, &it.extra));
        let worse = scores::worse_than_start(run, of_precision.is_some());
        let (of_answers, answers) = answers::check(run, of_precision.is_some() || worse.is_some());
        let others = [scores::better_step_was_dropped(run), scores::no_better_than_chance(run)];
        let all = [of_precision, worse].into_iter().chain(others).chain([of_answers]);
        Self { warnings: all.flatten().collect(), answers }
    }
}

/// Returns a warning if `metrics` say that bf16 spoils the gradient of the base.
#[must_use]
pub fn precision_warning(recipe: &Recipe, metrics: &BTreeMap<String, f64>) -> Option<String> {
    let error = *metrics.get(BF16_GRADIENT_ERROR).filter(|it| **it > GRADIENT_ERROR_MAX)?;
    let key = match recipe.quantization {
        Quantization::AsStored { .. } => "compute_dtype",
        _ => "dtype",
    };
    Some(format!(
        "in bfloat16, the gradient of this base is {:.0} % off that in float32, so it learns \
         badly; set `{key}: float32`",
        100.0 * error
    ))
}
