//! Guard against an output that would replace an input of the same command.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::Failure;

/// Returns an error if the file of `option` is one of `inputs`, under whatever name.
pub(crate) fn refuse<'a>(
    option: &str,
    out: &Path,
    inputs: impl IntoIterator<Item = &'a Path>,
) -> Result<(), Failure> {
    let id = |path: &Path| std::fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()));
    let own = id(out);
    if inputs.into_iter().any(|input| input == out || (own.is_some() && id(input) == own)) {
        let message = format!(
            "{option} {}: the command also reads that file, and would overwrite it",
            out.display()
        );
        return Err(Failure::usage(&message).hint("name another file"));
    }
    Ok(())
}
