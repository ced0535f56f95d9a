//! Partial file of a download. It contains verified chunks in any order. A resumed download finds
//! them with the outboard, so no other state is stored.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::interruption::Interruption;
use super::missing::Missing;
use super::publish::publish;
use crate::client::blocking::blocking;
use crate::client::unreachable::is_transport;
use crate::client::{ClientError, ErrorCode, Transport};
use crate::v1;
use crate::v1::blobs_client::BlobsClient;
use fleetune_blobs::{CHUNK_BYTES, Outboard};

/// Pause between two syncs of a file that is still arriving.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// Reason why a transfer ended early.
#[derive(Debug, Error)]
pub(super) enum TransferError {
    /// The connection failed, or the server refused the request.
    #[error("{}", describe(.0))]
    Status(#[from] Status),
    /// The server sent wrong data.
    #[error("it sent {0}")]
    Invalid(String),
    /// A local file operation failed.
    #[error(transparent)]
    Local(ClientError),
}

fn describe(status: &Status) -> String {
    match status.code() {
        _ if is_transport(status) => "no response".into(),
        Code::NotFound => "it does not have the blob any more".into(),
        _ => status.message().to_owned(),
    }
}

impl From<TransferError> for ClientError {
    fn from(cut: TransferError) -> Self {
        match cut {
            TransferError::Local(error) => error,
            TransferError::Invalid(what) => {
                Self::new(ErrorCode::Corrupt, format!("received {what}"))
                    .with_hint("fetch it again")
            }
            TransferError::Status(status) => Self::new(ErrorCode::Internal, status.message()),
        }
    }
}

/// Partial file and its missing chunks.
#[derive(Debug)]
pub(super) struct PartialFile {
    path: PathBuf,
    outboard: Arc<Outboard>,
    file: Arc<File>,
    missing: Mutex<Missing>,
    verified_bytes: AtomicU64,
}

impl PartialFile {
    /// Opens a partial file and verifies which chunks it contains.
    pub(super) async fn open(path: PathBuf, outboard: Outboard) -> Result<Self, ClientError> {
        let inspect = move || {
            let (mut missing, mut verified_bytes) = (Missing::default(), 0);
            let mut options = File::options();
            let file = options.create(true).truncate(false).read(true).write(true).open(&path);
            let file = file.map_err(|error| ClientError::io(&path, &error))?;
            let length = file.metadata().map_err(|error| ClientError::io(&path, &error))?.len();
            let mut chunk = Vec::new();
            for index in 0..outboard.chunks() {
                let place = outboard.byte_range(index..index + 1);
                chunk.resize((place.end - place.start) as usize, 0);
                let here = place.end <= length
                    && file.read_exact_at(&mut chunk, place.start).is_ok()
                    && outboard.verify_chunk(index, &chunk);
                if here {
                    verified_bytes += chunk.len() as u64;
                } else {
                    missing.release(index..index + 1);
                }
            }
            Ok(Self {
                path,
                outboard: Arc::new(outboard),
                file: Arc::new(file),
                missing: Mutex::new(missing),
                verified_bytes: AtomicU64::new(verified_bytes),
            })
        };
        blocking(inspect).await?
    }

    pub(super) fn outboard(&self) -> &Outboard {
        &self.outboard
    }

    /// Returns the bytes of all verified chunks.
    pub(super) fn verified_bytes(&self) -> u64 {
        self.verified_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_incomplete(&self) -> bool {
        !self.missing().is_empty()
    }

    /// Reserves up to `at_most` missing chunks for the caller.
    pub(super) fn reserve(&self, at_most: u64) -> Option<Range<u64>> {
        self.missing().reserve(at_most)
    }

    fn missing(&self) -> MutexGuard<'_, Missing> {
        self.missing.lock()
    }

    /// Fetches reserved chunks until `interruption`. Chunks that do not arrive become available to
    /// other callers again. `on_chunk` is called with the length of each received chunk.
    pub(super) async fn fetch_chunks(
        &self,
        blobs: BlobsClient<Transport>,
        chunks: Range<u64>,
        silence_max: Duration,
        on_chunk: &mut (dyn FnMut(u64) + Send),
        interruption: &Interruption,
    ) -> Result<(), TransferError> {
        let mut next = chunks.start;
        let filled =
            self.receive(blobs, &mut next, chunks.end, silence_max, on_chunk, interruption).await;
        self.missing().release(next..chunks.end);
        filled
    }

