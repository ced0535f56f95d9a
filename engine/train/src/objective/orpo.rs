//! Odds-ratio preference optimization (arXiv 2403.07691): the negative log-likelihood of the chosen
//! prompt and completion, plus a loss of the odds ratio between the chosen and the rejected
//! completion.

use super::logistic::{log_sigmoid, sigmoid};
use super::sequence::{CompletionLoss, Sequence};

/// Lower bound of `1 − p` in the odds, which avoids a division by zero.
const COMPLEMENT_MIN: f64 = 1e-12;

/// Computes the loss of pairs. `sequences` alternates between chosen and rejected completions, and
/// the prompts of the chosen ones have labels.
///
/// The loss per pair is `−β·ln σ(odds)` with `odds = ln p_c/(1 − p_c) − ln p_r/(1 − p_r)`, where
/// `ln p` is the mean log-probability of a token. The negative log-likelihood per token of all
/// chosen rows is added.
#[must_use]
pub fn orpo(beta: f64, sequences: &[Sequence<'_>]) -> CompletionLoss {
    let (pairs, _) = sequences.as_chunks::<2>();
    let complement = |mean_logp: f64| (-mean_logp.exp_m1()).max(COMPLEMENT_MIN);
    let mut grades = CompletionLoss::default();
    for [chosen, rejected] in pairs {
        let (c, r) = (chosen.mean_logp(), rejected.mean_logp());
        let odds = c - r - (complement(c).ln() - complement(r).ln());
        grades.loss -= beta * log_sigmoid(odds);
        let derivative = -beta * sigmoid(-odds);
        // d(odds)/dc = 1 + p/(1 − p) = 1/(1 − p).
        grades.push_gradient(chosen, derivative / complement(c) / chosen.length(), usize::MAX, 1.0);
        grades.push_gradient(
            rejected,
            -derivative / complement(r) / rejected.length(),
            usize::MAX,
            1.0,
        );
        grades.add_pair(beta, c, r);
        grades.metrics.add("log_odds_ratio", [log_sigmoid(odds)]);
        grades.metrics.add("log_odds_chosen", [odds]);
    }
    let nll = grades.add_chosen_nll(sequences, pairs.len() as f64);
    grades.metrics.add("nll_loss", [nll]);
    grades
}
