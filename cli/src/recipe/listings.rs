//! Cache of the listings of local data sets, since a folder of images can have a million files.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use fleetune_data::LocalFolder;

use crate::Failure;

/// Listings by the exact spelling of their paths, which messages repeat. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listings(Arc<Mutex<HashMap<OsString, LocalFolder>>>);

impl Listings {
    /// Returns the files that `path` had when it was first opened.
    pub(crate) fn open(&self, path: &Path) -> Result<LocalFolder, Failure> {
        let mut listed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(folder) = listed.get(path.as_os_str()) {
            return Ok(folder.clone());
        }
        let folder = LocalFolder::open(path)?;
        listed.insert(path.as_os_str().to_owned(), folder.clone());
        Ok(folder)
    }
}

#[cfg(test)]
mod tests {
    use fleetune_data::DataFolder;

    use super::*;

    #[test]
    fn a_folder_is_listed_once_for_all_clones() {
        let folder = tempfile::tempdir().unwrap();
        let first = Listings::default();
        for (listings, name) in [(first.clone(), "a.csv"), (first, "b.csv")] {
            std::fs::write(folder.path().join(name), "").unwrap();
            assert_eq!(listings.open(folder.path()).unwrap().names(), ["a.csv"]);
        }
        assert_eq!(Listings::default().open(folder.path()).unwrap().names(), ["a.csv", "b.csv"]);
    }
}
