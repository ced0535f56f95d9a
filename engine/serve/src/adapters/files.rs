//! Files of an adapter.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fleetune_data::FORMAT_FILES;

const CONFIG: &str = "adapter_config.json";

/// Folder of an adapter in PEFT's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdapterFiles {
    /// Identifies the content. The folder is read again only for another key.
    pub key: String,
    pub folder: PathBuf,
}

impl AdapterFiles {
    /// Identifies a folder by the inodes, sizes and times of its files, and reads none of them.
    /// Returns `None` if there is no adapter.
    ///
    /// # Errors
    /// If the folder or one of its files exists but cannot be examined.
    pub fn of_folder(folder: &Path) -> io::Result<Option<Self>> {
        if !is_adapter(folder)? {
            return Ok(None);
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(folder.as_os_str().as_encoded_bytes());
        for name in [CONFIG, "adapter_model.safetensors"].iter().chain(FORMAT_FILES) {
            // A copy can keep the time of modification, but not that of the change of its inode.
            let version = if_present(folder.join(name).metadata())?.map(|it| {
                (it.ino(), it.len(), it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec())
            });
            hasher.update(format!("{version:?}").as_bytes());
        }
        Ok(Some(Self { key: hasher.finalize().to_string(), folder: folder.to_owned() }))
    }
}

pub(super) fn is_adapter(folder: &Path) -> io::Result<bool> {
    Ok(if_present(folder.join(CONFIG).metadata())?.is_some())
}

/// Turns the errors that mean "no such file" into `None`.
pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}
