//! Options that name a text file.

use std::path::Path;

use fleetune_shared::text::decode_text;

use crate::Failure;

/// Reads the file of an option. It may be a pipe, as in `--api-key-file <(pass show key)`.
pub(in crate::commands) fn read(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(|error| Failure::io(path, &error))?;
    Ok(decode_text(&bytes, path.display())?)
}
