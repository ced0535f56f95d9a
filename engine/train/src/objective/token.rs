//! Losses of a user's own loop, each of which is a sum over single tokens.

use fleetune_shared::loop_commands::{Loss, Row};

use super::clipping::Clipping;

/// Returns the loss at position `at` of a checked row, and its derivative by the target's
/// log-probability `logp`.
pub(crate) fn token_loss(loss: Loss, row: &Row, at: usize, logp: f64) -> (f64, f64) {
    let weight = f64::from(row.weights[at]);
    // Masked positions often have a placeholder in `logprobs`, whose ratio may be infinite.
    if weight == 0.0 {
        return (0.0, 0.0);
    }
    let ratio = || (logp - f64::from(row.logprobs[at])).exp();
    match loss {
        Loss::CrossEntropy => (-weight * logp, -weight),
        Loss::ImportanceSampling => {
            let value = -ratio() * weight;
            (value, value)
        }
        Loss::Ppo { low, high } => Clipping { low, high, cap: f64::INFINITY }.loss(ratio(), weight),
        Loss::Cispo { low, high } => {
            let factor = -ratio().clamp(low, high) * weight;
            (factor * logp, factor)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PPO: Loss = Loss::Ppo { low: 0.8, high: 1.2 };
    const CISPO: Loss = Loss::Cispo { low: 0.75, high: 1.5 };

    /// Returns loss and derivative at `logp`, which is `ln ratio` above the sampler's.
    fn at(loss: Loss, weight: f32, ratio: f64, logp: f64) -> (f64, f64) {
        let logprobs = vec![(logp - ratio.ln()) as f32];
        token_loss(loss, &Row { weights: vec![weight], logprobs, ..Row::default() }, 0, logp)
    }

    #[test]
    fn values_follow_the_definitions() {
        for (loss, weight, ratio, expected) in [
            (Loss::CrossEntropy, -0.5, 2.0, -1.5),
            (Loss::ImportanceSampling, 2.0, 2.0, -4.0),
            (PPO, 2.0, 2.0, -2.4),
            (PPO, 2.0, 0.5, -1.0),
            (PPO, -2.0, 2.0, 4.0),
            (PPO, -2.0, 0.5, 1.6),
            (CISPO, 2.0, 2.0, 9.0),
            (CISPO, -2.0, 0.5, -4.5),
            (Loss::ImportanceSampling, 0.0, f64::INFINITY, 0.0),
        ] {
            let (found, _) = at(loss, weight, ratio, -3.0);
            assert!((found - expected).abs() < 1e-5, "{loss:?}, {weight}, {ratio}: {found}");
        }
    }

    #[test]
    fn derivatives_match_finite_differences() {
        const STEP: f64 = 1.0 / 128.0;
        for loss in [Loss::CrossEntropy, Loss::ImportanceSampling, PPO, CISPO] {
            for (weight, ratio) in [0.5, 1.1, 2.0].into_iter().flat_map(|r| [(2.0, r), (-0.5, r)]) {
                let moved = |by: f64| {
                    // CISPO holds the ratio constant.
                    let ratio = if loss == CISPO { ratio } else { ratio * by.exp() };
                    at(loss, weight, ratio, by - 3.0).0
                };
                let expected = (moved(STEP) - moved(-STEP)) / (2.0 * STEP);
                let (_, found) = at(loss, weight, ratio, -3.0);
                assert!((found - expected).abs() < 1e-3, "{loss:?}, {weight}, {ratio}: {found}");
            }
        }
    }
}
