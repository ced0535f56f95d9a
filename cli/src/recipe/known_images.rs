//! Which files of rows have images.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use fleetune_data::rows::options::FileOptions;
use fleetune_data::sources::images::file_has_images;
use fleetune_shared::DataFiles;
use fleetune_shared::vision::Vision;

use crate::Failure;

/// Findings about the images of a recipe's runs.
#[derive(Debug, Default)]
pub(super) struct KnownImages {
    /// Whether a file has any. All trials of a sweep read it once.
    files: Mutex<HashMap<(PathBuf, FileOptions), bool>>,
    /// The key `vision` of the job that the recipe comes from.
    pub(super) earlier: Option<Box<Vision>>,
}

impl KnownImages {
    /// Returns whether any of the rows or tasks has one.
    pub(super) fn are_in(&self, data: &DataFiles, options: &FileOptions) -> Result<bool, Failure> {
        let mut known = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        for path in data.iter().chain(&data.tasks) {
            let key = (path.clone(), options.clone());
            let has_any = match known.get(&key) {
                Some(has_any) => *has_any,
                None => file_has_images(path, options)?,
            };
            known.insert(key, has_any);
            if has_any {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
