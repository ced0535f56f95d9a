//! Choice of the time for a snapshot.

use super::members::Members;
use super::protocol::NodeSettings;
use super::storage::StoredSnapshot;

/// Ticks between a failed snapshot and the next attempt.
const RETRY_TICKS: u32 = 50;

/// Progress of a node's own snapshots.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// Snapshot whose file is being written.
    writing: Option<StoredSnapshot>,
    pause_ticks: u32,
    /// `true` if the stored snapshot must be replaced.
    pub(super) is_damaged: bool,
}

/// Log since the stored snapshot.
pub(super) struct Growth<'a> {
    pub(super) snapshot: &'a StoredSnapshot,
    pub(super) applied: u64,
    pub(super) bytes: u64,
    /// Members, if this node leads them.
    pub(super) led: Option<&'a Members>,
    /// `true` while a follower gets the stored snapshot. It needs the entries after it next.
    pub(super) is_sending: bool,
}

impl Compaction {
    pub(super) fn tick(&mut self) {
        self.pause_ticks = self.pause_ticks.saturating_sub(1);
    }

    pub(super) fn is_due(&self, log: &Growth<'_>, settings: &NodeSettings) -> bool {
        if self.writing.is_some() || self.pause_ticks > 0 {
            return false;
        }
        // Raft discards a snapshot that does not name its receiver.
        let mut led = log.led.into_iter().flat_map(Members::iter);
        let lacks_member = led.any(|(id, _)| log.snapshot.members.get(id).is_none());
        let entries = log.applied - log.snapshot.index;
        let is_long = entries >= settings.snapshot_entries || log.bytes >= settings.snapshot_bytes;
        // A large state is not written after every few entries. This keeps the written bytes
        // proportional to the size of the log.
        let pays = entries > 0 && log.bytes >= log.snapshot.bytes / 2;
        self.is_damaged || lacks_member || (is_long && pays && !log.is_sending)
    }

    pub(super) fn begin(&mut self, snapshot: StoredSnapshot) {
        self.writing = Some(snapshot);
    }

    /// Returns the snapshot that was begun, if its file of `bytes` bytes was written.
    pub(super) fn end(&mut self, bytes: Option<u64>) -> Option<StoredSnapshot> {
        let snapshot = self.writing.take()?;
        match bytes {
            Some(_) => self.is_damaged = false,
            None => self.pause_ticks = RETRY_TICKS,
        }
        Some(StoredSnapshot { bytes: bytes?, ..snapshot })
    }
}
