//! Connection of an attempt to the coordinator. Reports, metrics and log lines are sent through the
//! session, files are uploaded directly.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fleetune_blobs::store::LinkedUpload;
use fleetune_proto::client::{Client, ClientError, ErrorCode, hash_file};
use fleetune_proto::v1::{self, report::Change};
use fleetune_proto::waiting::{Notice, Notices, Waiting};
use fleetune_shared::phase::LINE_PREFIX;
use fleetune_shared::{
    ArtifactFile, BlobHash, ByteSize, FailureKind, FileName, SampleAnswer, Samples, StepMetrics,
};
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, warn};
use uuid::Uuid;

use super::lines::now_ms;
use crate::attempt::AttemptId;
use crate::blocking::blocking;

/// Message of an attempt to the coordinator.
#[derive(Debug)]
pub(crate) enum AttemptMessage {
    /// Change of the fleet's state. It is kept until it is acknowledged.
    Report { id: AttemptId, change: Box<Change>, answer: oneshot::Sender<Answer> },
    /// Metrics of one step.
    Metrics { id: AttemptId, metrics: StepMetrics },
    /// Sample answers of one generation.
    Samples { id: AttemptId, samples: Samples },
    /// One log line.
    Log { id: AttemptId, at_ms: u64, text: String },
    /// Cause of the attempt's current wait.
    Waiting { id: AttemptId, text: String },
}

/// Answer of the coordinator to a report.
pub(crate) type Answer = Result<(), Refused>;

/// Refusal of a report of the live attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    /// `true` if files in the report are not stored and must be uploaded again.
    pub(crate) lacks_files: bool,
    pub(crate) reason: String,
}

/// Reason why files cannot be delivered to the coordinator.
#[derive(Debug)]
pub(super) struct DeliveryError(pub(super) String);

/// Connection of an attempt to the coordinator.
pub(super) struct AttemptReporter {
    pub(super) id: AttemptId,
    /// Client for files, whose waits appear in the job's log and in `job show`.
    pub(super) client: Client,
    pub(super) to_session: mpsc::Sender<AttemptMessage>,
}

/// Pause between retries while the coordinator is unreachable.
const PAUSE: Duration = Duration::from_millis(500);

/// Maximum pause after a refusal.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Maximum number of retries of a refused upload. With their pauses they take nine minutes, so that
/// a short fault does not discard hours of training.
const REFUSALS_MAX: u32 = 15;

/// Minimum size of a file that is linked into a coordinator's store. Smaller ones are sent quickly.
const LINKED_BYTES_MIN: u64 = 2 << 20;

impl AttemptReporter {
    pub(super) fn new(
        id: AttemptId,
        client: &Client,
        to_session: mpsc::Sender<AttemptMessage>,
    ) -> Arc<Self> {
        let sender = to_session.clone();
        // A notice that finds the queue full is followed by another.
        let client = client.telling(Notices::new(move |Notice { text, is_line, .. }| {
            if is_line {
                warn!("attempt {id}: {text}");
                let text = format!("{LINE_PREFIX}{text}");
                let _ = sender.try_send(AttemptMessage::Log { id, at_ms: now_ms(), text });
            }
            let _ = sender.try_send(AttemptMessage::Waiting { id, text });
        }));
        Arc::new(Self { id, client, to_session })
    }

    /// Sends a report and waits for the answer, however long the coordinator is unreachable.
    async fn report(&self, change: Change) -> Answer {
        let (answer, answered) = oneshot::channel();
        self.send(AttemptMessage::Report { id: self.id, change: Box::new(change), answer }).await;
        match answered.await {
            Ok(answer) => answer,
            // Another attempt is live, or the agent is ending. This attempt will be dropped soon.
            Err(_) => std::future::pending().await,
        }
    }

    /// Reports the end of the attempt. If the coordinator refuses the report, a simple failure is
    /// reported instead.
    pub(super) async fn report_end(&self, change: Change) {
        if let Err(Refused { reason, .. }) = self.report(change).await {
            let message = format!("the attempt ended, and its report was refused: {reason}");
            let _ = self.report(failed(FailureKind::Machine, message)).await;
        }
    }

