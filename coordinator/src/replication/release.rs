//! Garbage collection of blobs. Only a leader that has proved its leadership decides what to delete.
//!
//! A member notes the time before the leader decides, and keeps every blob that was requested since.
//! That covers the requests of a later leader too.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::v1;
use fleetune_scheduler::registry::removal::freed_blobs;
use fleetune_shared::registry::VersionId;
use fleetune_shared::{BlobHash, JobId};
use tonic::Status;

use super::member::{ANSWER_WITHIN, blob_list, read_hashes};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::raft::ProposeError;
use crate::tasks::{spawn, spawn_blocking};

/// Time for the leader to decide.
const RELEASE_WITHIN: Duration = Duration::from_secs(30);

/// Subject of a removal that is not in the log yet.
pub(crate) enum Removed {
    Nothing,
    Jobs(BTreeSet<JobId>),
    Versions(Vec<VersionId>),
}

impl Removed {
    fn blobs_left(&self, coordinator: &Coordinator) -> HashSet<BlobHash> {
        match self {
            Self::Nothing => coordinator.blobs_needed(&BTreeSet::new()),
            Self::Jobs(jobs) => coordinator.blobs_needed(jobs),
            Self::Versions(versions) => coordinator.state(|state| {
                let (freed, no_jobs) = (freed_blobs(state, versions), BTreeSet::new());
                let needed = state.files_needed(&no_jobs).map(|file| file.blob);
                needed.filter(|blob| !freed.contains_key(blob)).collect()
            }),
        }
    }
}

impl Coordinator {
    /// Removes this member's blobs that nothing refers to, and returns their number. The leader
    /// ignores what is `removed`: on a full disk, those files must be deleted before their
    /// removal can be written to the log.
    pub(crate) async fn sweep_blobs(self: &Arc<Self>, removed: Removed) -> Result<usize, Error> {
        let (now, status, keep_for) = (Instant::now(), self.node.status(), self.blob_age_min);
        let count = match status.leader.filter(|leader| *leader != self.node.id()) {
            None => {
                let kept = self.blobs_in_use(removed).await?;
                let store = self.blobs.clone();
                spawn_blocking(move || store.sweep(kept, keep_for, now)).await??
            }
            Some(leader) => {
                let coordinator = Arc::clone(self);
                let list = move || {
                    let kept = coordinator.blobs_needed(&BTreeSet::new());
                    coordinator.blobs.blobs_except(&kept).map(|unused| (kept, unused))
                };
                let (kept, unused) = spawn_blocking(list).await??;
                let released = self.ask_to_release(leader, &unused).await;
                let released = released.map_err(|it| Error::Unavailable(it.message().into()))?;
                let store = self.blobs.clone();
                spawn_blocking(move || store.sweep_released(&released, kept, keep_for, now))
                    .await??
            }
        };
        if count > 0 {
            tracing::info!(removed = count, "removed blobs that no job refers to");
        }
        Ok(count)
    }

    /// Makes the other members collect their garbage, without waiting for them.
    pub(crate) fn start_sweeps(&self) {
        for member in self.others().into_iter().filter_map(|id| self.member(id).ok()) {
            // A member that misses this request sweeps at its own times.
            spawn(async move {
                let _ = member
                    .reply(ANSWER_WITHIN, member.client().sweep(v1::SweepBlobsRequest {}))
                    .await;
            });
        }
    }

    /// Returns those of a follower's blobs that it may delete.
    pub(crate) async fn release(
        self: &Arc<Self>,
        mut blobs: Vec<BlobHash>,
    ) -> Result<Vec<BlobHash>, Error> {
        let now = Instant::now();
        let (kept, coordinator) = (self.blobs_in_use(Removed::Nothing).await?, Arc::clone(self));
        let decide = move || {
            let Self { blobs: store, copies, blob_age_min, .. } = &*coordinator;
            let is_unused =
                |blob| !kept.contains(&blob) && !store.retains(blob, *blob_age_min, now);
            blobs.retain(|blob| copies.confirmations.release(*blob, || is_unused(*blob)));
            blobs
        };
        Ok(spawn_blocking(decide).await?)
    }

    async fn ask_to_release(
        &self,
        leader: u64,
        blobs: &[BlobHash],
    ) -> Result<Vec<BlobHash>, Status> {
        if blobs.is_empty() {
            return Ok(Vec::new());
        }
        let leader = self.member(leader)?;
        let released =
            leader.reply(RELEASE_WITHIN, leader.client().release(blob_list(blobs))).await?;
        Ok(read_hashes(&released)?)
    }

    /// Returns the blobs of requests under way, and those of the fleet's latest state.
    async fn blobs_in_use(self: &Arc<Self>, removed: Removed) -> Result<HashSet<BlobHash>, Error> {
        if !self.is_alone() && !self.node.status().is_leading {
            return Err(ProposeError::NotLeader.into());
        }
        // A request that ends after this line has put its blobs into the state, or is among these.
        let pinned = self.copies.confirmations.pinned();
        let mut kept = self.read_consistent(move |it| removed.blobs_left(it)).await?;
        kept.extend(pinned);
        Ok(kept)
    }
}
