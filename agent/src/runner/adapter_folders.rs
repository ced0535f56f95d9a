//! Adapters of a server on disk. Each is fetched at its first request, into the attempt's folder,
//! which the isolated server may read.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use fleetune_proto::client::BlobSources;
use fleetune_proto::v1;
use fleetune_shared::{Artifact, ByteSize};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, Semaphore};

use super::RunnerContext;
use super::reporter::AttemptReporter;
use super::reporter::should_retry;
use crate::cache::CacheError;
use crate::frames::adapter_folder;

/// Disk space for the adapters of one server, unless its memory for them is larger.
const BYTES_MAX: u64 = 4 << 30;
/// Maximum number of adapters that are fetched at a time.
const FETCHES_MAX: usize = 4;

/// Folders of adapters, of which the least recently used are removed.
pub(super) struct AdapterFolders {
    root: PathBuf,
    bytes_max: u64,
    context: Arc<RunnerContext>,
    reporter: Arc<AttemptReporter>,
    /// Least recently used first.
    folders: Mutex<Vec<Arc<AdapterFolder>>>,
    fetches: Semaphore,
}

/// Folder of one adapter. It stays while a request holds it.
pub(super) struct AdapterFolder {
    path: PathBuf,
    bytes: u64,
    filled: OnceCell<()>,
}

impl AdapterFolders {
    /// `root` is the attempt's folder, and `resident` the server's memory for adapters.
    pub(super) fn new(
        root: PathBuf,
        resident: ByteSize,
        context: Arc<RunnerContext>,
        reporter: Arc<AttemptReporter>,
    ) -> Self {
        let (bytes_max, fetches) = (BYTES_MAX.max(resident.0), Semaphore::new(FETCHES_MAX));
        Self { root, bytes_max, context, reporter, folders: Mutex::default(), fetches }
    }

    /// Returns the complete folder of an adapter. Cancel-safe.
    pub(super) async fn provide(
        &self,
        adapter: &v1::Artifact,
    ) -> Result<Arc<AdapterFolder>, String> {
        let path = self.root.join(adapter_folder(adapter));
        let adapter = Artifact::try_from(adapter.clone()).map_err(|error| error.to_string())?;
        let folder = take(&mut self.folders.lock(), path, adapter.bytes().0, self.bytes_max)?;
        folder.filled.get_or_try_init(|| self.fill(&folder.path, &adapter)).await?;
        Ok(folder)
    }

    async fn fill(&self, folder: &Path, adapter: &Artifact) -> Result<(), String> {
        let _turn = self.fetches.acquire().await;
        // An earlier fetch may have been cancelled.
        remove(folder)?;
        let (cache, client) = (&self.context.cache, &self.reporter.client);
        for file in &adapter.files {
            let (mut sources, done) = (BlobSources::default(), Arc::default());
            let mut waiting = client.waiting_for("the files of an adapter");
            // Adapters stay out of the cache, where they would displace base models.
            while let Err(error) =
                cache.link_uncached(client, file, folder, &mut sources, &done).await
            {
                match &error {
                    CacheError::Client { source, .. }
                        if should_retry(&mut waiting, source).await => {}
                    _ => return Err(error.to_string()),
                }
            }
        }
        Ok(())
    }
}

/// Returns the folder at `path` as the most recently used. A new one displaces those that no
/// request holds.
fn take(
    folders: &mut Vec<Arc<AdapterFolder>>,
    path: PathBuf,
    bytes: u64,
    bytes_max: u64,
) -> Result<Arc<AdapterFolder>, String> {
    let folder = match folders.iter().position(|folder| folder.path == path) {
        Some(at) => folders.remove(at),
        None => Arc::new(AdapterFolder { path, bytes, filled: OnceCell::new() }),
    };
    while folders.iter().map(|folder| folder.bytes).sum::<u64>() + bytes > bytes_max {
        let unused = folders.iter().position(|folder| Arc::strong_count(folder) == 1);
        let unused = unused.ok_or("open requests use all the disk space for adapters")?;
        remove(&folders[unused].path)?;
        folders.remove(unused);
    }
    folders.push(Arc::clone(&folder));
    Ok(folder)
}

fn remove(folder: &Path) -> Result<(), String> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(format!("removing an adapter: {error}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_without_a_request_are_displaced() {
        let (root, mut folders) = (tempfile::tempdir().unwrap(), Vec::new());
        let mut take = |name: &str| {
            let folder = super::take(&mut folders, root.path().join(name), 10, 20)?;
            fs::create_dir_all(&folder.path).unwrap();
            Ok::<_, String>(folder)
        };
        let stored = || ["a", "b", "c"].map(|name| root.path().join(name).exists());
        let held = take("a").unwrap();
        take("b").unwrap();
        let also_held = take("c").unwrap();
        assert_eq!(stored(), [true, false, true]);
        assert!(take("b").is_err());
        drop((held, also_held));
        take("a").unwrap();
        take("b").unwrap();
        assert_eq!(stored(), [true, true, false]);
    }
}
