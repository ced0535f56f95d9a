//! Access to a user's small files: regular files only, up to a size limit.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use fleetune_spec::text::decode_text;

use crate::{BasicError, Result};

/// Start of the text that Git leaves in place of a large file.
pub(crate) const LFS_POINTER: &[u8] = b"version https://git-lfs";

/// Refuses a pointer of Git LFS, by the first bytes of its file.
///
/// # Errors
/// [`BasicError::Input`] with the remedy.
pub fn refuse_lfs_pointer(path: &Path, head: &[u8]) -> Result<()> {
    if !head.starts_with(LFS_POINTER) {
        return Ok(());
    }
    let why = "a pointer of Git LFS instead of the file; run `git lfs pull`";
    Err(refusal(path, why))
}

/// Returns the error of a file whose content is wrong.
pub(crate) fn refusal(path: &Path, why: impl Display) -> BasicError {
    BasicError::input(format!("{}: {why}", path.display()))
}

/// Opens a regular file and returns its size. A folder, device or FIFO is refused before it is
/// opened.
pub(crate) fn open(path: &Path) -> Result<(File, u64)> {
    let metadata = std::fs::metadata(path).map_err(|e| BasicError::io(path, e))?;
    if !metadata.is_file() {
        let found = if metadata.is_dir() { "a folder" } else { "a device or pipe" };
        return Err(refusal(path, format!("found {found}, expected a file")));
    }
    let file = File::open(path).map_err(|e| BasicError::io(path, e))?;
    Ok((file, metadata.len()))
}

/// Reads a user's text file of at most `bytes_max` bytes with [`decode_text`].
///
/// # Errors
/// Fails if [`decode_text`] does, or if the file is unreadable, too large or no regular file.
pub fn read_text(path: &Path, bytes_max: u64) -> Result<String> {
    decode_text(&contents(path, bytes_max)?, path.display())
}

/// Reads a file like [`read_text`], or returns `None` if it does not exist.
pub(crate) fn text_if_any(path: &Path, bytes_max: u64) -> Result<Option<String>> {
    exists(path)?.then(|| read_text(path, bytes_max)).transpose()
}

/// Reads a file in UTF-8 that a model, a result or a job holds. A byte-order mark stays, because
/// hashes and the tokens of a training cover it.
pub(crate) fn verbatim(path: &Path, bytes_max: u64) -> Result<String> {
    String::from_utf8(contents(path, bytes_max)?).map_err(|e| {
        let byte = e.utf8_error().valid_up_to();
        refusal(path, format!("byte {byte} is not UTF-8; save the file as UTF-8"))
    })
}

/// Reads a file like [`verbatim`], or returns `None` if it does not exist.
pub(crate) fn verbatim_if_any(path: &Path, bytes_max: u64) -> Result<Option<String>> {
    exists(path)?.then(|| verbatim(path, bytes_max)).transpose()
}

fn contents(path: &Path, bytes_max: u64) -> Result<Vec<u8>> {
    let (file, _) = open(path)?;
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|e| BasicError::io(path, e))?;
    if bytes.len() as u64 > bytes_max {
        return Err(refusal(path, format!("larger than {} MiB", bytes_max >> 20)));
    }
    refuse_lfs_pointer(path, &bytes)?;
    Ok(bytes)
}

fn exists(path: &Path) -> Result<bool> {
    path.try_exists().map_err(|e| BasicError::io(path, e))
}

/// Returns whether macOS has put this file beside the user's: `._train.jsonl` has the attributes of
/// `train.jsonl` on other file systems and in archives, and `.DS_Store` the view of a folder.
pub(crate) fn is_of_finder(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name == ".DS_Store" || name.as_encoded_bytes().starts_with(b"._")
}
