//! Programs that jobs may keep from reaching the trigger `programs`. This module measures nothing
//! itself.
//!
//! On Linux an allocation beyond the free memory fails, and NVML does not report that. Beside a job,
//! a program's size therefore does not tell what it needs, and these signs count in its place:
//!
//! - A compute process appears, or unlisted memory suddenly grows by a context. An owner who has
//!   raised the trigger allows that, as long as the free memory suffices to reach the trigger.
//! - Others have taken more memory than is left, and little is left.

use std::collections::{BTreeSet, VecDeque};

use fleetune_shared::{ByteSize, OwnerActivity};

use super::policy::ActivityTriggers;
use crate::probe::{BesideJobs, ForeignProcess, Measurement};

/// Size that a CUDA context exceeds. The smallest that users report has 107 MiB.
const CONTEXT_BYTES: u64 = 100 << 20;
/// Time in which a program creates its context.
const CONTEXT_MS: u64 = 3_000;
/// Time that the driver's numbers get to agree after a trainer has allocated.
const SETTLING_MS: u64 = 1_000;
/// Free memory below which a GPU is nearly full.
const NEARLY_FULL_BYTES: u64 = 512 << 20;

/// Watch for crowded programs.
#[derive(Debug, Default)]
pub(super) struct Crowding {
    period: Option<Period>,
    found: Option<OwnerActivity>,
}

/// Time in which the reservations stay the same.
#[derive(Debug)]
struct Period {
    reserved_bytes: u64,
    /// Processes and memory of others at its start.
    known: BTreeSet<u32>,
    foreign_bytes: u64,
    /// Last time at which trainers had not settled.
    unsettled_ms: u64,
    /// First measurement since they have, and those of the last [`CONTEXT_MS`] with their times.
    first: Option<BesideJobs>,
    recent: VecDeque<(u64, BesideJobs)>,
}

impl Crowding {
    /// Returns a crowded program from its first sign until the jobs have left, even if it ends. The
    /// owner thus has the whole idle time for a second try. `allowed` is the size of the trigger.
    pub(super) fn activity(
        &mut self,
        measured: &Measurement,
        allowed: ByteSize,
        now_ms: u64,
    ) -> Option<OwnerActivity> {
        let Some(memory) = measured.beside_jobs else {
            *self = Self::default();
            return None;
        };
        if self.found.is_none() {
            let same = self.period.take().filter(|it| it.reserved_bytes == memory.reserved_bytes);
            let mut period = same.unwrap_or_else(|| Period::new(measured, memory, now_ms));
            period.record(memory, now_ms);
            self.found = period.sign(measured, memory, allowed);
            self.period = Some(period);
        }
        self.found.clone()
    }
}

impl Period {
    fn new(measured: &Measurement, memory: BesideJobs, now_ms: u64) -> Self {
        Self {
            reserved_bytes: memory.reserved_bytes,
            known: measured.snapshot.foreign_processes.iter().map(|it| it.pid).collect(),
            foreign_bytes: measured.foreign_bytes.0,
            unsettled_ms: now_ms,
            first: None,
            recent: VecDeque::new(),
        }
    }

    fn record(&mut self, memory: BesideJobs, now_ms: u64) {
        if !memory.is_settled {
            self.unsettled_ms = now_ms;
            self.first = None;
            self.recent.clear();
        } else if now_ms.saturating_sub(self.unsettled_ms) >= SETTLING_MS {
            self.first.get_or_insert(memory);
            self.recent.retain(|(ms, _)| now_ms.saturating_sub(*ms) <= CONTEXT_MS);
            self.recent.push_back((now_ms, memory));
        }
    }

    fn sign(
        &self,
        measured: &Measurement,
        memory: BesideJobs,
        allowed: ByteSize,
    ) -> Option<OwnerActivity> {
        let (first, (_, lately)) = (self.first?, *self.recent.front()?);
        let sum = |it: BesideJobs| it.listed_bytes + it.unlisted_bytes;
        let growth = |since: BesideJobs| sum(memory).saturating_sub(sum(since));
        let taken = growth(first).max(measured.foreign_bytes.0.saturating_sub(self.foreign_bytes));
        // The sum must grow too, because a process leaves the list before its memory is free.
        let unlisted =
            memory.unlisted_bytes.saturating_sub(lately.unlisted_bytes).min(growth(lately));

        let computes = |process: &ForeignProcess| !measured.graphics.contains(&process.pid);
        let processes = measured.snapshot.foreign_processes.iter();
        let new = processes.filter(|it| !self.known.contains(&it.pid));
        let newcomer = new.max_by_key(|it| (computes(it), it.vram_bytes));
        let has_context = newcomer.is_some_and(computes) || unlisted > CONTEXT_BYTES;
        let allows_context =
            allowed > ActivityTriggers::PROGRAMS && taken + memory.free_bytes > allowed.0;
        let is_filled = taken > CONTEXT_BYTES && memory.free_bytes < taken.min(NEARLY_FULL_BYTES);
        (is_filled || (has_context && !allows_context)).then(|| OwnerActivity::Programs {
            name: newcomer.and_then(|it| it.name.clone()),
            count: 1,
            vram_bytes: newcomer
                .and_then(|it| it.vram_bytes)
                .unwrap_or(ByteSize(taken.max(unlisted))),
        })
    }
}
