//! Files that the agent computes from inputs, such as a quantised base model.
//!
//! Such a file is a blob like any other: named by its hash, verified before its use, and removed
//! when the cache is full. `derived/<key>.blob` holds the hash for a key, which names the inputs
//! and the settings.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fleetune_blobs::{StoredError, create_private, outboard_of};
use fleetune_shared::BlobHash;
use tokio::sync::OwnedMutexGuard;
use tracing::warn;

use super::{Cache, CacheError, link_or_copy, seal};
use crate::blocking::blocking;

/// Exclusive access to the file of one key, so that it is computed only once.
pub(crate) struct Derived<'a> {
    cache: &'a Cache,
    index: PathBuf,
    _guard: OwnedMutexGuard<()>,
}

impl Cache {
    /// Waits until no other job reads or computes the file of `key`.
    pub(crate) async fn derived(&self, key: BlobHash) -> Derived<'_> {
        let index = self.index_of(key);
        Derived { cache: self, index, _guard: self.entry(key).lock_owned().await }
    }

    /// Returns the hash and size of the file of `key`; `None` if the cache does not have it. Unless
    /// the caller holds its [`Derived`], another job may be computing it.
    pub(crate) fn find_derived(
        &self,
        key: BlobHash,
    ) -> Result<Option<(BlobHash, u64)>, CacheError> {
        let index = self.index_of(key);
        let text = match fs::read(&index) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(CacheError::Io { path: index, source }),
        };
        let Ok(blob) = String::from_utf8_lossy(&text).parse() else {
            warn!("{}: is no hash; the file is computed again", index.display());
            return Ok(None);
        };
        Ok(self.bytes_of(blob).map(|bytes| (blob, bytes)))
    }

    fn index_of(&self, key: BlobHash) -> PathBuf {
        self.folder.root().join("derived").join(format!("{key}.blob"))
    }
}

impl Derived<'_> {
    /// Verifies the file `blob` and links it to `to`. Returns `false` if it is missing or damaged.
    /// `done` counts the verified bytes.
    pub(crate) async fn link(
        &self,
        blob: BlobHash,
        to: &Path,
        done: &Arc<AtomicU64>,
    ) -> Result<bool, CacheError> {
        let (path, _guard) = (self.cache.path(blob), self.cache.entry(blob).lock_owned().await);
        match self.cache.verified(blob, done).await {
            Ok(()) => link_or_copy(path, to.to_owned()).await.map(|()| true),
            Err(StoredError::Missing) => Ok(false),
            Err(error) => {
                warn!("{}: {error}; computed again", path.display());
                Ok(false)
            }
        }
    }

    /// Adds the new file at `file` to the cache, where it stays as a second link. `done` counts the
    /// hashed bytes.
    pub(crate) async fn store(&self, file: &Path, done: &Arc<AtomicU64>) -> Result<(), CacheError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| CacheError::Io { path, source }
        };
        let (owned, done) = (file.to_owned(), Arc::clone(done));
        let hash = move || {
            let file = File::open(owned)?;
            let count = |bytes| _ = done.fetch_add(bytes, Ordering::Relaxed);
            outboard_of(&file, file.metadata()?.len(), count)
        };
        let outboard = blocking(hash).await.map_err(failed(file))?;
        let (cache, blob) = (self.cache, outboard.blob());
        let _guard = cache.entry(blob).lock_owned().await;
        cache.remove_blob(blob).await;
        let _pending = cache.make_space(outboard.bytes()).await;
        link_or_copy(file.to_owned(), cache.path(blob)).await?;
        seal(&outboard, &cache.path(blob))?;
        let folder = self.index.parent().map_or(Ok(()), create_private);
        folder.and_then(|()| fs::write(&self.index, blob.to_string())).map_err(failed(&self.index))
    }
}
