//! Demand for further GPUs. It has only counts, so every user sees that of the whole fleet.

use fleetune_shared::demand::{Demand, GpuKind};

use super::views::Views;

impl Views<'_> {
    pub(crate) fn demand(&self, kind: &GpuKind) -> Demand {
        let liveness = self.coordinator.sessions.liveness();
        let now_ms = self.coordinator.clock.now_ms();
        fleetune_scheduler::demand::demand(self.state(), &liveness, kind, now_ms)
    }
}
