//! Downloads of blobs from other agents and the coordinator.
//!
//! ```text
//!   outboard ──▶ missing chunks of the partial file ──▶ peers ──▶ coordinator: remaining chunks
//! ```
//!
//! Every chunk is verified against the outboard, and the outboard against the blob's hash, so no
//! server must be trusted. A peer is not used again after a failure. Requests to the coordinator
//! are retried. The files of a base model come from the coordinator in [`turns`].

mod interruption;
mod missing;
mod partial_file;
mod publish;
pub mod sources;
pub mod turns;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fleetune_shared::{BlobHash, ByteSize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::retry::RetryPolicy;
use super::{Client, ClientError, ErrorCode};
use crate::v1;
use fleetune_blobs::Outboard;

use interruption::Interruption;
use partial_file::{PartialFile, TransferError};

pub use sources::{BlobSources, Peer};

/// Chunks per request to a peer. A small number distributes a blob over several peers, and a failed
/// peer leaves little work to the others.
const PEER_CHUNKS_MAX: u64 = 8;
/// Time limit for one chunk from a peer.
const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 10 });
/// Pause before another request to a busy peer.
const PEER_PAUSE: Duration = Duration::from_millis(200);
/// Time limit for one chunk from the coordinator. It is longer, because all agents use the
/// coordinator.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two reports of progress while peers send.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// Receiver of the verified bytes of a blob, and of its size.
type OnProgress<'a> = dyn FnMut(u64, u64) + Send + 'a;

impl Client {
    /// Downloads a blob to `path`. The file appears there after it is complete and verified. An
    /// interrupted download is resumed from its partial file.
    ///
    /// # Errors
    /// [`ErrorCode::NotFound`], [`ErrorCode::Corrupt`], [`ErrorCode::Io`] and any other
    /// [`ClientError`].
    pub async fn download(
        &self,
        blob: BlobHash,
        bytes: ByteSize,
        path: &Path,
        on_progress: impl FnMut(u64, u64) + Send,
    ) -> Result<Outboard, ClientError> {
        let sources = &mut BlobSources::default();
        self.download_from(sources, blob, bytes, path, on_progress).await.map_err(|error| {
            if error.code != ErrorCode::NotFound {
                return error;
            }
            ClientError::new(error.code, format!("{}: {}", path.display(), error.message)).with_hint(
                "unless its job was removed, the fleet has lost the file; ask an admin to run `fleetune coordinator scrub`",
            )
        })
    }

    /// Downloads a blob as [`Client::download`], from the peers in `blob_sources` first. After the call,
    /// also after an error, `blob_sources` contains the source of all bytes and the failures of peers.
    /// Failed peers are removed from it.
    ///
    /// # Errors
    /// As [`Client::download`]. A failure of a peer is not an error.
    pub async fn download_from(
        &self,
        blob_sources: &mut BlobSources,
        blob: BlobHash,
        bytes: ByteSize,
        path: &Path,
        mut on_progress: impl FnMut(u64, u64) + Send,
    ) -> Result<Outboard, ClientError> {
        if let Some(folder) = path.parent() {
            tokio::fs::create_dir_all(folder).await.map_err(|e| ClientError::io(folder, &e))?;
        }
        let outboard = self.outboard(blob_sources, blob, bytes.0).await?;
        let partial_file = Arc::new(PartialFile::open(partial(path, blob), outboard).await?);
        blob_sources.record_resumed(partial_file.verified_bytes());
        on_progress(partial_file.verified_bytes(), bytes.0);
        let (on_progress, never) = (&mut on_progress, &Interruption::default());
        self.fetch_from_peers(blob_sources, &partial_file, on_progress, never).await?;
        let fetched = match blob_sources.base.filter(|_| partial_file.is_incomplete()) {
            Some(base) => {
                Box::pin(self.fetch_in_turns(base, blob_sources, &partial_file, on_progress)).await
            }
            None => {
                self.fetch_from_coordinator(blob_sources, &partial_file, on_progress, never).await
            }
        };
        if let Err(error) = &fetched
            && error.code == ErrorCode::Corrupt
        {
            partial_file.discard();
        }
        fetched?;
        partial_file.finish(path).await
    }

    /// Fetches the outboard of a blob from the first server that has it.
    async fn outboard(
        &self,
        blob_sources: &mut BlobSources,
        blob: BlobHash,
        bytes: u64,
    ) -> Result<Outboard, ClientError> {
        if Outboard::bytes_of(bytes) == 0 {
            return Ok(read_outboard(blob, bytes, &[])?);
        }
        // The coordinator most likely has the outboard, and the request is small. If it does not
        // answer at once, the peers are asked.
        if !blob_sources.peers.is_empty() {
            if let Ok(outboard) = self.outboard_now(blob, bytes).await {
                return Ok(outboard);
            }
            while let Some(peer) = blob_sources.peers.first().cloned() {
                let asked = match self.connect_peer(&peer.address) {
                    Ok(client) => client.outboard_now(blob, bytes).await,
                    Err(error) => {
                        Err(TransferError::Status(Status::invalid_argument(error.message)))
                    }
                };
                match asked {
                    Ok(outboard) => return Ok(outboard),
                    Err(cut) => blob_sources.record_failure(&peer, &cut.to_string()),
                }
            }
        }
        let message = v1::OutboardRequest { hash: blob.0.to_vec() };
        let limit = outboard_limit(bytes);
        let call = || async {
            self.blobs().max_decoding_message_size(limit).outboard(message.clone()).await
        };
        Ok(read_outboard(blob, bytes, &self.call_with_retry(call).await?.values)?)
    }

