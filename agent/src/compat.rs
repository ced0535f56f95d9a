//! Functions under their names of release 7ebb097.

use std::collections::BTreeSet;

use crate::probe::{GpuReading, Probe};

#[doc(hidden)]
impl Probe {
    pub fn look(&mut self, trainers: &BTreeSet<u32>) -> GpuReading {
        self.measure(trainers)
    }
}
