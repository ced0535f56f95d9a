//! Checks of the stored files of jobs.
//!
//! This process never parses those files. It links them into a folder, and a [`PreflightRunner`]
//! reads them in another process. No lock of the state, the log or the blobs is held meanwhile.

pub(crate) mod folder;
pub(crate) mod limiter;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::{fs, io};

use fleetune_blobs::BlobStore;
use fleetune_shared::{Artifact, BasicError, JobFolder, JobSpec};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::tasks::spawn_blocking;
use limiter::Limiter;

/// Number of passed jobs and of their warnings that are remembered.
const PASSED_MAX: usize = 16_384;

/// Warnings of each job, or the reason why the jobs have not passed.
pub(crate) type Verdict = Result<Vec<Vec<String>>, BasicError>;

/// Function that checks jobs whose inputs lie below a folder, in a process that ends when the future
/// is dropped. [`BasicError::Input`] refuses the jobs; any other error leaves them unchecked.
/// Otherwise it returns the warnings of each job. Its last argument tells whether the process may lack
/// a sandbox.
pub type PreflightRunner =
    fn(PathBuf, Vec<JobFolder>, bool) -> Pin<Box<dyn Future<Output = Verdict> + Send>>;

/// Checks of one coordinator.
pub(crate) struct Preflights {
    runner: PreflightRunner,
    folder: PathBuf,
    pub(crate) limiter: Limiter,
    /// Warnings of jobs that have passed, by their fingerprints.
    passed: Mutex<HashMap<blake3::Hash, Vec<String>>>,
}

impl Preflights {
    /// Removes the links that a killed process has left in `data_dir`.
    pub(crate) fn open(runner: PreflightRunner, data_dir: &Path) -> io::Result<Self> {
        let folder = std::path::absolute(data_dir.join("preflight"))?;
        if folder.try_exists()? {
            fs::remove_dir_all(&folder)?;
        }
        Ok(Self { runner, folder, limiter: Limiter::default(), passed: Mutex::default() })
    }

    /// Checks jobs whose files are all in `store`, as a [`PreflightRunner`] does.
    pub(crate) async fn run(
        &self,
        store: BlobStore,
        specs: Vec<JobSpec>,
        checkpoint: Option<Artifact>,
        may_lack_sandbox: bool,
    ) -> Verdict {
        let (parent, given_up) = (self.folder.clone(), CancellationToken::new());
        let _guard = given_up.clone().drop_guard();
        let link = move || folder::link(&store, &parent, specs, checkpoint.as_ref(), &given_up);
        let panicked = |error: tokio::task::JoinError| BasicError::internal(error.to_string());
        let (root, jobs) = spawn_blocking(link).await.map_err(panicked)??;
        let path = root.path().to_owned();
        // A request that is given up leaves the removal to a blocking thread too.
        let (in_use, released) = std::sync::mpsc::channel::<()>();
        let removed = spawn_blocking(move || drop((released.recv(), root)));
        let checked = (self.runner)(path, jobs, may_lack_sandbox).await;
        drop(in_use);
        removed.await.map_err(panicked)?;
        checked
    }

    /// Returns the warnings of a job if it has passed.
    pub(crate) fn passed(&self, fingerprint: &blake3::Hash) -> Option<Vec<String>> {
        self.passed.lock().get(fingerprint).cloned()
    }

    pub(crate) fn remember(&self, jobs: HashMap<blake3::Hash, Vec<String>>) {
        let mut passed = self.passed.lock();
        if passed.values().chain(jobs.values()).map(|it| 1 + it.len()).sum::<usize>() > PASSED_MAX {
            passed.clear();
        }
        passed.extend(jobs);
    }
}
