//! Weight of GRPO's entropy bonus over a run.

use fleetune_shared::recipe::Grpo;
use serde::{Deserialize, Serialize};

/// State of the adaptive control (arXiv 2505.22312).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EntropyBonus {
    /// Adapted weight; `None` for that of the recipe.
    coef: Option<f64>,
    /// Whether the entropy of the last step was at most the target.
    is_low: bool,
}

impl EntropyBonus {
    /// Returns the weight, whether or not it applies.
    pub(super) fn coef(self, settings: &Grpo) -> f64 {
        self.coef.unwrap_or(settings.entropy_coef)
    }

    /// Returns the weight in the loss of the next step.
    pub(super) fn applied(self, settings: &Grpo) -> f64 {
        if settings.adaptive_entropy.is_none() || self.is_low { self.coef(settings) } else { 0.0 }
    }

    /// Returns the state after a step with this mean entropy.
    pub(super) fn after(self, settings: &Grpo, entropy: Option<f64>) -> Self {
        let (Some(control), Some(entropy)) = (settings.adaptive_entropy, entropy) else {
            return self;
        };
        let (is_low, [least, most]) = (entropy <= control.target, control.range);
        let coef = self.coef(settings);
        let coef = if is_low {
            (coef + control.delta).min(most)
        } else {
            (coef - control.delta).max(least)
        };
        Self { coef: Some(coef), is_low }
    }
}
