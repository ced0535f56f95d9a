//! Functions under their names of release 7ebb097, and the failures of released trainers.

use std::collections::BTreeSet;

use fleetune_compute::gpu::Fault;

use crate::probe::{GpuReading, Probe};

/// Returns whether a trainer of a release failed for a banned kernel, which only its message says.
pub(crate) fn needs_banned_kernel(message: &str) -> bool {
    Fault::in_message(message) == Some(Fault::Banned)
}

#[doc(hidden)]
impl Probe {
    pub fn look(&mut self, trainers: &BTreeSet<u32>) -> GpuReading {
        self.measure(trainers)
    }
}
