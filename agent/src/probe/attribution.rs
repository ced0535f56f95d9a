//! Divides the use of a GPU between our trainers and others. This module measures nothing itself.
//!
//! | agent | driver lists | a trainer is |
//! |---|---|---|
//! | on the host | all processes | the process with its ID |
//! | in a container, proprietary driver | all processes, by the host's IDs | a compute process that is newer than it and fits its reservation |
//! | in a container, open kernel modules | only the container's processes | the process with its ID |
//! | under WSL2, or without permission | nothing | at most its reservation |
//!
//! Memory that neither a listed process nor a reservation explains belongs to others. Sources:
//! nvidia-docker issue 1483, and `gpuGetProcWithObject` in NVIDIA's open-gpu-kernel-modules.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::ByteSize;

use super::load::{ForeignLoad, LoadSources};
use super::snapshot::{ForeignProcess, GpuSnapshot, Measurement, MemoryUsage};
use super::usage::{ListedProcess, Usage};
use crate::reservations::{Trainer, Trainers};

/// Time after its end for which the driver may still report a trainer, its memory or its load.
const LINGER_MS: u64 = 5_000;
/// Memory that a trainer may hold beyond its reservation, whose share for the context is an estimate.
const OVERRUN_BYTES: u64 = 512 << 20;
/// Time after its start in which a trainer that the driver does not list may still allocate.
const STARTING_MS: u64 = 30_000;

type Processes = BTreeMap<u32, ListedProcess>;

/// State that the attribution keeps between measurements.
#[derive(Debug, Default)]
pub(super) struct Attribution {
    trainers: BTreeMap<u64, TrackedTrainer>,
    /// IDs in the driver's last list.
    listed: BTreeSet<u32>,
    unexplained_bytes: u64,
    load: ForeignLoad,
}

#[derive(Debug)]
struct TrackedTrainer {
    trainer: Trainer,
    /// Time of the first measurement after its start.
    started_ms: u64,
    /// Time of the first measurement after its end.
    ended_ms: Option<u64>,
    /// Listed processes that were there before it.
    older: BTreeSet<u32>,
    /// Listed processes that count as this trainer.
    ids: BTreeSet<u32>,
    /// Whether the driver has ever listed its memory.
    was_listed: bool,
}

impl Attribution {
    /// Attributes `usage`. `running` must have been read after it, and `now_ms` is monotonic.
    pub(super) fn divide(&mut self, usage: Usage, running: &Trainers, now_ms: u64) -> Measurement {
        let none = Processes::new();
        let listed = usage.processes.as_ref().unwrap_or(&none);
        self.track(running, listed, now_ms);
        let ours = self.identify(listed);
        let others = || listed.iter().filter(|(id, _)| !ours.contains(id));
        self.bound_unexplained(usage.used_bytes, listed);

        // The memory of a trainer that has ended is not reserved any more, and not free yet.
        let running = || self.trainers.values().filter(|it| it.ended_ms.is_none());
        let is_reserved = |id: &u32| running().any(|it| it.ids.contains(id));
        let unreserved = listed.iter().filter(|(id, _)| !is_reserved(id));
        let foreign_bytes = self.unexplained_bytes + bytes_of(unreserved.map(|(_, it)| it));
        let foreign_bytes = ByteSize(foreign_bytes).min(usage.used_bytes);
        let is_exact = running().all(|it| it.unlisted_bytes_max(listed) == 0);
        let trainers = running().filter_map(|it| Some((it.trainer.pid?, it.bytes(listed)?)));

        let on_gpu = self.trainers.values().filter(|it| it.trainer.vram_bytes.is_some());
        let sources = LoadSources {
            trainers: on_gpu.map(TrackedTrainer::sample_ids).collect(),
            is_training: running().any(|it| it.trainer.vram_bytes.is_some()),
            others: others().map(|(id, _)| *id).collect(),
        };
        let foreign_process = |(id, process): (&u32, &ListedProcess)| ForeignProcess {
            pid: *id,
            name: process.name.clone(),
            vram_bytes: process.vram_bytes,
        };
        let snapshot = GpuSnapshot {
            vram_bytes_foreign: is_exact.then_some(foreign_bytes),
            trainers: trainers.collect(),
            foreign_processes: others().map(foreign_process).collect(),
            lists_processes: usage.processes.is_some()
                && others().all(|(_, it)| it.vram_bytes.is_some()),
            load_percent: self.load.percent(&usage, &sources, now_ms),
            telemetry: Some(usage.telemetry.clone()),
            celsius_slowdown: usage.celsius_slowdown,
            xid: usage.xid,
        };
        let reservations = running().filter_map(|it| it.trainer.vram_bytes);
        let unlisted_bytes = usage.used_bytes.0.saturating_sub(bytes_of(listed.values()));
        let memory_usage = MemoryUsage {
            reserved_bytes: reservations.map(|bytes| bytes.0).sum(),
            is_settled: self.is_settled(listed, unlisted_bytes, now_ms),
            free_bytes: usage.free_bytes.0,
            listed_bytes: bytes_of(others().map(|(_, it)| it)),
            unlisted_bytes,
        };
        Measurement {
            snapshot,
            memory_usage: sources.is_training.then_some(memory_usage),
            foreign_bytes,
            unexplained_bytes: ByteSize(self.unexplained_bytes),
            graphics: others().filter(|(_, it)| it.draws).map(|(id, _)| *id).collect(),
            compute: others().filter(|(_, it)| it.computes).map(|(id, _)| *id).collect(),
        }
    }

