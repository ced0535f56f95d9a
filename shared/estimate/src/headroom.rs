//! Free memory that a job leaves on a GPU.

use fleetune_shared::{Gpu, GpuTier};
use serde::{Deserialize, Serialize};

use super::EstimateInterval;

/// Fit of a job on a GPU without other jobs. For the GPUs of a fleet, see
/// [`Verdict`](fleetune_shared::view::Verdict).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Headroom {
    /// The upper bound of the estimate fits and leaves 5 % of the GPU free.
    Comfortable,
    /// The estimate fits, but with less margin.
    Tight,
    /// The estimate does not fit.
    No,
}

/// Divisor of the GPU's memory that a comfortable fit leaves free.
const FREE: u64 = 20;

impl Headroom {
    /// Classifies a job on a GPU. The result is [`Headroom::No`] exactly if placement would refuse
    /// the job, which [`Gpu::usable`] decides.
    #[must_use]
    pub fn of(need: &EstimateInterval, gpu: &Gpu) -> Self {
        let total = gpu.vram_bytes_total.0;
        if need.total() > gpu.usable() || gpu.tier() == GpuTier::Unusable {
            Self::No
        } else if need.high.0 <= total - total / FREE {
            Self::Comfortable
        } else {
            Self::Tight
        }
    }

    /// Returns the name shown to users.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Comfortable => "comfortable",
            Self::Tight => "tight",
            Self::No => "no",
        }
    }
}
