//! Thumbnails of the images in a job's packs. A hash alone gives no access, and no stored byte reaches
//! the browser: each thumbnail is encoded anew.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use axum::extract::Path;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use fleetune_blobs::CHUNK_BYTES;
use fleetune_images::image::Image;
use fleetune_images::pack;
use fleetune_shared::inputs::InputKind;
use fleetune_shared::{ArtifactFile, BlobHash, InputSlot, JobId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_stream::StreamExt;

use super::{Visit, WebError};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::tasks::spawn_blocking;

/// Pixels along the longer side.
const SIDE: usize = 384;
const WORKERS_MAX: usize = 2;
/// Number of hashes in all remembered packs.
const HASHES_MAX: usize = 1 << 19;

/// Hashes of the images of a pack.
type Hashes = Arc<[BlobHash]>;

/// State that the requests for thumbnails share.
pub(super) struct Thumbnails {
    /// Permits that bound the threads and the memory. They are not those of answers, which a page of
    /// images would hold up.
    permits: Arc<Semaphore>,
    /// Hashes of the images of each pack, newest pack first.
    contents: Mutex<Vec<(BlobHash, Hashes)>>,
}

impl Default for Thumbnails {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(WORKERS_MAX)), contents: Mutex::default() }
    }
}

impl Thumbnails {
    /// Returns an image from the first of `packs` that has it. It blocks.
    fn find(
        &self,
        coordinator: &Arc<Coordinator>,
        packs: &[ArtifactFile],
        hash: &BlobHash,
    ) -> Result<Option<Image>, String> {
        for file in packs {
            let mut reader =
                StoredFile { coordinator, file, position: 0, start: None, chunk: Vec::new() };
            if self.hashes_in(file.blob, &mut reader)?.contains(hash) {
                return pack::find(&mut reader, hash);
            }
        }
        Ok(None)
    }

    fn hashes_in(&self, blob: BlobHash, reader: &mut (impl Read + Seek)) -> Result<Hashes, String> {
        let known = self.contents.lock().iter().find(|it| it.0 == blob).map(|it| it.1.clone());
        if let Some(known) = known {
            return Ok(known);
        }
        let hashes: Hashes = pack::hashes(reader)?.into();
        let mut contents = self.contents.lock();
        contents.insert(0, (blob, hashes.clone()));
        let mut count = 0;
        contents.retain(|(_, hashes)| {
            count += hashes.len() + 1;
            count <= HASHES_MAX
        });
        Ok(hashes)
    }
}

pub(super) async fn thumbnail(
    visit: Visit,
    Path((job, hash)): Path<(String, String)>,
) -> Result<Response, WebError> {
    let id = visit.readable_job(&job, "see its images").await?;
    let hash = hash.parse::<BlobHash>().map_err(|error| Error::Invalid(error.to_string()))?;
    let packs = packs_of(&visit.coordinator, id);
    let Visit { coordinator, thumbnails, .. } = visit;
    let permit = thumbnails.permits.clone().acquire_owned().await;
    let encode = move || {
        let _permit = permit;
        let image = thumbnails.find(&coordinator, &packs, &hash).map_err(Error::Unavailable)?;
        let image = image.ok_or_else(|| Error::Unready(format!("job {id} has no image {hash}")))?;
        image.thumbnail(SIDE).map_err(Error::Invalid)
    };
    let bytes = spawn_blocking(encode).await??;
    let headers =
        [(header::CONTENT_TYPE, "image/jpeg"), (header::CACHE_CONTROL, "private, max-age=600")];
    Ok((headers, bytes).into_response())
}

/// Returns the packs among a job's inputs. Those of training rows come last, since answers are mostly
/// to other rows.
fn packs_of(coordinator: &Coordinator, id: JobId) -> Vec<ArtifactFile> {
    let inputs = coordinator.state(|state| state.job(id).map(|job| job.spec.to_spec().inputs));
    let mut inputs = inputs.unwrap_or_default();
    inputs.retain(|input| InputKind::of(input) == InputKind::ImagePack);
    inputs.sort_by_key(|input| matches!(input.slot(), InputSlot::Training(_)));
    inputs.into_iter().map(|input| input.file).collect()
}

/// File that is read in ranges, from whichever member has it, on a thread that may block.
struct StoredFile<'a> {
    coordinator: &'a Arc<Coordinator>,
    file: &'a ArtifactFile,
    position: u64,
    /// The chunk that was read last, and its offset. The store verifies whole chunks.
    chunk: Vec<u8>,
    start: Option<u64>,
}

impl StoredFile<'_> {
    async fn chunk_at(&self, start: u64) -> io::Result<Vec<u8>> {
        let chunks = self.coordinator.read_blob(self.file.blob, (start, CHUNK_BYTES), ()).await;
        let mut chunks = chunks.map_err(|error| io::Error::other(error.to_string()))?;
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await {
            bytes.extend(chunk.map_err(|it| io::Error::other(it.message()))?.bytes);
        }
        Ok(bytes)
    }
}

impl Read for StoredFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.file.bytes.0 {
            return Ok(0);
        }
        let within = self.position % CHUNK_BYTES;
        let start = self.position - within;
        if self.start != Some(start) {
            self.chunk = Handle::current().block_on(self.chunk_at(start))?;
            self.start = Some(start);
        }
        let mut rest = self.chunk.get(within as usize..).unwrap_or_default();
        let count = rest.read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for StoredFile<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(offset) => self.file.bytes.0.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
