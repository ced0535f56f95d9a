//! Small files and the log of a job, for the decisions of the leader that need them.

use std::sync::Arc;
use std::time::Duration;

use fleetune_blobs::{BlobError, BlobStore};
use fleetune_scheduler::state::Job;
use fleetune_shared::{ArtifactFile, BlobHash, ByteSize};
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;

/// Maximum size of a report or of `state.json`.
const JSON_BYTES_MAX: ByteSize = ByteSize(16 << 20);
/// Time that a planning round waits for such a file from another member.
const FETCH_WAIT: Duration = Duration::from_millis(500);

pub(super) fn read_json<T: DeserializeOwned>(
    coordinator: &Arc<Coordinator>,
    file: &ArtifactFile,
) -> Result<T, Error> {
    let ArtifactFile { name, blob, bytes } = file;
    if *bytes > JSON_BYTES_MAX {
        let message = format!("`{name}` has {bytes}, expected at most {JSON_BYTES_MAX}");
        return Err(Error::LimitExceeded(message));
    }
    let json = match read(&coordinator.blobs, *blob) {
        Err(BlobError::Missing(_) | BlobError::Damaged(_)) if !coordinator.is_alone() => {
            Handle::current().block_on(coordinator.fetch(*blob, FETCH_WAIT))?;
            read(&coordinator.blobs, *blob)?
        }
        json => json?,
    };
    serde_json::from_slice(&json).map_err(|error| Error::Invalid(format!("`{name}`: {error}")))
}

fn read(store: &BlobStore, blob: BlobHash) -> Result<Vec<u8>, BlobError> {
    let unreadable = |error| store.read_error(blob, error);
    let mut chunks = store.open_complete(blob)?.chunks(0, 0).map_err(unreadable)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next_chunk().map_err(unreadable)? {
        bytes.extend(chunk);
    }
    Ok(bytes)
}

pub(super) fn log(coordinator: &Coordinator, job: &Job, text: String, at_ms: u64) {
    coordinator.journal.log(job.id, &LogLine { attempt: job.attempt, at_ms, text });
}
