//! Bradley–Terry reward modelling: a score for each completion, higher for the chosen one of a
//! pair.

use fleetune_shared::recipe::RewardModelling;

use super::logistic::smoothed_comparison;
use super::sequence::CompletionLoss;

/// Computes the loss of `scores`, which alternate between chosen and rejected completions. The
/// gradient is with respect to the scores.
///
/// The loss per pair is `−ln σ(c − r) + center_rewards_coefficient · (c + r)²`. The second term
/// keeps the mean score near zero (arXiv 2312.09244).
#[must_use]
pub fn reward(settings: &RewardModelling, scores: &[f64]) -> CompletionLoss {
    let (pairs, _) = scores.as_chunks::<2>();
    let mut grades = CompletionLoss::default();
    let center = settings.center_rewards_coefficient.unwrap_or(0.0);
    for [chosen, rejected] in pairs {
        let (value, derivative) = smoothed_comparison(chosen - rejected, 0.0);
        let sum = chosen + rejected;
        grades.loss += value + center * sum * sum;
        let pull = 2.0 * center * sum;
        grades.gradient.extend([derivative + pull, pull - derivative]);
        grades.metrics.add("accuracy", [f64::from(u8::from(chosen > rejected))]);
        grades.metrics.add("margin", [chosen - rejected]);
    }
    grades.metrics.add("mean_reward", scores.iter().copied());
    grades.metrics.add("min_reward", scores.iter().copied().reduce(f64::min));
    grades.metrics.add("max_reward", scores.iter().copied().reduce(f64::max));
    grades
}
