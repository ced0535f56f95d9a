//! Verification of all blobs: slowly in the background, and at full speed on request. A damaged
//! blob is quarantined, and then repaired like any missing one.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_blobs::{AtomicFile, BlobError, Scrub, StoredError};
use fleetune_proto::convert::json::from_json;
use fleetune_proto::routes::messages::ScrubProgress;
use fleetune_proto::v1;
use fleetune_scheduler::state::Job;
use fleetune_shared::BlobHash;
use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::Sender;
use tokio::time::sleep;
use tonic::Status;

use super::inventory::{Inventory, repair};
use super::member::ANSWER_WITHIN;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::tasks::{spawn, spawn_blocking};

/// File with the [`Bookmark`].
const FILE: &str = "scrub.json";
/// Time from the end of a pass in the background to the start of the next.
const EVERY_MS: u64 = 7 * 24 * 3_600_000;
/// Time between two looks at the clock, which also runs while the machine sleeps.
const POLL: Duration = Duration::from_secs(3600);
const BACKGROUND_BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// Minimum cost of a read in bytes, for the seek to a small file.
const READ_BYTES_MIN: u64 = 128 << 10;
const SAVE_EVERY: Duration = Duration::from_secs(10);
const REPORT_EVERY: Duration = Duration::from_millis(250);
const JOBS_NAMED_MAX: usize = 100;

/// Progress of the scrub in the background.
#[derive(Default, Serialize, Deserialize)]
struct Bookmark {
    /// Blob and offset of an unfinished pass.
    position: Option<(BlobHash, u64)>,
    /// End of the last pass.
    finished_ms: u64,
}

type Progress = Sender<Result<ScrubProgress, Status>>;

pub(super) async fn keep_scrubbing(coordinator: &Arc<Coordinator>) {
    // Without a readable bookmark, a pass starts at the beginning, which does no harm.
    let stored = tokio::fs::read(coordinator.folder.join(FILE)).await.unwrap_or_default();
    let mut bookmark: Bookmark = serde_json::from_slice(&stored).unwrap_or_default();
    loop {
        let is_due = coordinator.clock.now_ms().abs_diff(bookmark.finished_ms) >= EVERY_MS;
        if (is_due || bookmark.position.is_some())
            && let Err(error) = coordinator.scrub_slowly(&mut bookmark).await
        {
            tracing::warn!(%error, "the scrub of the blobs is interrupted");
        }
        sleep(POLL).await;
    }
}

impl Coordinator {
    async fn scrub_slowly(&self, bookmark: &mut Bookmark) -> Result<(), Error> {
        let (mut scrub, mut saved) = (self.begin_scrub(bookmark.position).await?, Instant::now());
        let mut progress = ScrubProgress::default();
        while scrub.position().is_some() {
            let before = progress.bytes_verified;
            scrub = self.verify_chunk(scrub, &mut progress).await?;
            bookmark.position = scrub.position();
            if saved.elapsed() >= SAVE_EVERY {
                self.save(bookmark).await;
                saved = Instant::now();
            }
            let cost = (progress.bytes_verified - before).max(READ_BYTES_MIN);
            sleep(Duration::from_secs_f64(cost as f64 / BACKGROUND_BYTES_PER_SECOND)).await;
        }
        *bookmark = Bookmark { position: None, finished_ms: self.clock.now_ms() };
        self.save(bookmark).await;
        self.copies.scrubs.send_modify(|scrubs| *scrubs += 1);
        if progress.bytes_verified > 0 {
            let ScrubProgress { bytes_verified: bytes, damaged, .. } = progress;
            tracing::info!(bytes, damaged, "scrubbed the blobs");
        }
        Ok(())
    }

    async fn save(&self, bookmark: &Bookmark) {
        let (path, json) = (self.folder.join(FILE), serde_json::to_vec(bookmark));
        if let Ok(Err(error)) = spawn_blocking(move || AtomicFile::new(&path).write(json?)).await {
            tracing::debug!(%error, "a restart repeats a part of the scrub");
        }
    }

    async fn begin_scrub(&self, from: Option<(BlobHash, u64)>) -> Result<Scrub, Error> {
        let store = self.blobs.clone();
        Ok(spawn_blocking(move || store.scrub(from)).await??)
    }

