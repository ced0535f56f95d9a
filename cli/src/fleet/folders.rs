//! Default folders, after the XDG Base Directory Specification, and the size of a folder.

use std::path::{Path, PathBuf};

use fleetune_agent::private_tempdir;
use xdg::BaseDirectories;

use crate::Failure;

/// Data folder of a coordinator that runs as a service.
pub(crate) const SERVICE_FOLDER: &str = "/var/lib/fleetune/coordinator";

/// Creates a temporary folder that other accounts cannot enter.
pub(crate) fn scratch_folder() -> Result<tempfile::TempDir, Failure> {
    let parent = std::env::temp_dir();
    private_tempdir(&parent, ".tmp").map_err(|error| Failure::io(&parent, &error))
}

/// Returns the default folder for a service's files, below `XDG_DATA_HOME` or `~/.local/share`.
pub(crate) fn data_folder(part: &str) -> Result<PathBuf, Failure> {
    let folder = xdg_folder("XDG_DATA_HOME", BaseDirectories::get_data_home);
    Ok(folder.map_err(|failure| failure.hint("give --data-dir"))?.join(part))
}

/// Returns the folder for this user's settings, below `XDG_CONFIG_HOME` or `~/.config`.
pub(crate) fn config_folder() -> Result<PathBuf, Failure> {
    xdg_folder("XDG_CONFIG_HOME", BaseDirectories::get_config_home)
}

/// Returns `fleetune` in a `base` folder. The error names the `variable` of that folder.
pub(crate) fn xdg_folder(
    variable: &str,
    base: fn(&BaseDirectories) -> Option<PathBuf>,
) -> Result<PathBuf, Failure> {
    let missing =
        || Failure::new("io", format!("{variable} is no absolute path, and HOME is not set"));
    Ok(base(&BaseDirectories::new()).ok_or_else(missing)?.join("fleetune"))
}

/// Returns the size of all files in a folder. Files that disappear meanwhile do not count.
pub(crate) fn bytes_in(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => bytes_in(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    };
    entries.flatten().map(bytes).sum()
}
