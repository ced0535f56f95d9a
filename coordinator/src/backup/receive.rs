//! The client's side of a backup.

use std::collections::HashMap;
use std::path::Path;

use fleetune_proto::blob::read_hash;
use fleetune_proto::client::BackupParts;
use fleetune_proto::routes::messages::CompleteBackup;
use fleetune_proto::v1::{self, backup_part::Part};
use fleetune_proto::{Client, ClientError, ErrorCode};
use fleetune_shared::{ByteSize, JobId};

use super::format::{Index, NamedFile};
use super::journals::with_lost_journals;
use super::store::Store;
use super::{BackupError, MissingFiles};

/// Number of transfers that a run begins. Each keeps the content of the earlier ones.
const TRANSFERS_MAX: usize = 5;

/// Progress of a backup, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupProgress {
    /// Content of the folder is read.
    Verifying { done: u64, total: u64 },
    /// Content arrives. The total grows with every changed journal.
    Copying { done: u64, total: u64 },
}

/// Outcome of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// Time of the fleet's state.
    pub taken_ms: u64,
    pub jobs: u64,
    /// Number of different files in the backup, and their size.
    pub files: usize,
    pub bytes: ByteSize,
    /// Bytes that this run has transferred.
    pub bytes_copied: ByteSize,
    /// Number of files of the previous backup that were found damaged.
    pub damaged: usize,
    /// Blobs that neither the fleet nor the previous backup has.
    pub missing: MissingFiles,
}

/// Backs up a running fleet into `folder`, which is missing, is empty, or has an earlier backup of
/// it. Transfers only what the folder lacks; `verify` first reads all that it has. Blocks its thread
/// on the disk.
///
/// # Errors
/// Any [`BackupError`]. The earlier backup stays whole, also if the future is dropped.
pub async fn back_up(
    client: &Client,
    folder: &Path,
    verify: bool,
    mut on_progress: impl FnMut(BackupProgress),
) -> Result<BackupReport, BackupError> {
    let mut store = Store::open(folder)?;
    let verifying = |done, total| on_progress(BackupProgress::Verifying { done, total });
    let mut report = BackupReport { damaged: store.scan(verify, verifying)?, ..<_>::default() };
    let mut transfers = 0;
    let mut waiting = client.waiting_for("the rest of the backup").at_once();
    let backup = loop {
        let parts = client.backup(&store.holdings()?).await?;
        transfers += 1;
        match receive(parts, &mut store, &mut report, &mut on_progress).await {
            Err(
                error @ (BackupError::Client(ClientError { code: ErrorCode::Unavailable, .. })
                | BackupError::Damaged(_)),
            ) if transfers < TRANSFERS_MAX => waiting.failed(&error.to_string()),
            outcome => break outcome?,
        }
    };
    if report.missing.files.is_empty()
        && let Err(error) = client.record_backup(&backup).await
    {
        tracing::warn!(%error, "the backup is complete, but the fleet has not recorded its time");
    }
    Ok(report)
}

/// Receives one state with its files, and commits it.
async fn receive(
    mut parts: BackupParts,
    store: &mut Store,
    report: &mut BackupReport,
    on_progress: &mut impl FnMut(BackupProgress),
) -> Result<CompleteBackup, BackupError> {
    let Part::Start(start) = parts.next().await? else { return Err(out_of_order()) };
    store.claim(&start)?;
    let mut index =
        Index { taken_ms: start.taken_ms, protocol: start.protocol, ..Index::default() };
    let (mut sizes, mut lost, mut incoming) = (HashMap::new(), Vec::new(), None);
    let (mut done, mut total) = (0, start.blob_bytes);
    let end = loop {
        match (parts.next().await?, &mut incoming) {
            (Part::Entry(v1::BackupEntry { name, hash, bytes, offset, stamp }), None) => {
                let hash = read_hash(&hash).map_err(BackupError::Damaged)?;
                incoming = offset.map(|offset| store.begin(hash, bytes, offset)).transpose()?;
                if name.is_empty() {
                    sizes.insert(hash, bytes);
                } else {
                    total += offset.map_or(0, |_| bytes);
                    index.files.push(NamedFile { name, hash, bytes, stamp });
                }
            }
            (Part::Chunk(chunk), Some(content)) => {
                content.append(&chunk)?;
                done += chunk.len() as u64;
                report.bytes_copied.0 += chunk.len() as u64;
                if done < total {
                    on_progress(BackupProgress::Copying { done, total });
                }
            }
            (Part::Lost(why), Some(content)) => {
                let (hash, bytes) = content.content();
                let why: String = why.chars().filter(|c| !c.is_control()).collect();
                lost.push(format!("blob {} of {}: {why}", hash.short(), ByteSize(bytes)));
                index.lost.push(hash);
                sizes.remove(&hash);
                incoming = None;
            }
            (Part::End(end), None) => break end,
            _ => return Err(out_of_order()),
        }
        if let Some(whole) = incoming.take_if(|content| content.is_whole()) {
            store.finish(whole)?;
        }
    };
    let jobs = end.jobs.into_iter().map(JobId).collect();
    index.files = with_lost_journals(index.files, store.earlier_files()?, &jobs);
    sizes.extend(index.files.iter().map(|file| (file.hash, file.bytes)));
    store.commit(&start, &index, sizes.keys().copied().collect())?;
    let jobs = end.jobs_affected.into_iter().map(JobId).collect();
    (report.taken_ms, report.jobs) = (start.taken_ms, start.jobs);
    (report.files, report.bytes) = (sizes.len(), ByteSize(sizes.values().sum()));
    report.missing = MissingFiles { files: lost, jobs };
    Ok(CompleteBackup { cluster: start.cluster, taken_ms: start.taken_ms })
}

fn out_of_order() -> BackupError {
    BackupError::Damaged("the coordinator sent the parts of the backup out of order".into())
}
