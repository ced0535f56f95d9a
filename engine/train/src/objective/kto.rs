//! Kahneman–Tversky optimization (arXiv 2402.01306): single completions, labelled desirable or
//! undesirable, compared with a reference model.
//!
//! With `x = ln π/π_ref`, the loss is `w·(1 − σ(β(x − kl)))` for a desirable completion and `w·(1 −
//! σ(β(kl − x)))` for an undesirable one. `kl` estimates the KL divergence between policy and
//! reference on the batch. It is the mean log-ratio of completions combined with other rows'
//! prompts, at least 0, and has no gradient. `apo_zero_unpaired` (arXiv 2408.06266) uses `kl = 0`.

use fleetune_shared::recipe::{Kto, KtoLoss};

use super::logistic::sigmoid;
use super::sequence::{CompletionLoss, Sequence};

/// Completion with its label.
#[derive(Clone, Copy, Debug)]
pub struct LabelledCompletion<'a> {
    /// The completion.
    pub sequence: Sequence<'a>,
    /// `true` if the completion is labelled desirable.
    pub desirable: bool,
}

/// Computes the loss of labelled completions. `mismatched` contains `ln π/π_ref` of completions
/// combined with other rows' prompts.
#[must_use]
pub fn kto(
    settings: &Kto,
    answers: &[LabelledCompletion<'_>],
    mismatched: &[f64],
) -> CompletionLoss {
    let beta = settings.beta;
    let kl = match settings.loss {
        KtoLoss::Kto if !mismatched.is_empty() => {
            (mismatched.iter().sum::<f64>() / mismatched.len() as f64).max(0.0)
        }
        KtoLoss::Kto | KtoLoss::ApoZeroUnpaired => 0.0,
    };
    let mut grades = CompletionLoss::default();
    for LabelledCompletion { sequence, desirable } in answers {
        let logp = sequence.logp(usize::MAX, 1.0);
        let ratio = logp - sequence.reference;
        let (sign, weight) = if *desirable {
            (1.0, settings.desirable_weight)
        } else {
            (-1.0, settings.undesirable_weight)
        };
        let z = sign * beta * (ratio - kl);
        grades.loss += weight * sigmoid(-z);
        grades.push_gradient(
            sequence,
            -weight * sign * beta * sigmoid(z) * sigmoid(-z),
            usize::MAX,
            1.0,
        );
        let (reward, logps) = if *desirable {
            ("rewards/chosen", "logps/chosen")
        } else {
            ("rewards/rejected", "logps/rejected")
        };
        grades.metrics.add(reward, [beta * ratio]);
        grades.metrics.add(logps, [logp]);
    }
    grades.metrics.add("kl", [kl]);
    grades
}
