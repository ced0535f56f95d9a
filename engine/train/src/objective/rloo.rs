//! Loss of RLOO (arXiv 2402.14740), as in TRL's `RLOOTrainer`.

use fleetune_shared::recipe::Rloo;

use super::clipping::Clipping;
use super::{Answer, PolicyLoss, StepSize};

/// Returns the share of `answers` in the loss of their step. An answer has one ratio: the product of
/// those of its tokens.
#[must_use]
pub fn rloo(settings: &Rloo, size: StepSize, answers: &[Answer<'_>]) -> PolicyLoss {
    let bounds = Clipping::around_one(settings.epsilon, settings.epsilon_high);
    let mut result = PolicyLoss::default();
    for answer in answers {
        let ratio = answer.log_ratios().sum::<f64>().exp();
        let (loss, derivative) = bounds.loss(ratio, answer.advantage);
        result.loss += loss / size.answers;
        result.gradient.logps.extend(answer.logps.iter().map(|_| derivative / size.answers));
        bounds.record(&mut result.metrics, &[ratio], answer.advantage);
        result.metrics.add("entropy", answer.entropies.iter().copied());
    }
    result
}
