//! Files that a backup or a restored coordinator lacks.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fmt, io};

use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{Job, State};
use fleetune_shared::{BlobHash, JobId, job_ranges};

use super::format::blobs_in;
use super::snapshot::blobs_of;

/// Maximum number of files that a message names.
const NAMED_MAX: usize = 10;

/// Lost or damaged files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingFiles {
    /// Description of each.
    pub files: Vec<String>,
    /// Jobs that one of them belongs to.
    pub jobs: BTreeSet<JobId>,
}

/// Shows the jobs, and the first files on a line each.
impl fmt::Display for MissingFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.jobs.is_empty() {
            true => write!(f, "these files:")?,
            false => write!(f, "files of job {}:", job_ranges(&self.jobs))?,
        }
        self.files.iter().take(NAMED_MAX).try_for_each(|file| write!(f, "\n  {file}"))?;
        match self.files.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more"),
        }
    }
}

/// Returns the blobs that a state needs and a data folder lacks. Reads none of them.
pub(crate) fn absent_from(folder: &Path, state: &State) -> io::Result<MissingFiles> {
    let (blobs, mut absent) = (blobs_in(folder), BTreeSet::new());
    for blob in blobs_of(state).into_keys() {
        if !blobs.path(blob).try_exists()? {
            absent.insert(blob);
        }
    }
    let describe = |blob: &BlobHash| format!("blob {}{}", blob.short(), of_version(state, *blob));
    let files = absent.iter().map(describe).collect();
    Ok(MissingFiles { files, jobs: jobs_with(state, &absent) })
}

/// Returns a text such as " (of model:tone@2)" for the first version that needs a blob; empty for none.
pub(super) fn of_version(state: &State, blob: BlobHash) -> String {
    let mut versions = Registry::of(state).versions();
    let found = versions.find(|(.., version)| version.files().any(|file| file.blob == blob));
    found.map(|(name, number, _)| format!(" (of model:{name}@{number})")).unwrap_or_default()
}

/// Returns the jobs that need one of these blobs.
pub(super) fn jobs_with(state: &State, blobs: &BTreeSet<BlobHash>) -> BTreeSet<JobId> {
    let needs = |job: &&Job| !blobs.is_empty() && job.files().any(|it| blobs.contains(&it.blob));
    state.jobs().filter(needs).map(|job| job.id).collect()
}