    /// Fetches the outboard with a single request.
    async fn outboard_now(&self, blob: BlobHash, bytes: u64) -> Result<Outboard, TransferError> {
        let request = v1::OutboardRequest { hash: blob.0.to_vec() };
        let mut blobs = self.blobs().max_decoding_message_size(outboard_limit(bytes));
        let reply = timeout(PEER_IDLE_TIMEOUT, blobs.outboard(request))
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not answer")))?;
        read_outboard(blob, bytes, &reply.into_inner().values)
    }

    /// Downloads the remaining chunks from the coordinator, with retries.
    async fn fetch_from_coordinator(
        &self,
        blob_sources: &mut BlobSources,
        partial_file: &PartialFile,
        on_progress: &mut OnProgress<'_>,
        interruption: &Interruption,
    ) -> Result<(), ClientError> {
        let mut retry = RetryPolicy::new();
        while !interruption.has_come()
            && let Some(chunks) = partial_file.reserve(u64::MAX)
        {
            let mut received = 0;
            let mut on_chunk = |bytes| {
                received += bytes;
                on_progress(partial_file.verified_bytes(), partial_file.outboard().bytes());
            };
            let tried = partial_file
                .fetch_chunks(self.blobs(), chunks, IDLE_TIMEOUT, &mut on_chunk, interruption)
                .await;
            blob_sources.record_coordinator_bytes(received);
            if received > 0 {
                self.note_answer();
                retry.reset();
            }
            match tried {
                Ok(()) => {}
                Err(TransferError::Status(status)) => retry.wait_for_retry(self, &status).await?,
                Err(cut) => return Err(cut.into()),
            }
        }
        Ok(())
    }

    /// Downloads from all peers in parallel. Chunks of a failed peer are taken over by the others.
    async fn fetch_from_peers(
        &self,
        blob_sources: &mut BlobSources,
        partial_file: &Arc<PartialFile>,
        on_progress: &mut OnProgress<'_>,
        interruption: &Interruption,
    ) -> Result<(), ClientError> {
        while !blob_sources.peers.is_empty()
            && partial_file.is_incomplete()
            && !interruption.has_come()
        {
            let mut round = JoinSet::new();
            for peer in &blob_sources.peers {
                let (file, interruption) = (Arc::clone(partial_file), interruption.clone());
                round.spawn(fetch_from_peer(self.clone(), peer.clone(), file, interruption));
            }
            while !round.is_empty() {
                let joined = timeout(PROGRESS_EVERY, round.join_next()).await;
                on_progress(partial_file.verified_bytes(), partial_file.outboard().bytes());
                let Ok(Some(joined)) = joined else { continue };
                let (peer, received, end) = joined
                    .map_err(|error| ClientError::new(ErrorCode::Internal, error.to_string()))?;
                blob_sources.record_peer_bytes(&peer, received);
                match end {
                    Ok(()) => {}
                    Err(TransferError::Local(error)) => return Err(error),
                    Err(cut) => blob_sources.record_failure(&peer, &cut.to_string()),
                }
            }
        }
        Ok(())
    }
}

/// Downloads from one peer until no missing chunks are left. Returns the received bytes.
async fn fetch_from_peer(
    client: Client,
    peer: Peer,
    partial_file: Arc<PartialFile>,
    interruption: Interruption,
) -> (Peer, u64, Result<(), TransferError>) {
    let client = match client.connect_peer(&peer.address) {
        Ok(client) => client,
        Err(error) => {
            return (peer, 0, Err(TransferError::Status(Status::invalid_argument(error.message))));
        }
    };
    let mut received = 0;
    let mut moved = Instant::now();
    let end = loop {
        if interruption.has_come() {
            break Ok(());
        }
        let Some(chunks) = partial_file.reserve(PEER_CHUNKS_MAX) else { break Ok(()) };
        let before = received;
        let mut on_chunk = |bytes| received += bytes;
        let filled = partial_file
            .fetch_chunks(client.blobs(), chunks, PEER_IDLE_TIMEOUT, &mut on_chunk, &interruption)
            .await;
        if received > before {
            moved = Instant::now();
        }
        match filled {
            Ok(()) => {}
            Err(TransferError::Status(status))
                if status.code() == Code::ResourceExhausted
                    && moved.elapsed() < PEER_IDLE_TIMEOUT =>
            {
                sleep(PEER_PAUSE).await;
            }
            Err(cut) => break Err(cut),
        }
    };
    (peer, received, end)
}

/// Returns the message size limit for the outboard of a blob of `bytes` bytes.
fn outboard_limit(bytes: u64) -> usize {
    Outboard::bytes_of(bytes) as usize + 1024
}

fn read_outboard(blob: BlobHash, bytes: u64, values: &[u8]) -> Result<Outboard, TransferError> {
    Outboard::read(blob, bytes, values)
        .map_err(|error| TransferError::Invalid(format!("blob {} with {error}", blob.short())))
}

/// Returns the path of the partial file. It contains the hash, so that a download never resumes
/// another blob.
fn partial(path: &Path, blob: BlobHash) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{}.partial", blob.short()))
}
