//! Folders of the user that paths of recipes and caches lie in.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use fleetune_agent::create_private;
use fleetune_data::is_data_file;
use fleetune_hub::{Kind, Name};
use fleetune_shared::JobRef;
use fleetune_shared::registry::ModelRef;
use xdg::BaseDirectories;

use crate::Failure;
use crate::fleet::xdg_folder;

/// Folder that takes the place of the user's caches in this process.
static OWN_CACHE: OnceLock<PathBuf> = OnceLock::new();

/// Keeps this process's caches in `folder`, for a command that must leave nothing behind.
pub(crate) fn keep_caches_in(folder: PathBuf) {
    OWN_CACHE.get_or_init(|| folder);
}

/// Returns the path of all caches: `fleetune` below `XDG_CACHE_HOME` or `~/.cache`.
pub(crate) fn cache_root() -> Result<PathBuf, Failure> {
    match OWN_CACHE.get() {
        Some(own) => Ok(own.join("fleetune")),
        None => xdg_folder("XDG_CACHE_HOME", BaseDirectories::get_cache_home)
            .map_err(|it| it.hint("set XDG_CACHE_HOME")),
    }
}

/// Returns a folder for files that can be made or downloaded again. First closes all caches to other
/// accounts, since they hold rows, answers and weights.
pub(crate) fn cache_folder(name: &str) -> Result<PathBuf, Failure> {
    let root = cache_root()?;
    match create_private(&root) {
        Err(error) if root.is_dir() => {
            Err(Failure::io(&root, &error).hint("set XDG_CACHE_HOME to a folder of your own"))
        }
        // A cache that cannot be created holds nothing, and fails only the commands that write to it.
        _ => Ok(root.join(name)),
    }
}

/// Creates a folder of a cache, which appears only after `fill` has written its files. If another
/// process is faster, that one's folder stays.
pub(super) fn create_whole(
    folder: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let parent = folder.parent().unwrap_or(folder);
    let new = std::fs::create_dir_all(parent).and_then(|()| tempfile::tempdir_in(parent));
    let new = new.map_err(|error| Failure::io(parent, &error))?;
    fill(new.path())?;
    match std::fs::rename(new.path(), folder) {
        Err(error) if !folder.is_dir() => Err(Failure::io(folder, &error)),
        _ => Ok(()),
    }
}

/// Returns the path of a name that is relative to `base`, absolute, or begins with `~/`.
pub(super) fn path_in(base: &Path, name: &str) -> PathBuf {
    match name.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) => home.join(rest),
        None => base.join(name),
    }
}

/// Returns a name that means in any folder what `name` means in `base`, which is absolute. Only a
/// relative path changes.
pub(crate) fn absolute_name(base: &Path, name: &str) -> String {
    let set = name.rsplit_once('#').map_or(name, |(set, _split)| set);
    let is_remote = JobRef::unless_path(name, || false).is_some()
        || ModelRef::prefixed(name).is_some()
        || name.contains("://")
        || (!name.contains('/') && Name::parse(Kind::Model, name).is_some())
        || (!is_data_file(set) && Name::parse(Kind::DataSet, set).is_some());
    let is_local = || [name, set].iter().any(|name| is_there(&base.join(name)));
    if name.starts_with("~/") || (is_remote && !is_local()) {
        return name.to_owned();
    }
    base.join(name.strip_prefix("./").unwrap_or(name)).to_string_lossy().into_owned()
}

/// Returns whether there is an entry at `path`. One that cannot be examined counts, so that its
/// error is reported and no download takes its place.
pub(super) fn is_there(path: &Path) -> bool {
    use std::io::ErrorKind::{NotADirectory, NotFound};
    !path.symlink_metadata().is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn of_two_makers_of_a_folder_both_succeed_and_the_faster_one_fills_it() {
        let cache = tempfile::tempdir().unwrap();
        let folder = cache.path().join("model");
        let write = |new: &Path, text: &str| {
            fs::write(new.join("file"), text).map_err(|error| Failure::io(new, &error))
        };
        let slower = create_whole(&folder, |new| {
            create_whole(&folder, |other| write(other, "faster"))?;
            write(new, "slower")
        });
        assert!(slower.is_ok());
        assert_eq!(fs::read_to_string(folder.join("file")).unwrap(), "faster");
        assert_eq!(fs::read_dir(cache.path()).unwrap().count(), 1);
    }
}
