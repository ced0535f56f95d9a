//! Upload and download of blobs in chunks. Files are read and written on blocking threads.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::blob::read_hash;
use fleetune_proto::v1::{self, blobs_server, put_part::Part};
use fleetune_shared::BlobHash;
use tokio::sync::Semaphore;
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Caller;
use crate::tasks::spawn_blocking;
use fleetune_blobs::Presence;

const TRANSFERS_MAX: usize = 128;
const STAT_HASHES_MAX: usize = 10_000;
/// Time without data after which a client is considered gone.
const IDLE_MAX: Duration = Duration::from_secs(60);

type Chunks = Pin<Box<dyn Stream<Item = Result<v1::Chunk, Status>> + Send>>;

pub(super) struct Blobs {
    coordinator: Arc<Coordinator>,
    transfers: Arc<Semaphore>,
}

impl Blobs {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator, transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)) }
    }

    async fn count_uploads(
        &self,
        caller: &Caller,
        files: Vec<(BlobHash, u64)>,
    ) -> Result<(), Error> {
        let user = caller.user().cloned();
        self.coordinator.read_local(move |it| it.count_uploads(user.as_ref(), &files)).await?
    }

    /// Returns an error unless the caller may download a blob.
    async fn require_blob(&self, caller: Caller, blob: BlobHash) -> Result<(), Error> {
        if caller.is_admin() {
            return Ok(());
        }
        let check = move |it: &Coordinator| it.state(|state| caller.require_blob(state, blob));
        self.coordinator.read_local(check).await?
    }
}

async fn next(parts: &mut Streaming<v1::PutPart>) -> Result<Option<Part>, Error> {
    match tokio::time::timeout(IDLE_MAX, parts.message()).await {
        Ok(Ok(None)) => Ok(None),
        Ok(Ok(Some(part))) => match part.part {
            Some(part) => Ok(Some(part)),
            None => Err(Error::Invalid("a part that is neither header nor chunk".into())),
        },
        Ok(Err(status)) => Err(Error::Invalid(format!("the upload was interrupted: {status}"))),
        Err(_) => Err(Error::TooSlow(format!("nothing was sent for {} s", IDLE_MAX.as_secs()))),
    }
}

fn hash(bytes: &[u8]) -> Result<BlobHash, Error> {
    read_hash(bytes).map_err(Error::Invalid)
}

service!(blobs_server::Blobs for Blobs {
    stat(v1::StatRequest) -> v1::StatReply;
    put(Streaming<v1::PutPart>) -> v1::PutReply;
    put_small(v1::PutSmallRequest) -> v1::PutReply;
    outboard(v1::OutboardRequest) -> v1::OutboardReply;
    get(v1::GetRequest) -> Chunks as GetStream;
});

impl Blobs {
    async fn stat(&self, call: Call<v1::StatRequest>) -> Reply<v1::StatReply> {
        let v1::StatRequest { hashes, upload } = call.request;
        if hashes.len() > STAT_HASHES_MAX {
            let found = hashes.len();
            let message = format!("{found} hashes asked for, expected at most {STAT_HASHES_MAX}");
            return Err(Error::LimitExceeded(message));
        }
        let hashes = hashes.iter().map(|h| hash(h)).collect::<Result<Vec<_>, _>>()?;
        let store = self.coordinator.blobs.for_upload(&upload)?;
        let read = move || hashes.into_iter().map(|h| store.stat(h)).collect::<Result<Vec<_>, _>>();
        let stats = spawn_blocking(read).await??;
        let stats = stats.into_iter().map(|presence| match presence {
            Presence::Complete { bytes } => v1::BlobStat { complete: true, bytes_present: bytes },
            Presence::Partial { bytes } => v1::BlobStat { complete: false, bytes_present: bytes },
            Presence::Absent => v1::BlobStat { complete: false, bytes_present: 0 },
        });
        Ok(v1::StatReply { stats: stats.collect() })
    }

    async fn put(&self, call: Call<Streaming<v1::PutPart>>) -> Reply<v1::PutReply> {
        let mut parts = call.request;
        let transfer = self.transfers.try_acquire().map_err(|_| Error::Busy)?;
        let Some(Part::Header(header)) = next(&mut parts).await? else {
            return Err(Error::Invalid("an upload begins with a header".into()));
        };
        self.coordinator.require_disk_space(header.bytes.saturating_sub(header.offset))?;
        let hash = hash(&header.hash)?;
        self.count_uploads(&call.caller, vec![(hash, header.bytes)]).await?;
        let store = self.coordinator.blobs.for_upload(&header.upload)?;
        let begun = move || store.upload(hash, header.bytes, header.offset);
        let Some(mut upload) = spawn_blocking(begun).await?? else {
            return Ok(v1::PutReply {});
        };
        let shared = self.coordinator.share_upload(hash, header.bytes);
        while let Some(part) = next(&mut parts).await? {
            let Part::Chunk(chunk) = part else {
                return Err(Error::Invalid("a second header within an upload".into()));
            };
            // Other uploads and the log use the same disk.
            self.coordinator.require_disk_space(chunk.len() as u64)?;
            upload = spawn_blocking(move || upload.append(&chunk).map(|()| upload)).await??;
        }
        spawn_blocking(move || upload.finish()).await??;
        tracing::debug!(blob = %hash.short(), bytes = header.bytes, "stored");
        drop((shared, transfer));
        self.coordinator.copy_upload(&[(hash, header.bytes)]).await?;
        Ok(v1::PutReply {})
    }

    /// Stores small blobs. The maximum message size limits their total size.
    async fn put_small(&self, call: Call<v1::PutSmallRequest>) -> Reply<v1::PutReply> {
        let _transfer = self.transfers.try_acquire().map_err(|_| Error::Busy)?;
        let v1::PutSmallRequest { blobs, upload } = call.request;
        let file = |blob: v1::SmallBlob| Ok((hash(&blob.hash)?, blob.bytes));
        let files: Vec<_> = blobs.into_iter().map(file).collect::<Result<_, Error>>()?;
        self.coordinator.store_uploads(call.caller.user().cloned(), &upload, files).await?;
        Ok(v1::PutReply {})
    }

    async fn outboard(&self, call: Call<v1::OutboardRequest>) -> Reply<v1::OutboardReply> {
        let name = hash(&call.request.hash)?;
        self.require_blob(call.caller, name).await?;
        let _transfer = self.transfers.try_acquire().map_err(|_| Error::Busy)?;
        let values = self.coordinator.read_outboard(name).await?;
        Ok(v1::OutboardReply { values })
    }

    async fn get(&self, call: Call<v1::GetRequest>) -> Reply<Chunks> {
        let name = hash(&call.request.hash)?;
        self.require_blob(call.caller, name).await?;
        let v1::GetRequest { offset, length, .. } = call.request;
        let transfer = Arc::clone(&self.transfers).try_acquire_owned().map_err(|_| Error::Busy)?;
        let chunks = self.coordinator.read_blob(name, (offset, length), transfer).await?;
        let coordinator = Arc::clone(&self.coordinator);
        let counted: Chunks = Box::pin(chunks.map(move |chunk| {
            chunk.inspect(|chunk| coordinator.downloads.count_sent(chunk.bytes.len()))
        }));
        Ok(counted)
    }
}
