//! Page-locked memory that a run on a GPU takes from its machine, and the reserve that it leaves.
//!
//! ```text
//!   placement   memory of the machine  ≥  peak + process + reserve + other programs
//!               or a limit             ≥  peak + process + 1 GiB
//!   trainer     available memory       ≥  peak + process + reserve  before it locks anything
//!   agent       available memory       ≥  reserve / 2               or the job leaves
//! ```

use std::fmt;

use fleetune_shared::ByteSize;
use serde::Serialize;

/// Memory of the trainer's process, beside what it locks.
pub const PROCESS_BYTES: u64 = 1 << 30;
/// Least memory of a machine that placement counts for a run that locks any.
pub const HOST_BYTES_MIN: u64 = PROCESS_BYTES + RESERVE_BYTES;
/// Reserve of a run that streams blocks, which may take most of a machine, and of other runs that lock.
const STREAMING_RESERVE_BYTES: u64 = 4 << 30;
const RESERVE_BYTES: u64 = 1 << 30;

/// Page-locked memory of a run, by component. The system can neither swap it nor use it otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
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

    /// Returns the memory of a machine that placement counts for the run; 0 if it locks none. If the run
    /// streams blocks, an agent that offers a whole machine also needs a reserve for its owner.
    #[must_use]
    pub fn needed(&self) -> ByteSize {
        if self.locked().0 == 0 {
            return ByteSize(0);
        }
        ByteSize(self.peak().0 + HOST_BYTES_MIN)
    }

    /// Returns the locked memory, and the weights that a run holds beside it while it loads.
    #[must_use]
    pub fn peak(&self) -> ByteSize {
        ByteSize(self.locked().0 + self.loading.0)
    }

    /// Returns the part of the reserve that [`HostMemory::needed`] does not have. It counts once for a machine,
    /// and only against all of its memory.
    #[must_use]
    pub fn reserve_beyond_need(&self) -> ByteSize {
        ByteSize(host_reserve(self).0.saturating_sub(RESERVE_BYTES))
    }

    /// Returns the memory that must be available beside the peak of a run: for its process and for the reserve.
    #[must_use]
    pub fn headroom(&self) -> ByteSize {
        ByteSize(self.needed().0.saturating_sub(self.peak().0) + self.reserve_beyond_need().0)
    }

    /// Returns the available memory below which a job gives way. The owner then has the other half of the
    /// reserve while the job writes its checkpoint.
    #[must_use]
    pub fn floor(&self) -> ByteSize {
        ByteSize(host_reserve(self).0 / 2)
    }
}

/// Returns the memory that must still be available to the machine's owner when a run has its peak.
fn host_reserve(host: &HostMemory) -> ByteSize {
    match (host.locked().0, host.layers.0) {
        (0, _) => ByteSize(0),
        (_, 0) => ByteSize(RESERVE_BYTES),
        _ => ByteSize(STREAMING_RESERVE_BYTES),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_need_and_the_floor_follow_from_the_reserve() {
        let in_mib = |host: HostMemory| {
            let parts = [
                HostMemory::needed,
                HostMemory::reserve_beyond_need,
                HostMemory::headroom,
                HostMemory::floor,
            ];
            parts.map(|part| part(&host).0 >> 20)
        };
        let (none, gib) = (HostMemory::default(), ByteSize(1 << 30));
        assert_eq!(in_mib(none), [0, 0, 0, 0]);
        assert_eq!(in_mib(HostMemory { optimizer: gib, ..none }), [3072, 0, 2048, 512]);
        let streaming = HostMemory { layers: gib, loading: gib, ..none };
        assert_eq!(in_mib(streaming), [4096, 3072, 5120, 2048]);
    }
}