    /// Uploads files of a folder and reports them. Files that the coordinator has lost in the
    /// meantime are uploaded again.
    ///
    /// `local_store` is the data folder of a coordinator on this machine. It gets hard links to the
    /// large files, so nothing may write to them any more.
    pub(super) async fn publish(
        &self,
        folder: &Path,
        names: &[FileName],
        local_store: Option<&Path>,
        report: impl Fn(Vec<ArtifactFile>) -> Change,
    ) -> Result<(), DeliveryError> {
        // The coordinator keeps all files of one upload until the last one has arrived.
        let client = self.client.for_upload(&Uuid::new_v4().to_string());
        let mut refusals = 0;
        let mut waiting = client.waiting_for("the coordinator to keep the uploaded files");
        loop {
            let files = self.upload(&client, folder, names, local_store).await?;
            let Err(Refused { lacks_files, reason }) = self.report(report(files)).await else {
                return Ok(());
            };
            if !lacks_files {
                return Err(DeliveryError(reason));
            }
            self.log(format!("the coordinator lacks files, they are uploaded again: {reason}"))
                .await;
            waiting.pause(&reason, retry_delay(refusals)).await;
            refusals += 1;
        }
    }

    /// Sends a report without waiting for the answer.
    pub(super) async fn notify(&self, change: Change) {
        let (answer, _) = oneshot::channel();
        self.send(AttemptMessage::Report { id: self.id, change: Box::new(change), answer }).await;
    }

    pub(super) async fn metrics(&self, metrics: StepMetrics) {
        self.send(AttemptMessage::Metrics { id: self.id, metrics }).await;
    }

    pub(super) async fn samples(&self, step: u64, answers: Vec<SampleAnswer>) {
        let samples = Samples { step, answers }.bounded();
        self.send(AttemptMessage::Samples { id: self.id, samples }).await;
    }

    pub(super) async fn log(&self, text: String) {
        self.send(AttemptMessage::Log { id: self.id, at_ms: now_ms(), text }).await;
    }

    async fn send(&self, message: AttemptMessage) {
        // Sending fails only while the agent is ending.
        let _ = self.to_session.send(message).await;
    }

    /// Uploads files of a folder, and returns them in the order of `names`.
    ///
    /// With a `local_store` the time goes into hashes and syncs, so the largest file is uploaded
    /// concurrently with the others. On a network they would only compete for its bandwidth.
    async fn upload(
        &self,
        client: &Client,
        folder: &Path,
        names: &[FileName],
        local_store: Option<&Path>,
    ) -> Result<Vec<ArtifactFile>, DeliveryError> {
        if local_store.is_none() {
            return self.upload_in_turn(client, folder, names, None).await;
        }
        let size = |name: &FileName| match fs::metadata(folder.join(name.as_str())) {
            Ok(found) => Ok(found.len()),
            Err(error) => Err(DeliveryError(format!("uploading {name}: {error}"))),
        };
        let sizes = names.iter().map(size).collect::<Result<Vec<_>, _>>()?;
        let (largest, others) = split_largest(names, &sizes);
        let (mut files, rest) = tokio::try_join!(
            Box::pin(self.upload_in_turn(client, folder, &largest, local_store)),
            Box::pin(self.upload_in_turn(client, folder, &others, local_store)),
        )?;
        files.extend(rest);
        files.sort_by_cached_key(|file| names.iter().position(|name| *name == file.name));
        Ok(files)
    }

