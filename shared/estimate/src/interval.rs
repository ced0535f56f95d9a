//! Estimates with an uncertainty range.

use fleetune_shared::{ByteSize, Device, Estimate};
use serde::{Deserialize, Serialize};

/// Estimate and the range in which the measured peak is expected, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EstimateInterval {
    /// Most likely value.
    pub estimate: Estimate,
    /// Lower bound; the peak is rarely lower.
    pub low: ByteSize,
    /// Upper bound; the peak is rarely higher.
    pub high: ByteSize,
}

/// Relative errors of the components of an estimate, as (below, above).
struct EstimateUncertainty {
    /// Persistent tensors: weights, adapter, gradients, optimizer states.
    persistent: (f64, f64),
    /// Temporary tensors: activations, logits, workspace.
    transient: (f64, f64),
    /// Process memory.
    runtime: (f64, f64),
    /// Allocator overhead, relative to the total.
    allocator: f64,
}

/// Errors that `engine/train/tests/memory/estimate.rs` allows: a peak may be 5 % below the estimate, but not
/// above it.
const MEASURED: EstimateUncertainty = EstimateUncertainty {
    persistent: (0.05, 0.0),
    transient: (0.05, 0.0),
    runtime: (0.05, 0.0),
    allocator: 0.0,
};

/// Allocator overhead relative to the total: cached blocks and fragmentation. The value is the
/// difference between PyTorch's `max_memory_reserved` and `max_memory_allocated`. The driver's
/// memory pool is assumed to be no better.
const ALLOCATOR: f64 = 0.08;

/// Errors for the same tensors on a device without measured peaks, where driver context and
/// allocator add uncertainty.
const UNMEASURED: EstimateUncertainty = EstimateUncertainty {
    persistent: (0.05, 0.0),
    transient: (0.15, 0.15),
    runtime: (0.5, 0.5),
    allocator: ALLOCATOR,
};

/// Errors found by `shared/estimate/tests/estimates/published.rs`: persistent tensors are exact, temporary ones depend
/// on library versions.
const TORCH: EstimateUncertainty = EstimateUncertainty {
    persistent: (0.02, 0.02),
    transient: (0.25, 0.25),
    runtime: (0.4, 0.4),
    allocator: ALLOCATOR,
};

impl EstimateInterval {
    /// Returns the range for Fleetune's engine.
    pub(super) fn for_fleetune(estimate: Estimate, device: Device) -> Self {
        match device {
            Device::Cpu => Self::new(estimate, &MEASURED),
            Device::Cuda => Self::new(estimate, &UNMEASURED),
        }
    }

    /// Returns the range for a run under PyTorch.
    pub(super) fn for_torch(estimate: Estimate) -> Self {
        Self::new(estimate, &TORCH)
    }

    fn new(estimate: Estimate, uncertainty: &EstimateUncertainty) -> Self {
        let Estimate { weights, adapter, gradients, optimizer, .. } = estimate;
        let Estimate { activations, logits, workspace, .. } = estimate;
        let sum = |parts: &[ByteSize]| parts.iter().map(|part| part.0 as f64).sum::<f64>();
        let persistent = sum(&[weights, adapter, gradients, optimizer]);
        let transient = sum(&[activations, logits, workspace]);
        let runtime = estimate.runtime.0 as f64;
        let total = estimate.total().0 as f64;
        let below = uncertainty.persistent.0 * persistent
            + uncertainty.transient.0 * transient
            + uncertainty.runtime.0 * runtime;
        let above = uncertainty.persistent.1 * persistent
            + uncertainty.transient.1 * transient
            + uncertainty.runtime.1 * runtime;
        Self {
            estimate,
            // Conversions from f64 saturate.
            low: ByteSize((total - below) as u64),
            high: ByteSize((total + above + uncertainty.allocator * total) as u64),
        }
    }

    /// Returns the sum of all components.
    #[must_use]
    pub fn total(&self) -> ByteSize {
        self.estimate.total()
    }
}
