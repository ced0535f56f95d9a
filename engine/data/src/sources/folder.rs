//! Places that hold the files of a data set.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::file::is_of_finder;
use crate::{BasicError, Result};

/// Maximum depth and number of files of a data set's folder.
pub const DEPTH_MAX: usize = 32;
pub const FILES_MAX: usize = 1_000_000;
/// Maximum size of a card or of another file that describes a data set.
pub const DESCRIPTION_BYTES_MAX: u64 = 16 << 20;

/// Files of a data set, on this machine or elsewhere.
pub trait DataFolder {
    type Error: From<BasicError>;

    /// Returns the relative paths of all files, sorted.
    fn names(&self) -> &[String];

    /// Returns the local path of a file, and fetches it first if that is needed.
    ///
    /// # Errors
    /// If it cannot be fetched.
    fn path(&mut self, name: &str) -> Result<PathBuf, Self::Error>;

    /// Returns whether the user named these very files, so that they are any split.
    fn is_one_split(&self) -> bool {
        false
    }
}

/// Returns the text of a small file; `None` if the folder has no such file.
pub(super) fn text<F: DataFolder>(folder: &mut F, name: &str) -> Result<Option<String>, F::Error> {
    if !folder.names().iter().any(|other| other == name) {
        return Ok(None);
    }
    let path = folder.path(name)?;
    let (_, bytes) = crate::file::open(&path)?;
    if bytes > DESCRIPTION_BYTES_MAX {
        let why = format!("{}: {bytes} bytes, expected at most 16 MiB", path.display());
        return Err(BasicError::input(why).into());
    }
    let bytes = fs::read(&path).map_err(|error| BasicError::io(&path, error))?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// A file, a folder, or the matches of a pattern on this machine. Clones share the listing.
#[derive(Clone, Debug)]
pub struct LocalFolder {
    root: PathBuf,
    names: Arc<[String]>,
    is_one_split: bool,
}

impl LocalFolder {
    /// Lists a path. A missing file is reported when it is read.
    ///
    /// # Errors
    /// If a folder cannot be listed or is too large, or if a pattern is invalid or matches no file.
    pub fn open(path: &Path) -> Result<Self> {
        let text = path.to_string_lossy();
        let refuse = |why: String| BasicError::input(format!("{text}: {why}"));
        let (mut names, is_one_split) = (Vec::new(), !path.is_dir());
        if !is_one_split {
            walk(path, "", &mut names)?;
        } else if path.exists() || !text.contains(['*', '?', '[']) {
            names.push(text.to_string());
        } else {
            for found in glob::glob(&text).map_err(|e| refuse(format!("no pattern: {e}")))? {
                let found = found.map_err(|error| refuse(error.to_string()))?;
                let is_data = found.is_file() && !is_of_finder(&found);
                names.extend(is_data.then(|| found.to_string_lossy().into_owned()));
            }
            if names.is_empty() {
                return Err(refuse("the pattern finds no file".into()));
            }
        }
        if is_one_split {
            names.sort_by(|a, b| Path::new(a).cmp(Path::new(b)));
        } else {
            names.sort();
        }
        let root = if is_one_split { PathBuf::new() } else { path.to_owned() };
        Ok(Self { root, names: names.into(), is_one_split })
    }
}

impl DataFolder for LocalFolder {
    type Error = BasicError;

    fn names(&self) -> &[String] {
        &self.names
    }

    fn path(&mut self, name: &str) -> Result<PathBuf> {
        Ok(self.root.join(name))
    }

    fn is_one_split(&self) -> bool {
        self.is_one_split
    }
}

/// Collects the files below `root` whose paths begin with `prefix`. Hidden folders and links to
/// folders are not entered.
fn walk(root: &Path, prefix: &str, names: &mut Vec<String>) -> Result<()> {
    let folder = root.join(prefix);
    let io = |error| BasicError::io(&folder, error);
    for entry in fs::read_dir(&folder).map_err(io)? {
        let entry = entry.map_err(io)?;
        let own = entry.file_name().to_string_lossy().into_owned();
        if !entry.file_type().map_err(io)?.is_dir() {
            names.push(format!("{prefix}{own}"));
        } else if !own.starts_with('.') {
            walk(root, &format!("{prefix}{own}/"), names)?;
        }
        if names.len() > FILES_MAX || prefix.matches('/').count() > DEPTH_MAX {
            return Err(BasicError::input(format!(
                "{}: more than {FILES_MAX} files or {DEPTH_MAX} levels of folders; name the folder with the rows",
                root.display()
            )));
        }
    }
    Ok(())
}
