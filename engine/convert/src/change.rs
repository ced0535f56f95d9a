//! The part of a trained change that stored weights keep.

use std::fmt;

use fleetune_compute::optim::kept::{ChangeSums, HalfType};
use safetensors::tensor::Dtype;
use serde::{Deserialize, Serialize};

/// Smallest share of a change that counts as kept.
const KEPT_MIN: f64 = 0.95;

/// Smallest share of a change with which a file is still exported.
const USABLE_MIN: f64 = 0.5;

/// Largest noise that counts as harmless. Errors have no common direction, so a model bears many times
/// its change: after DPO, SmolLM2-135M kept 97 % of its gain in margin at a noise of 32, and 68 % at 500.
const NOISE_MAX: f64 = 100.0;

/// Part of a change to weights that rounding leaves. It is displayed as a percentage.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeptChange {
    /// Projection of the stored change on the exact one, as a share of that. Chance can put it above 1.
    pub kept: f64,
    /// Norm of the rounding errors, divided by that of the change.
    pub noise: f64,
}

impl KeptChange {
    pub(crate) fn of(sums: ChangeSums) -> Self {
        Self { kept: sums.kept(), noise: sums.noise() }
    }

    /// Returns whether too much of the change is rounded away.
    pub(crate) fn is_lossy(self) -> bool {
        self.kept < KEPT_MIN
    }

    /// Returns whether most of the change is rounded away.
    pub(crate) fn is_mostly_lost(self) -> bool {
        self.kept < USABLE_MIN
    }

    /// Returns what is left after a second, independent rounding.
    pub(crate) fn then(self, next: Self) -> Self {
        Self { kept: self.kept * next.kept, noise: self.noise.hypot(next.noise) }
    }

    /// Says what the rounding does wrong, as the predicate of a sentence; `None` if it keeps the change.
    pub(crate) fn fault(self) -> Option<String> {
        if self.noise > NOISE_MAX {
            return Some(format!(
                "adds noise of {:.0} times the adapter's change, which can drown it",
                self.noise
            ));
        }
        self.is_lossy().then(|| format!("keeps only {self} of the adapter's change"))
    }
}

impl fmt::Display for KeptChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} %", 100.0 * self.kept.clamp(0.0, 1.0))
    }
}

/// Returns the type to which a file of `dtype` rounds; `None` if it holds f32.
pub(crate) fn half_type(dtype: Dtype) -> Option<HalfType> {
    match dtype {
        Dtype::BF16 => Some(HalfType::Bf16),
        Dtype::F16 => Some(HalfType::F16),
        _ => None,
    }
}
