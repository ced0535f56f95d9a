//! The agent's trainers, with the GPU memory that each may take and has taken. The runner adds them,
//! and the probe uses them to tell trainers from the owner's programs.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_shared::ByteSize;
use parking_lot::Mutex;

/// Trainer that runs or is being started.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trainer {
    /// Process ID in the agent's namespace; `None` while the process is being started.
    pub(crate) pid: Option<u32>,
    /// Reserved memory, context included; `None` for a trainer that does not open the GPU.
    pub(crate) vram_bytes: Option<ByteSize>,
    /// Available host memory below which it must leave for the owner; 0 if it locks none, or still starts.
    pub(crate) host_floor: ByteSize,
}

/// Trainers by a number that is never used again.
pub(crate) type Trainers = BTreeMap<u64, Trainer>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Reservations(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    trainers: Trainers,
    /// Most memory that the driver has reported, by the keys of `trainers`.
    peaks: BTreeMap<u64, ByteSize>,
    next_key: u64,
}

/// Entry of one trainer, which ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    all: Reservations,
    key: u64,
}

impl Reservations {
    /// Adds a trainer. Call this before its process starts, so that no measurement sees it earlier.
    pub(crate) fn add(&self, vram_bytes: Option<ByteSize>) -> Reservation {
        let mut table = self.0.lock();
        let key = table.next_key;
        table.next_key += 1;
        table.trainers.insert(key, Trainer { pid: None, vram_bytes, ..Trainer::default() });
        Reservation { all: self.clone(), key }
    }

    pub(crate) fn trainers(&self) -> Trainers {
        self.0.lock().trainers.clone()
    }

    /// Records the GPU memory that the driver now reports for a trainer.
    pub(crate) fn record_usage(&self, pid: u32, bytes: ByteSize) {
        let Table { trainers, peaks, .. } = &mut *self.0.lock();
        if let Some((key, _)) = trainers.iter().find(|(_, trainer)| trainer.pid == Some(pid)) {
            let peak = peaks.entry(*key).or_default();
            *peak = bytes.max(*peak);
        }
    }
}

impl Reservation {
    pub(crate) fn set_pid(&self, pid: u32) {
        self.all.0.lock().trainers.entry(self.key).and_modify(|trainer| trainer.pid = Some(pid));
    }

    pub(crate) fn set_host_floor(&self, floor: ByteSize) {
        self.all.0.lock().trainers.entry(self.key).and_modify(|trainer| trainer.host_floor = floor);
    }

    /// Returns the trainer's peak of GPU memory, if the driver has reported any.
    pub(crate) fn vram_bytes_peak(&self) -> Option<ByteSize> {
        self.all.0.lock().peaks.get(&self.key).copied()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut table = self.all.0.lock();
        table.trainers.remove(&self.key);
        table.peaks.remove(&self.key);
    }
}