    /// Uploads files of a folder one after another, however long the coordinator is unreachable.
    async fn upload_in_turn(
        &self,
        client: &Client,
        folder: &Path,
        names: &[FileName],
        local_store: Option<&Path>,
    ) -> Result<Vec<ArtifactFile>, DeliveryError> {
        let paths: Vec<_> = names.iter().map(|name| folder.join(name.as_str())).collect();
        let (mut uploaded, mut refusals) = (Vec::with_capacity(paths.len()), 0);
        let mut waiting = client.waiting_for("the coordinator to take an upload");
        while let rest @ [_, ..] = &paths[uploaded.len()..] {
            match upload_next(client, rest, local_store).await {
                Ok(some) => {
                    uploaded.extend(some);
                    waiting.end();
                    refusals = 0;
                }
                Err(error) if should_retry(&mut waiting, &error).await => {}
                // For example, a blob was damaged during the transfer.
                Err(error) if error.code != ErrorCode::Io && refusals < REFUSALS_MAX => {
                    waiting.pause(&error.message, retry_delay(refusals)).await;
                    refusals += 1;
                }
                Err(error) => {
                    let name = &names[uploaded.len()];
                    return Err(DeliveryError(format!("uploading {name}: {error}")));
                }
            }
        }
        let named = names.iter().cloned().zip(uploaded);
        Ok(named.map(|(name, (blob, bytes))| ArtifactFile { name, blob, bytes }).collect())
    }
}

/// Splits `names` into the files of the largest size, if those are linked, and the others. Equal files
/// thus stay together, as a store takes only one upload of a blob at a time. `sizes` are in bytes.
fn split_largest<T: Clone>(names: &[T], sizes: &[u64]) -> (Vec<T>, Vec<T>) {
    let most = sizes.iter().copied().fold(LINKED_BYTES_MIN, u64::max);
    let (mut largest, mut others) = (Vec::new(), Vec::new());
    for (name, size) in names.iter().zip(sizes) {
        let part = if *size == most { &mut largest } else { &mut others };
        part.push(name.clone());
    }
    (largest, others)
}

/// Uploads as [`Client::upload_next`] does, but links a large file into `local_store` if it can.
async fn upload_next(
    client: &Client,
    paths: &[PathBuf],
    local_store: Option<&Path>,
) -> Result<Vec<(BlobHash, ByteSize)>, ClientError> {
    if let Some((store, path)) = local_store.zip(paths.first())
        && fs::metadata(path).is_ok_and(|it| it.len() >= LINKED_BYTES_MIN)
    {
        let (store, file) = (store.to_owned(), path.clone());
        let hash_and_link = move || {
            let hashed = hash_file(&file, |_| {})?;
            Ok((hashed, LinkedUpload::new(&store, &file, hashed.0)))
        };
        // The upload below reports a file that cannot be read.
        if let Ok((hashed, link)) = blocking(hash_and_link).await {
            if let Err(error) = &link {
                debug!("linking {}: {error}; sent instead", path.display());
            }
            return Ok(vec![client.upload_hashed(path, hashed, |_, _| {}).await?]);
        }
    }
    client.upload_next(paths).await
}

/// Returns the report of a failure without a measured peak of memory.
pub(crate) fn failed(kind: FailureKind, message: String) -> Change {
    let kind = v1::FailureKind::from(kind).into();
    Change::Failed(v1::Failed { kind, message, ..v1::Failed::default() })
}

/// Returns whether to retry because the coordinator is unreachable or busy. Pauses first in this
/// case.
pub(super) async fn should_retry(waiting: &mut Waiting, error: &ClientError) -> bool {
    let away = matches!(error.code, ErrorCode::Unavailable | ErrorCode::Exhausted);
    if away {
        waiting.pause(&error.message, PAUSE).await;
    }
    away
}

/// Returns the pause before a retry. It doubles with every refusal.
fn retry_delay(refusals: u32) -> Duration {
    PAUSE.saturating_mul(2_u32.saturating_pow(refusals)).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_equal_size_are_never_uploaded_concurrently() {
        let split = |mib: [u64; 3]| split_largest(&['a', 'b', 'c'], &mib.map(|it| it << 20));
        assert_eq!(split([19, 38, 19]), (vec!['b'], vec!['a', 'c']));
        assert_eq!(split([19, 0, 19]), (vec!['a', 'c'], vec!['b']));
        assert_eq!(split([0, 1, 0]), (vec![], vec!['a', 'b', 'c']));
    }
}
