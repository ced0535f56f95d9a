//! Files of rows as a job gets them. Those with images become a copy with content references, and packs.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, PoisonError};

use fleetune_data::rows::options::FileOptions;
use fleetune_data::sources::images::files_for_job;

use super::data::slices_folder;
use crate::Failure;

type Packed = HashMap<(PathBuf, FileOptions), Vec<PathBuf>>;

/// Returns the file with the rows, and then its packs. A command reads each file once, so that all
/// trials of a sweep get the same images.
pub(crate) fn packed_rows(path: &Path, options: &FileOptions) -> Result<Vec<PathBuf>, Failure> {
    static PACKED: LazyLock<Mutex<Packed>> = LazyLock::new(Mutex::default);
    let mut packed = PACKED.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (path.to_owned(), options.clone());
    if let Some(files) = packed.get(&key) {
        return Ok(files.clone());
    }
    let files = files_for_job(path, options, &slices_folder())?;
    packed.insert(key, files.clone());
    Ok(files)
}