    async fn receive(
        &self,
        mut blobs: BlobsClient<Transport>,
        next: &mut u64,
        end: u64,
        silence_max: Duration,
        on_chunk: &mut (dyn FnMut(u64) + Send),
        interruption: &Interruption,
    ) -> Result<(), TransferError> {
        let place = self.outboard.byte_range(*next..end);
        let hash = self.outboard.blob().0.to_vec();
        let length = place.end - place.start;
        let request = v1::GetRequest { hash, offset: place.start, length };
        let mut stream = with_timeout(silence_max, blobs.get(request)).await?.into_inner();
        let mut received = Vec::new();
        while *next < end {
            if interruption.has_come() {
                return Ok(());
            }
            let size = self.size_of(*next);
            // A chunk may arrive in several messages. The time limit applies to the whole chunk.
            let fill = async {
                while received.len() < size {
                    match stream.message().await? {
                        Some(piece) => received.extend(piece.bytes),
                        None => return Err(Status::unavailable("the stream ended early")),
                    }
                }
                Ok(())
            };
            with_timeout(silence_max, fill).await?;
            let rest = received.split_off(size);
            self.write_chunk(*next, std::mem::replace(&mut received, rest)).await?;
            *next += 1;
            self.verified_bytes.fetch_add(size as u64, Ordering::Relaxed);
            on_chunk(size as u64);
        }
        if received.is_empty() {
            Ok(())
        } else {
            Err(TransferError::Invalid("more than requested".into()))
        }
    }

    fn size_of(&self, chunk: u64) -> usize {
        let place = self.outboard.byte_range(chunk..chunk + 1);
        (place.end - place.start) as usize
    }

    /// Verifies a chunk and writes it to its position.
    async fn write_chunk(&self, index: u64, chunk: Vec<u8>) -> Result<(), TransferError> {
        let (outboard, file) = (Arc::clone(&self.outboard), Arc::clone(&self.file));
        let write = move || {
            if outboard.verify_chunk(index, &chunk) {
                file.write_all_at(&chunk, index * CHUNK_BYTES).map(|()| true)
            } else {
                Ok(false)
            }
        };
        match blocking(write).await.map_err(TransferError::Local)? {
            Ok(true) => Ok(()),
            Ok(false) => {
                let (number, of) = (index + 1, self.outboard.chunks());
                let blob = self.outboard.blob().short();
                Err(TransferError::Invalid(format!(
                    "a damaged chunk, {number} of {of}, of blob {blob}"
                )))
            }
            Err(error) => Err(TransferError::Local(ClientError::io(&self.path, &error))),
        }
    }

    /// Syncs the chunks as they arrive, so that [`Self::finish`] is quick. Returns only an error.
    pub(super) async fn keep_synced(&self) -> ClientError {
        loop {
            sleep(SYNC_EVERY).await;
            // Linux reports a failed write once to each open file, and `finish` must see it too.
            let path = self.path.clone();
            match blocking(move || File::open(path)?.sync_data()).await {
                Ok(Ok(())) => {}
                // Another download of this blob has finished the file.
                Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(Err(error)) => return ClientError::io(&self.path, &error),
                Err(error) => return error,
            }
        }
    }

    /// Syncs the complete file and renames it to `path`.
    pub(super) async fn finish(&self, path: &Path) -> Result<Outboard, ClientError> {
        let (from, to, file) = (self.path.clone(), path.to_owned(), Arc::clone(&self.file));
        let bytes = self.outboard.bytes();
        let rename = move || -> io::Result<()> {
            file.set_len(bytes)?;
            file.sync_all()?;
            publish(&file, &from, &to)
        };
        blocking(rename).await?.map_err(|error| ClientError::io(path, &error))?;
        Ok(Outboard::clone(&self.outboard))
    }

    /// Deletes the partial file.
    pub(super) fn discard(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

async fn with_timeout<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(limit, answer).await.unwrap_or_else(|_| {
        let seconds = limit.as_secs();
        Err(Status::deadline_exceeded(format!("it sent no whole chunk within {seconds} s")))
    })
}
