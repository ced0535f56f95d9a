//! Loss of online DPO (arXiv 2402.04792), as in TRL's `OnlineDPOTrainer`.

use fleetune_shared::recipe::OnlineDpo;

use super::answer::indicator;
use super::logistic::{log_sigmoid, sigmoid};
use super::{Answer, PolicyLoss, StepSize};

/// Returns the share of `answers` in the loss of their step. They are pairs of neighbours, of which
/// the one with the higher `advantage` is chosen, or else the first. Unlike offline DPO, IPO does
/// not divide by the lengths.
#[must_use]
pub fn online_dpo(settings: &OnlineDpo, size: StepSize, answers: &[Answer<'_>]) -> PolicyLoss {
    let (beta, pairs) = (settings.beta, size.answers / 2.0);
    let mut result = PolicyLoss::default();
    for pair in answers.as_chunks::<2>().0.iter().filter(|pair| !pair[0].logps.is_empty()) {
        let logps = pair.map(|answer| answer.logps.iter().sum::<f64>());
        let kl = [0, 1].map(|at| logps[at] - pair[at].reference.iter().sum::<f64>());
        let chosen = usize::from(pair[1].advantage > pair[0].advantage);
        let (rejected, metrics) = (1 - chosen, &mut result.metrics);
        let margin = kl[chosen] - kl[rejected];
        let (loss, derivative) = if settings.ipo {
            let miss = margin - 0.5 / beta;
            (miss * miss, 2.0 * miss)
        } else {
            (-log_sigmoid(beta * margin), -beta * sigmoid(-beta * margin))
        };
        result.loss += loss / pairs;
        for (at, answer) in pair.iter().enumerate() {
            let derivative = if at == chosen { derivative } else { -derivative };
            result.gradient.logps.extend(answer.logps.iter().map(|_| derivative / pairs));
            let gaps = answer.logps.iter().zip(answer.reference);
            metrics.add("kl", gaps.map(|(logp, reference)| logp - reference));
            metrics.add("entropy", answer.entropies.iter().copied());
        }
        metrics.add("logps/chosen", [logps[chosen]]);
        metrics.add("logps/rejected", [logps[rejected]]);
        metrics.add("rewards/chosen", [beta * kl[chosen]]);
        metrics.add("rewards/rejected", [beta * kl[rejected]]);
        metrics.add("rewards/margins", [beta * margin]);
        metrics.add("rewards/accuracies", [indicator(margin > 0.0)]);
        metrics.add("objective/scores", pair.map(|answer| answer.advantage));
        metrics.add("objective/scores_margin", [pair[chosen].advantage - pair[rejected].advantage]);
        metrics.add("objective/kl", kl);
        metrics.add("objective/entropy", logps.map(|logp| -logp));
        metrics.add("objective/non_score_reward", kl.map(|kl| -beta * kl));
        metrics.add("objective/rlhf_reward", [0, 1].map(|at| pair[at].advantage - beta * kl[at]));
        metrics.add("beta", [beta]);
    }
    result
}