    /// Returns [`MemoryUsage::is_settled`]. A trainer allocates all but its context at once.
    fn is_settled(&self, listed: &Processes, unlisted_bytes: u64, now_ms: u64) -> bool {
        let mut expected_bytes = self.unexplained_bytes;
        for tracked in self.trainers.values() {
            let Some(ByteSize(reserved)) = tracked.trainer.vram_bytes else { continue };
            let has_started = if let Some(held) = tracked.bytes(listed) {
                held.0 >= reserved / 2
            } else if tracked.was_listed {
                // It is ending, and has left the list before its memory is free.
                return false;
            } else {
                expected_bytes += reserved.saturating_sub(OVERRUN_BYTES);
                now_ms.saturating_sub(tracked.started_ms) >= STARTING_MS
            };
            if !has_started || tracked.ended_ms.is_some() {
                return false;
            }
        }
        unlisted_bytes >= expected_bytes
    }

    /// Adds new trainers, and forgets those that ended long enough ago.
    fn track(&mut self, running: &Trainers, listed: &Processes, now_ms: u64) {
        for (key, &trainer) in running {
            let older = self.listed.clone();
            let ids = BTreeSet::new();
            let new = TrackedTrainer {
                trainer,
                started_ms: now_ms,
                ended_ms: None,
                older,
                ids,
                was_listed: false,
            };
            self.trainers.entry(*key).or_insert(new).trainer = trainer;
        }
        self.trainers.retain(|key, tracked| {
            tracked.older.retain(|id| listed.contains_key(id));
            if running.contains_key(key) {
                tracked.ended_ms = None;
                return true;
            }
            now_ms.saturating_sub(*tracked.ended_ms.get_or_insert(now_ms)) < LINGER_MS
        });
        self.listed = listed.keys().copied().collect();
    }

    /// Finds each trainer in the list, and returns the IDs of all of them.
    fn identify(&mut self, listed: &Processes) -> BTreeSet<u32> {
        let mut ours = BTreeSet::new();
        for tracked in self.trainers.values_mut() {
            let has_ended = tracked.ended_ms.is_some();
            let is_own = |(id, process): &(&u32, &ListedProcess)| {
                // One that has allocated its reservation needs no new guess, however it grows.
                let is_settled = has_ended || process.vram_bytes >= tracked.trainer.vram_bytes;
                tracked.has_id_of(**id, process) || (is_settled && tracked.ids.contains(id))
            };
            tracked.ids = listed.iter().filter(is_own).map(|(id, _)| *id).collect();
            ours.extend(&tracked.ids);
        }
        // The newest trainer has the fewest candidates, so it chooses first.
        for tracked in self.trainers.values_mut().rev() {
            if tracked.ids.is_empty() && tracked.ended_ms.is_none() {
                tracked.ids.extend(tracked.best_candidate(listed, &ours));
                ours.extend(&tracked.ids);
            }
            tracked.was_listed |= tracked.bytes(listed).is_some();
        }
        ours
    }

    /// Updates the memory of others that no listed process explains. Where trainers may hold a part
    /// of it, the measurement only bounds it, and it changes no more than the bounds demand.
    fn bound_unexplained(&mut self, used_bytes: ByteSize, listed: &Processes) {
        let most = used_bytes.0.saturating_sub(bytes_of(listed.values()));
        let ours = self.trainers.values().map(|it| it.unlisted_bytes_max(listed));
        let least = ours.fold(most, u64::saturating_sub);
        self.unexplained_bytes = self.unexplained_bytes.clamp(least, most);
    }
}

