//! The file of `chat_template_path`. A job reads its template verbatim, so it gets the decoded text.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::documented_limits::TEMPLATE_BYTES_MAX;
use fleetune_data::read_text;

use super::folders::{cache_folder, create_whole};
use crate::Failure;

/// Returns the text of a user's template.
pub(crate) fn read_template(path: &Path) -> Result<String, Failure> {
    Ok(read_text(path, TEMPLATE_BYTES_MAX)?)
}

/// Returns a file that holds just the text of a user's template: the file itself, or a copy in the
/// cache if it has a byte-order mark.
pub(crate) fn decoded_template(path: &Path) -> Result<PathBuf, Failure> {
    decoded_in(path, || cache_folder("templates"))
}

fn decoded_in(
    path: &Path,
    cache: impl FnOnce() -> Result<PathBuf, Failure>,
) -> Result<PathBuf, Failure> {
    const NAME: &str = "chat_template.jinja";
    let text = read_template(path)?;
    if fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) {
        return Ok(path.to_owned());
    }
    let folder = cache()?.join(&blake3::hash(text.as_bytes()).to_hex()[..32]);
    create_whole(&folder, |new| {
        fs::write(new.join(NAME), &text).map_err(|error| Failure::io(new, &error))
    })?;
    Ok(folder.join(NAME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_gets_a_template_without_its_mark() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("own.jinja");
        let decoded = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            decoded_in(&path, || Ok(folder.path().join("cache"))).unwrap()
        };
        assert_eq!(decoded(b"ab"), path);
        assert_eq!(fs::read(decoded(b"\xEF\xBB\xBFab")).unwrap(), b"ab");
        assert_eq!(fs::read(decoded(b"\xFF\xFEa\0b\0")).unwrap(), b"ab");
    }
}
