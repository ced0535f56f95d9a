//! Lack of host memory beside a job that locks some. This module measures nothing itself.
//!
//! The system can neither swap locked memory nor take it back, so the job must leave. The idle GPUs of the
//! same workstation are withdrawn too, or the job would start on one of them.
//!
//! A trainer that still starts has no floor here, since it may have caused the lack itself. The runner ends it
//! with a machine fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use fleetune_shared::{ByteSize, OwnerActivity};

use crate::reservations::Trainers;

/// Watch of one agent. Its clones are the watches of the other agents of a workstation.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostPressure {
    /// Number of times that any of the agents has found too little memory.
    alarms: Arc<AtomicU64>,
    /// That number at the last call of [`Self::activity`].
    seen: u64,
}

impl HostPressure {
    /// Returns the owner's activity, if the `unused` memory of the machine is too little beside one of the
    /// agent's `trainers`, or if the agent has none and another agent has found that.
    pub(super) fn activity(
        &mut self,
        trainers: &Trainers,
        unused: impl FnOnce() -> Option<ByteSize>,
    ) -> Option<OwnerActivity> {
        let floor = trainers.values().map(|it| it.host_floor).max().unwrap_or_default();
        let is_short = floor.0 > 0 && unused().is_some_and(|bytes| bytes < floor);
        let before = self.alarms.fetch_add(u64::from(is_short), Relaxed);
        let is_short_elsewhere = before != self.seen;
        self.seen = before + u64::from(is_short);
        // `OwnerActivity` is closed, and these programs may have no memory on the GPU.
        (is_short || (is_short_elsewhere && trainers.is_empty())).then(|| OwnerActivity::Programs {
            name: Some("programs that need the host memory of jobs".into()),
            count: 1,
            vram_bytes: ByteSize(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reservations::Trainer;

    /// Returns whether an agent gives way, whose trainers have these floors.
    fn gives_way(watch: &mut HostPressure, floors: &[u64], unused: Option<u64>) -> bool {
        let trainers =
            floors.iter().map(|it| Trainer { host_floor: ByteSize(*it), ..Trainer::default() });
        watch.activity(&(0..).zip(trainers).collect(), || unused.map(ByteSize)).is_some()
    }

    #[test]
    fn only_a_job_that_locks_memory_gives_way() {
        let mut watch = HostPressure::default();
        assert!(gives_way(&mut watch, &[0, 20], Some(19)));
        for (floors, unused) in
            [(&[][..], Some(0)), (&[0][..], Some(0)), (&[20][..], Some(20)), (&[20][..], None)]
        {
            assert!(!gives_way(&mut watch, floors, unused), "{floors:?} with {unused:?}");
        }
    }

    #[test]
    fn an_idle_gpu_of_the_same_machine_is_withdrawn_and_a_busy_one_goes_on() {
        let mut locking = HostPressure::default();
        let (mut idle, mut busy) = (locking.clone(), locking.clone());
        assert!(gives_way(&mut locking, &[20], Some(1)));
        assert!(gives_way(&mut idle, &[], Some(1)) && !gives_way(&mut busy, &[0], Some(1)));
        assert!(!gives_way(&mut idle, &[], Some(1)), "the job has left");
    }
}
