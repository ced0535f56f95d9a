//! Actions that let a waiting job start sooner.

use fleetune_shared::view::{GpuVerdict, Verdict};
use fleetune_shared::{Availability, ByteSize};

use super::ExplainContext;

impl ExplainContext<'_> {
    /// Suggests an action that lets the job start sooner on a GPU of the fleet.
    pub(super) fn start_sooner_hint(&self, gpus: &[GpuVerdict]) -> Option<String> {
        let enough = |c: &&GpuVerdict| c.vram_bytes_needed <= c.vram_bytes_available;
        let some = |verdict| gpus.iter().filter(move |c| c.verdict == verdict).find(enough);
        if some(Verdict::Fits).is_some() {
            return None;
        }
        if let Some(gpu) = some(Verdict::Full).filter(|gpu| gpu.reason.is_none()) {
            return Some(format!(
                "`{}` has {} available but runs its maximum of jobs; the job starts there if \
                 that agent's owner restarts the agent with --max-jobs-per-gpu {}",
                gpu.agent,
                gpu.vram_bytes_available,
                gpu.jobs + 1
            ));
        }
        let foreign = |c: &&GpuVerdict| {
            let without = ByteSize(c.vram_bytes_available.0 + c.vram_bytes_foreign.0);
            c.verdict == Verdict::Busy && c.vram_bytes_needed <= without && c.jobs < c.jobs_max
        };
        if let Some(gpu) = gpus.iter().find(foreign) {
            return Some(format!(
                "programs outside the fleet use {} on `{}`; the job starts there once they end",
                gpu.vram_bytes_foreign, gpu.agent
            ));
        }
        let resumed = some(Verdict::Unavailable).and_then(|gpu| {
            let when = match self.state.agent(&gpu.agent)?.availability(self.now_ms()) {
                Availability::Paused => "",
                Availability::Backoff { .. } => "once the fault is repaired, ",
                _ => return None,
            };
            Some(format!("{when}`fleetune agent resume {}` lets the job start there", gpu.agent))
        });
        if resumed.is_some() {
            return resumed;
        }
        if let Some(gpu) = some(Verdict::Draining) {
            return Some(format!(
                "`fleetune agent drain {} --undo` lets the job start there",
                gpu.agent
            ));
        }
        // An agent withdraws its offer when it stops, so its available memory is 0.
        let fits_after_restart = |c: &&GpuVerdict| {
            c.verdict == Verdict::Disconnected
                && c.vram_bytes_needed.0 + c.vram_bytes_reserved.0 <= c.gpu.usable().0
        };
        if let Some(gpu) = gpus.iter().find(fits_after_restart) {
            return Some(format!(
                "start the agent `{}` again: it has enough memory for the job",
                gpu.agent
            ));
        }
        let gpu = some(Verdict::Unsuitable)?;
        let reason = gpu.reason.as_deref()?;
        Some(format!("`{}` has enough memory for the job but {reason}", gpu.agent))
    }
}