impl TrackedTrainer {
    /// Returns whether a listed process is the trainer or in its process group. An older process of
    /// the host may have the same ID as a trainer in a container.
    fn has_id_of(&self, id: u32, process: &ListedProcess) -> bool {
        let is_equal = self.trainer.pid.is_some_and(|pid| id == pid || process.group == Some(pid));
        is_equal && (process.is_local || !self.older.contains(&id))
    }

    /// Returns the listed process that is most likely this trainer under another ID. A trainer
    /// allocates its whole reservation at once.
    fn best_candidate(&self, listed: &Processes, taken: &BTreeSet<u32>) -> Option<u32> {
        let reserved = self.trainer.vram_bytes?.0;
        let bytes = |process: &ListedProcess| process.vram_bytes.unwrap_or_default().0;
        let is_candidate = |(id, process): &(&u32, &ListedProcess)| {
            let is_another = process.is_local && self.trainer.pid.is_some();
            let is_new = !self.older.contains(id) && !taken.contains(id);
            let fits = bytes(process) <= reserved.saturating_add(OVERRUN_BYTES);
            process.computes && !process.draws && !is_another && is_new && fits
        };
        let candidates = listed.iter().filter(is_candidate);
        candidates.min_by_key(|(_, it)| bytes(it).abs_diff(reserved)).map(|(id, _)| *id)
    }

    /// Returns its memory, if the driver lists it.
    fn bytes(&self, listed: &Processes) -> Option<ByteSize> {
        let held = self.ids.iter().map(|id| Some(listed.get(id)?.vram_bytes?.0));
        if self.ids.is_empty() { None } else { held.sum::<Option<u64>>().map(ByteSize) }
    }

    /// Returns how much memory it may hold that the list does not show.
    fn unlisted_bytes_max(&self, listed: &Processes) -> u64 {
        match (self.trainer.vram_bytes, self.bytes(listed)) {
            (Some(reserved), None) => reserved.0.saturating_add(OVERRUN_BYTES),
            _ => 0,
        }
    }

    /// Returns the IDs that its load samples are known to have, if any do.
    fn sample_ids(&self) -> BTreeSet<u32> {
        self.ids.iter().copied().chain(self.trainer.pid).collect()
    }
}

fn bytes_of<'a>(processes: impl Iterator<Item = &'a ListedProcess>) -> u64 {
    processes.filter_map(|process| process.vram_bytes).map(|bytes| bytes.0).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the IDs of the foreign processes after a trainer with the ID 50 and a reservation of
    /// 4,000 MiB has started. Each process has an ID and its memory in MiB.
    fn others(before: &[(u32, u64)], after: &[(u32, u64)], is_local: bool) -> Vec<u32> {
        let usage = |processes: &[(u32, u64)]| {
            let listed = |&(id, mib): &(u32, u64)| {
                let vram_bytes = Some(ByteSize(mib * MIB));
                (id, ListedProcess { vram_bytes, computes: true, is_local, ..Default::default() })
            };
            Usage { processes: Some(processes.iter().map(listed).collect()), ..Usage::default() }
        };
        let trainer =
            Trainer { pid: Some(50), vram_bytes: Some(ByteSize(4000 * MIB)), ..Trainer::default() };
        let mut attribution = Attribution::default();
        attribution.divide(usage(before), &Trainers::new(), 0);
        let measured = attribution.divide(usage(after), &[(0, trainer)].into(), 500);
        measured.snapshot.foreign_processes.iter().map(|process| process.pid).collect()
    }

    #[test]
    fn on_the_host_no_other_process_stands_for_a_trainer() {
        assert_eq!(others(&[], &[(900, 4000)], true), [900]);
        assert_eq!(others(&[(50, 300)], &[(50, 4000)], true), [0; 0], "an ID is used again");
    }

    #[test]
    fn under_the_hosts_ids_a_trainer_is_the_new_process_nearest_to_its_reservation() {
        assert_eq!(others(&[], &[(800, 300), (900, 4100)], false), [800]);
        assert_eq!(others(&[], &[(800, 6000), (900, 300)], false), [800]);
        assert_eq!(others(&[(800, 4000)], &[(800, 4000), (900, 300)], false), [800]);
        assert_eq!(others(&[(50, 300)], &[(50, 300), (900, 4000)], false), [50], "equal IDs");
    }
}
