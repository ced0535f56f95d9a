//! Files of an adapter.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fleetune_data::FORMAT_FILES;
use fleetune_model::EngineError;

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
        for name in names() {
            // A copy can keep the time of modification, but not that of the change of its inode.
            let version = if_present(folder.join(name).metadata())?.map(|it| {
                (it.ino(), it.len(), it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec())
            });
            hasher.update(format!("{version:?}").as_bytes());
        }
        Ok(Some(Self { key: hasher.finalize().to_string(), folder: folder.to_owned() }))
    }
}

/// Iterates over the names of all files that a load may read.
fn names() -> impl Iterator<Item = &'static str> {
    [CONFIG, "adapter_model.safetensors"].into_iter().chain(FORMAT_FILES.iter().copied())
}

/// Inode, size and time of modification of each file of an adapter, to notice a change during a load.
/// It lacks the time of the inode's change, which a new link to one of an agent's files also sets.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stamp(Vec<Option<(u64, u64, i64, i64)>>);

impl Stamp {
    pub(super) fn of(folder: &Path) -> Result<Self, EngineError> {
        let each = names().map(|name| {
            let path = folder.join(name);
            let found = if_present(path.metadata()).map_err(|error| EngineError::io(&path, error));
            found.map(|file| file.map(|it| (it.ino(), it.len(), it.mtime(), it.mtime_nsec())))
        });
        each.collect::<Result<_, _>>().map(Self)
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

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_stamp_shows_each_change_of_content_but_no_new_link() {
        let folder = tempfile::tempdir().unwrap();
        let stamp = || Stamp::of(folder.path()).unwrap();
        for path in names().map(|name| folder.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let absent = stamp();
            let file = File::create(&path).unwrap();
            file.set_len(4).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
            let old = stamp();
            assert_ne!(old, absent);
            fs::hard_link(&path, folder.path().join("link")).unwrap();
            fs::remove_file(folder.path().join("link")).unwrap();
            assert_eq!(stamp(), old);
            fs::write(&path, "same").unwrap();
            assert_ne!(stamp(), old);
        }
    }
}
