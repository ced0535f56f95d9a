//! Page-locked memory that a run on a GPU takes from its machine.

use std::fmt;

use fleetune_shared::ByteSize;
use serde::Serialize;

/// Memory of a machine that is left to the trainer's process and the system, beside what a run locks.
const UNLOCKED_BYTES: u64 = 2 << 30;

/// Page-locked memory of a run, by component. The system can neither swap it nor use it otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[non_exhaustive]
pub struct HostMemory {
    /// Offloaded inputs of blocks.
    pub activations: ByteSize,
    /// Offloaded embedding.
    pub embedding: ByteSize,
    /// States of a paged optimizer.
    pub optimizer: ByteSize,
    /// Weights of streamed blocks.
    pub layers: ByteSize,
    /// Weights of the other blocks, if the run holds them while it loads. They are not locked.
    #[serde(skip)]
    pub(crate) loading: ByteSize,
}

impl HostMemory {
    /// Returns the sum of all components.
    #[must_use]
    pub fn locked(&self) -> ByteSize {
        ByteSize(self.activations.0 + self.embedding.0 + self.optimizer.0 + self.layers.0)
    }

    /// Returns the memory of a machine that placement counts for the run; 0 if it locks none.
    #[must_use]
    pub fn needed(&self) -> ByteSize {
        ByteSize(if self.locked().0 == 0 { 0 } else { host_peak(self).0 + UNLOCKED_BYTES })
    }
}

/// Returns the locked memory, and the weights that a run holds beside it while it loads.
#[must_use]
pub fn host_peak(host: &HostMemory) -> ByteSize {
    ByteSize(host.locked().0 + host.loading.0)
}

impl fmt::Display for HostMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            ("blocks", self.layers),
            ("activations", self.activations),
            ("embedding", self.embedding),
            ("paged optimizer", self.optimizer),
        ];
        let parts = parts.into_iter().filter(|(_, bytes)| bytes.0 > 0);
        let parts: Vec<_> = parts.map(|(name, bytes)| format!("{name} {bytes}")).collect();
        write!(f, "{} of host memory ({})", self.locked(), parts.join(", "))?;
        if self.loading.0 > 0 {
            write!(f, ", with {} more while it loads", self.loading)?;
        }
        Ok(())
    }
}
