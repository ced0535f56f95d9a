//! Functions under their names of release 7ebb097.

use std::path::Path;

use fleetune_shared::recipe::Evaluation;

use crate::Result;
use crate::checkpoint::{BestMetric, State};

#[doc(hidden)]
impl BestMetric {
    pub fn hear(&mut self, settings: &Evaluation, step: u64, value: f64) -> bool {
        self.record(settings, step, value)
    }

    pub fn gives_up(&self, settings: &Evaluation) -> bool {
        self.should_stop_early(settings)
    }
}

#[doc(hidden)]
impl State {
    pub fn continues(&self, earlier: &Self, folder: &Path) -> Result<()> {
        self.check_resumable(earlier, folder)
    }
}
