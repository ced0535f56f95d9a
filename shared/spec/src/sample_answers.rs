//! Runs that answer a few prompts for the check of their result.

use crate::recipe::{Objective, Recipe};
use crate::{DecodeLimits, ModelSpec};

/// Most tokens of a sample answer.
pub const SAMPLE_ANSWER_TOKENS_MAX: usize = 512;

/// Returns whether a run answers a few prompts before its first step and at its end.
///
/// A run with tasks or rewards has answers already, and a reward model writes none.
#[must_use]
pub fn has_sample_answers(recipe: &Recipe) -> bool {
    recipe.keys().check_result == Some(true)
        && recipe.evaluation.tasks.is_none()
        && !matches!(recipe.objective, Objective::Online(_) | Objective::Reward(_))
}

/// Returns whether a run needs a decoder to answer its tasks or its sample prompts.
#[must_use]
pub fn answers_validation_rows(recipe: &Recipe) -> bool {
    recipe.evaluation.tasks.is_some() || has_sample_answers(recipe)
}

/// Returns the limits of that decoder. A sample answer may go beyond `max_length`, which often leaves
/// little more than the expected tokens; the cache stays that of tasks.
#[must_use]
pub fn validation_limits(recipe: &Recipe, model: &ModelSpec) -> DecodeLimits {
    let mut limits = DecodeLimits::for_tasks(recipe);
    if has_sample_answers(recipe) {
        let most = limits.cache_tokens.min(model.max_position_embeddings);
        let wanted = limits.context_tokens + SAMPLE_ANSWER_TOKENS_MAX;
        limits.context_tokens = wanted.min(most).max(limits.context_tokens);
    }
    limits
}
