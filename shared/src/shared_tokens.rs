//! Metrics of a step whose rows compute a common prompt once.

use crate::StepMetrics;

/// Name of the number of tokens that the step did not have to compute.
pub const SHARED_TOKENS: &str = "shared_tokens";
/// Name of the number of its other tokens.
pub const COMPUTED_TOKENS: &str = "computed_tokens";
/// Name of the sum of [`SHARED_TOKENS`] up to this step, over all attempts.
pub const SHARED_TOKENS_TOTAL: &str = "shared_tokens_total";

/// Returns the computed tokens per second of a step, if its run shares prompts.
#[must_use]
pub fn computed_tokens_per_second(step: &StepMetrics) -> Option<f64> {
    let (shared, computed) = (step.extra.get(SHARED_TOKENS)?, step.extra.get(COMPUTED_TOKENS)?);
    Some(step.tokens_per_second * computed / (shared + computed))
}
