//! Programs that jobs may keep from reaching the trigger `programs`. This module measures nothing
//! itself.
//!
//! On Linux an allocation beyond the free memory fails, and NVML does not report that. Beside a job,
//! a program's size therefore does not tell what it needs, and these signs count in its place:
//!
//! 1. A new process computes and draws nothing, as a notebook or a script does.
//! 2. Unlisted memory suddenly grows by a context. Where the driver hides processes, that is all that a
//!    notebook shows, although a desktop looks the same.
//! 3. Others fill the GPU: they quickly take most of a small rest, or leave no room for a context.
//!
//! A listed program that draws shows only the third sign, also if it computes too, as browsers do.
//! With 484 MiB free beside a job, one of 130 MiB fits. One of 300 MiB leaves less than it took,
//! so it may need more.
//!
//! An owner who has raised the trigger allows the first two, while the free memory suffices to reach it.

use std::collections::{BTreeSet, VecDeque};

use fleetune_shared::{ByteSize, OwnerActivity};

use super::policy::ActivityTriggers;
use crate::probe::{ForeignProcess, Measurement, MemoryUsage};

/// Size that a CUDA context exceeds. The smallest that users report has 107 MiB.
const CONTEXT_BYTES: u64 = 100 << 20;
/// Time in which a program creates its context.
const CONTEXT_MS: u64 = 3_000;
/// Time in which a program that lacks memory starts, takes what it can, and fails.
const ATTEMPT_MS: u64 = 30_000;
/// Time that the driver's numbers get to agree after a trainer has allocated.
const SETTLING_MS: u64 = 1_000;
/// Free memory below which a GPU is nearly full.
const NEARLY_FULL_BYTES: u64 = 512 << 20;

/// Watch for crowded programs.
#[derive(Debug, Default)]
pub(super) struct Crowding {
    /// IDs of the processes of others that the driver has listed beside these jobs.
    seen: Option<BTreeSet<u32>>,
    period: Option<Period>,
    found: Option<OwnerActivity>,
}

/// Time in which the reservations stay the same.
#[derive(Debug)]
struct Period {
    reserved_bytes: u64,
    /// Memory of others at its start.
    foreign_bytes: u64,
    /// Last time at which trainers had not settled.
    unsettled_ms: u64,
    /// First measurement since they have, and those of the last [`ATTEMPT_MS`] with their times.
    first: Option<MemoryUsage>,
    recent: VecDeque<(u64, MemoryUsage)>,
}

/// Bytes that others have taken in a period.
#[derive(Debug, Default)]
struct Growth {
    total: u64,
    /// Bytes of the last [`ATTEMPT_MS`].
    recent: u64,
    /// Unlisted bytes of the last [`CONTEXT_MS`].
    sudden: u64,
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
        let Some(memory) = measured.memory_usage else {
            *self = Self::default();
            return None;
        };
        if self.found.is_none() {
            let same = self.period.take().filter(|it| it.reserved_bytes == memory.reserved_bytes);
            let mut period = same.unwrap_or_else(|| Period::new(measured, memory, now_ms));
            period.record(memory, now_ms);
            let growth = period.growth(measured).unwrap_or_default();
            let newcomer = self.new_compute_process(measured);
            self.found = sign(newcomer, &growth, memory.free_bytes, allowed);
            self.period = Some(period);
        }
        self.found.clone()
    }

    /// Returns the largest process that shows the first sign. Those of the first measurement are not new.
    fn new_compute_process<'a>(&mut self, measured: &'a Measurement) -> Option<&'a ForeignProcess> {
        let listed = &measured.snapshot.foreign_processes;
        let seen = self.seen.get_or_insert_with(|| listed.iter().map(|it| it.pid).collect());
        let new = listed.iter().filter(|it| seen.insert(it.pid));
        new.filter(|it| measured.compute.contains(&it.pid) && !measured.graphics.contains(&it.pid))
            .max_by_key(|it| it.vram_bytes)
    }
}

fn sign(
    newcomer: Option<&ForeignProcess>,
    growth: &Growth,
    free_bytes: u64,
    allowed: ByteSize,
) -> Option<OwnerActivity> {
    let size = newcomer.and_then(|it| it.vram_bytes);
    let taken = growth.total.max(growth.recent).max(growth.sudden);
    let vram_bytes = size.unwrap_or(ByteSize(taken));
    let has_started = newcomer.is_some() || growth.sudden > CONTEXT_BYTES;
    let may_start = allowed > ActivityTriggers::PROGRAMS && vram_bytes.0 + free_bytes > allowed.0;
    let is_filled =
        taken > CONTEXT_BYTES && free_bytes < growth.recent.clamp(CONTEXT_BYTES, NEARLY_FULL_BYTES);
    (is_filled || (has_started && !may_start)).then(|| OwnerActivity::Programs {
        name: newcomer.and_then(|it| it.name.clone()),
        count: 1,
        vram_bytes,
    })
}

impl Period {
    fn new(measured: &Measurement, memory: MemoryUsage, now_ms: u64) -> Self {
        Self {
            reserved_bytes: memory.reserved_bytes,
            foreign_bytes: measured.foreign_bytes.0,
            unsettled_ms: now_ms,
            first: None,
            recent: VecDeque::new(),
        }
    }

    fn record(&mut self, memory: MemoryUsage, now_ms: u64) {
        if !memory.is_settled {
            self.unsettled_ms = now_ms;
            self.first = None;
            self.recent.clear();
        } else if now_ms.saturating_sub(self.unsettled_ms) >= SETTLING_MS {
            self.first.get_or_insert(memory);
            self.recent.retain(|(ms, _)| now_ms.saturating_sub(*ms) <= ATTEMPT_MS);
            self.recent.push_back((now_ms, memory));
        }
    }

    /// Returns `None` until trainers have settled.
    fn growth(&self, measured: &Measurement) -> Option<Growth> {
        let (now_ms, memory) = *self.recent.back()?;
        let (_, lately) = *self.recent.iter().find(|(ms, _)| ms + CONTEXT_MS >= now_ms)?;
        let sum = |it: MemoryUsage| it.listed_bytes + it.unlisted_bytes;
        let since = |earlier: MemoryUsage| sum(memory).saturating_sub(sum(earlier));
        let attributed = measured.foreign_bytes.0.saturating_sub(self.foreign_bytes);
        Some(Growth {
            total: since(self.first?).max(attributed),
            recent: since(self.recent.front()?.1),
            // The sum must grow too, because a process leaves the list before its memory is free.
            sudden: memory.unlisted_bytes.saturating_sub(lately.unlisted_bytes).min(since(lately)),
        })
    }
}
