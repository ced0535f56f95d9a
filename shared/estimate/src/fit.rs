//! Fit of a recipe on a GPU: headroom, limits and changes that would make it fit.

use fleetune_shared::{ByteSize, Gpu, GpuTier, Recipe};
use serde::{Deserialize, Serialize};

use super::{Change, EstimateInterval, Headroom, Sizer, changes_to_fit};
use crate::advice::{longest_length, most_rows};

/// Fit of a recipe on a GPU.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fit {
    /// The GPU, without other jobs or processes.
    pub gpu: Gpu,
    /// Whether the unchanged recipe fits.
    pub headroom: Headroom,
    /// Longest rows that fit, in tokens, with other settings unchanged.
    pub length: Option<u64>,
    /// Most rows per micro-batch that fit, with other settings unchanged.
    pub rows: Option<u64>,
    /// Cheapest changes after which the recipe fits. `None` if it already fits or if no changes are
    /// enough.
    pub changes: Option<Vec<Change>>,
}

impl Fit {
    /// Computes the fit of a prepared recipe with the estimate `need`.
    #[must_use]
    pub fn of(sizer: &Sizer, recipe: &Recipe, need: &EstimateInterval, gpu: Gpu) -> Self {
        let headroom = Headroom::of(need, &gpu);
        let space = if gpu.tier() == GpuTier::Unusable { ByteSize(0) } else { gpu.usable() };
        Self {
            headroom,
            length: longest_length(sizer, recipe, space),
            rows: most_rows(sizer, recipe, space),
            changes: match headroom {
                Headroom::No => {
                    changes_to_fit(sizer, recipe, space, &|recipe| sizer.size(recipe).total())
                }
                Headroom::Comfortable | Headroom::Tight => None,
            },
            gpu,
        }
    }
}