    async fn verify_chunk(
        &self,
        mut scrub: Scrub,
        progress: &mut ScrubProgress,
    ) -> Result<Scrub, Error> {
        let (verified, scrub) = spawn_blocking(move || (scrub.next(), scrub)).await?;
        match verified {
            None => {}
            Some((_, Ok(bytes))) => progress.bytes_verified += bytes,
            Some((_, Err(BlobError::Damaged(_)))) => progress.damaged += 1,
            // A bad sector. The only copy stays in place, because the error may pass.
            Some((blob, Err(BlobError::Io { source, .. })))
                if source.raw_os_error() == Some(Errno::EIO as i32)
                    && self.locate(&[blob], &[]).await.complete(blob).is_some() =>
            {
                let store = self.blobs.clone();
                spawn_blocking(move || store.read_error(blob, StoredError::Damaged)).await?;
                progress.damaged += 1;
            }
            Some((blob, Err(error))) => {
                tracing::error!(%blob, %error, "cannot verify a blob");
                progress.problem.get_or_insert_with(|| error.to_string());
            }
        }
        Ok(scrub)
    }

    /// Starts a scrub on every member. Each ends when the receiver of `sender` is dropped.
    pub(crate) async fn scrub_all(self: &Arc<Self>, sender: Progress) {
        let members = self.node.status().members;
        for (member, record) in members.iter() {
            let address = record.profile.address.clone();
            let begun = ScrubProgress { member, address, ..ScrubProgress::default() };
            let _ = sender.send(Ok(begun.clone())).await;
            let (coordinator, sender) = (Arc::clone(self), sender.clone());
            spawn(async move {
                match begun.member == coordinator.node.id() {
                    true => coordinator.scrub_now(begun, sender).await,
                    false => coordinator.scrub_other(begun, sender).await,
                }
            });
        }
    }

    async fn scrub_other(&self, mut progress: ScrubProgress, sender: Progress) {
        let relay = async {
            let member = self.member(progress.member)?;
            let mut client = member.client();
            let mut stream =
                member.reply(ANSWER_WITHIN, client.scrub_member(v1::ScrubRequest {})).await?;
            while !progress.done {
                let next = member.wait(Duration::MAX, stream.message()).await?;
                let next = next.ok_or_else(|| Status::unavailable("it has stopped"))?;
                let next: ScrubProgress = from_json(&next).map_err(Error::from)?;
                progress = ScrubProgress {
                    member: progress.member,
                    address: progress.address.clone(),
                    ..next
                };
                let _ = sender.send(Ok(progress.clone())).await;
            }
            Ok::<_, Status>(())
        };
        if let Some(Err(status)) = self.while_wanted(&sender, relay).await {
            (progress.done, progress.problem) = (true, Some(status.message().to_owned()));
            let _ = sender.send(Ok(progress)).await;
        }
    }

    /// Verifies and repairs the blobs of this member. Ends when the receiver of `sender` is dropped.
    pub(crate) async fn scrub_now(self: &Arc<Self>, mut progress: ScrubProgress, sender: Progress) {
        let scrub = Box::pin(self.scrub_and_repair(&mut progress, &sender));
        let Some(outcome) = self.while_wanted(&sender, scrub).await else { return };
        progress.problem = outcome.err().map(|error| error.to_string()).or(progress.problem);
        let _ = sender.send(Ok(ScrubProgress { done: true, ..progress })).await;
    }

    async fn while_wanted<T>(&self, sender: &Progress, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            outcome = work => Some(outcome),
            () = sender.closed() => None,
            () = self.stopping.cancelled() => None,
        }
    }

    async fn scrub_and_repair(
        self: &Arc<Self>,
        progress: &mut ScrubProgress,
        sender: &Progress,
    ) -> Result<(), Error> {
        let _turn = self.copies.scrubbing.lock().await;
        let (mut scrub, mut report_at) = (self.begin_scrub(None).await?, Instant::now());
        (progress.blobs, progress.bytes) = scrub.remaining();
        while scrub.position().is_some() {
            if Instant::now() >= report_at {
                report_at = Instant::now() + REPORT_EVERY;
                // A slow reader gets a later one.
                let _ = sender.try_send(Ok(progress.clone()));
            }
            scrub = self.verify_chunk(scrub, progress).await?;
        }
        let check = || self.read_local(|it| Inventory::default().check(it));
        let tried = check().await?;
        repair(self, &tried).await;
        // Blobs that are needed only since then are on their way.
        let tried: HashSet<_> = tried.into_iter().collect();
        let missing: HashSet<_> =
            check().await?.into_iter().filter(|it| tried.contains(it)).collect();
        progress.missing = missing.len() as u64;
        self.copies.scrubs.send_modify(|scrubs| *scrubs += 1);
        let coordinator = Arc::clone(self);
        let affected = move || {
            let is_affected = |job: &&Job| job.files().any(|file| missing.contains(&file.blob));
            coordinator.state(|state| {
                state.jobs().filter(is_affected).take(JOBS_NAMED_MAX).map(|job| job.id.0).collect()
            })
        };
        progress.jobs_affected = spawn_blocking(affected).await?;
        Ok(())
    }
}
