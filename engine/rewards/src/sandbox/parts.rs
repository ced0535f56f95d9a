//! Modules and data files of a job's Python file, and their limits.

use std::path::PathBuf;
use std::{fs, io};

use fleetune_spec::ByteSize;
use fleetune_spec::python_part::PythonPart;

/// Most files that travel with a Python file, itself included.
pub const PARTS_MAX: usize = 500;
/// Maximum size of them all, which leaves half of a sandbox's disk to its own files.
pub const PARTS_BYTES_MAX: ByteSize = ByteSize(256 << 20);

/// Parts, each with the path of its contents on this machine.
pub type Parts = Vec<(PythonPart, PathBuf)>;

/// Returns the limit that `count` files of together `bytes` exceed, if any.
pub(crate) fn excess(count: usize, bytes: u64) -> Option<String> {
    if count > PARTS_MAX {
        return Some(format!("more than {PARTS_MAX} files"));
    }
    (bytes > PARTS_BYTES_MAX.0).then(|| format!("more than {PARTS_BYTES_MAX}"))
}

/// Refuses parts that exceed a limit.
pub(super) fn require_small(parts: &[(PythonPart, PathBuf)]) -> io::Result<()> {
    let bytes = parts.iter().map(|(_, source)| fs::metadata(source).map(|it| it.len()));
    match excess(parts.len(), bytes.sum::<io::Result<u64>>()?) {
        Some(excess) => Err(io::Error::other(format!("its modules and `files` have {excess}"))),
        None => Ok(()),
    }
}
