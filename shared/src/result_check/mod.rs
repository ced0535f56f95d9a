//! The check of a training's result. Every view takes its warnings from here.
//!
//! It is derived from the metrics and the answers that the run has kept, and never stored, so results
//! of earlier versions get it too. It changes no ending and no exit status.

mod answers;
mod causes;
mod comparison;
mod evidence;
mod learned;
mod precision;
mod preferences;
mod records;
mod start;
#[cfg(test)]
mod tests;
mod tools;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::answers::ShownAnswer;
use self::comparison::Comparison;
use self::evidence::Finding;
pub use self::learned::is_json_answer;
pub use self::precision::{
    BF16_GRADIENT_ERROR, INT8_GRADIENT_ERROR, bf16_remedy, precision_warning,
};
use self::records::RunAnswers;
use crate::{Recipe, ResultScores, StepMetrics};

/// Findings about a result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ResultCheck {
    /// Each fault with its likely cause, and the key to change. They quote no row.
    pub warnings: Vec<String>,
    /// What the rows were too few to show; absent if there is no such doubt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Up to three answers, faulty ones first, each with its `prompt`, and `answer`, `base` and
    /// `expected`.
    #[schemars(with = "serde_json::Value")]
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
    /// The same for `training_answers.jsonl`.
    pub training_answers: &'a [u8],
    /// The same for `validation_rows.json`.
    pub validation_rows: &'a [u8],
}

impl ResultCheck {
    /// Checks the result of a run.
    #[must_use]
    pub fn of(run: RunRecords<'_>) -> Self {
        let result = run.result.clone().with_steps(run.steps);
        let run = RunRecords { result: &result, ..run };
        // A run that moves to another device may compare INT8 only at a later step.
        let error = |name: &str| {
            run.steps.iter().find_map(|it| Some((name.to_owned(), *it.extra.get(name)?)))
        };
        let errors = [BF16_GRADIENT_ERROR, INT8_GRADIENT_ERROR].into_iter().filter_map(error);
        let of_precision = precision_warning(run.recipe, &errors.collect());
        let read = RunAnswers::read(run.answers, run.base_answers, run.training_answers);
        let kept = read.as_ref().ok();
        let of_tools = tools::warning(run, of_precision.is_some());
        // No number of steps helps a model that cannot use its tools. Too large steps remain a cause of their own.
        let is_explained =
            of_precision.is_some() || (of_tools.is_some() && !causes::has_high_rate(run));
        let learned = kept.and_then(|it| learned::worst(run.recipe, it));
        let is_better =
            learned.as_ref().is_some_and(|it| it.finding == Finding::Good && it.is_ahead);
        let of_start = start::no_gain(run, kept, is_better, is_explained);
        // A result that has not beaten its start needs no second comparison.
        let compared = learned.into_iter().chain(preferences::against_chance(run));
        let compared = compared.max_by_key(|it| it.finding).filter(|_| of_start.is_none());
        let of_baseline = compared.as_ref().and_then(|it| {
            let fault = it.fault()?;
            let cause = if is_explained {
                causes::SAME_CAUSE.into()
            } else {
                causes::why_no_better(run, it.finds_one_class)
            };
            Some(format!("{fault}; {cause}"))
        });
        let first = [of_precision, of_tools, of_start, of_baseline];
        let (of_answers, answers) = match &read {
            Ok(kept) => answers::check(run, kept, first.iter().any(Option::is_some)),
            Err(why) => (Some(format!("the result's answers are not checked: {why}")), Vec::new()),
        };
        let all = first.into_iter().chain([start::better_step_was_dropped(run), of_answers]);
        let notes = Vec::from_iter(compared.as_ref().and_then(Comparison::doubt));
        Self { warnings: all.flatten().collect(), notes, answers }
    }

    /// Returns whether more sample answers could change the findings about these.
    #[must_use]
    pub fn needs_more(recipe: &Recipe, answers: &[u8], base_answers: &[u8]) -> bool {
        RunAnswers::read(answers, base_answers, &[])
            .is_ok_and(|kept| answers::is_open(recipe, &kept) || learned::is_open(recipe, &kept))
    }

    /// Returns whether the answers are too few to tell if the result beats the base and the trivial answers.
    #[must_use]
    pub fn doubts_learning(recipe: &Recipe, answers: &[u8], base_answers: &[u8]) -> bool {
        RunAnswers::read(answers, base_answers, &[])
            .is_ok_and(|kept| learned::is_open(recipe, &kept))
    }
}
