//! Blobs in requests and replies.

use std::time::Duration;

use fleetune_blobs::{Chunks, StoredError};
use fleetune_shared::BlobHash;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::v1;

/// Stream of chunks in reply to a request.
pub type ChunkStream = ReceiverStream<Result<v1::Chunk, Status>>;

/// Maximum number of chunks buffered for a slow client.
const CHUNKS_WAITING_MAX: usize = 2;
/// Time without progress after which a client is considered gone.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Streams `chunks` to a client. `held` is dropped after the last chunk. `refused` converts an
/// error to a status.
pub fn stream_blob(
    mut chunks: Chunks,
    held: impl Send + 'static,
    refused: impl FnOnce(StoredError) -> Status + Send + 'static,
) -> ChunkStream {
    let (sender, receiver) = mpsc::channel(CHUNKS_WAITING_MAX);
    tokio::spawn(async move {
        let _held = held;
        loop {
            // File reads may block.
            let read = spawn_blocking(move || (chunks.next_chunk(), chunks)).await;
            let Ok((chunk, again)) = read else { return };
            chunks = again;
            match chunk {
                Ok(None) => return,
                Ok(Some(bytes)) => {
                    let message = Ok(v1::Chunk { bytes });
                    if sender.send_timeout(message, IDLE_MAX).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    let _ = sender.send_timeout(Err(refused(error)), IDLE_MAX).await;
                    return;
                }
            }
        }
    });
    ReceiverStream::new(receiver)
}

/// Reads a blob hash from a request.
///
/// # Errors
/// Message for the client if the length is wrong.
pub fn read_hash(bytes: &[u8]) -> Result<BlobHash, String> {
    let found = bytes.len();
    bytes
        .try_into()
        .map(BlobHash)
        .map_err(|_| format!("a hash of {found} bytes, expected BLAKE3's 32"))
}
