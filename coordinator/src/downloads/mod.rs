//! Queue of the agents that download base models. Only the leader's memory has it: it gets all
//! requests, and after an election the agents ask the new leader within a second.
//!
//! ```text
//!   Blobs/Get ── bytes sent ──▶ Downloads ── reading of the link ──▶ DownloadQueue
//!   Downloads/Turn ───────────▶           ◀── downloads ahead ──────
//! ```

mod queue;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use fleetune_shared::JobId;
use parking_lot::Mutex;

pub(crate) use queue::Need;
use queue::{DownloadQueue, LinkReading};

#[derive(Debug, Default)]
pub(crate) struct Downloads {
    /// Bytes of all blobs, also for clients, which take no turns.
    sent_bytes: AtomicU64,
    queue: Mutex<DownloadQueue>,
}

impl Downloads {
    pub(crate) fn count_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Answers as [`DownloadQueue::ask`] does now.
    pub(crate) fn ask(&self, job: JobId, need: Need) -> usize {
        let mut queue = self.queue.lock();
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        queue.ask(job, need, LinkReading { at: Instant::now(), sent_bytes })
    }

    pub(crate) fn has_turn(&self, job: JobId) -> bool {
        self.queue.lock().has_turn(job)
    }
}
