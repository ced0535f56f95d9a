//! Filter of a list by data file and by base.

use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_proto::client::hash_file;
use fleetune_shared::provenance::{DIGEST_DIGITS_MIN, ProvenanceFilter, file_digest};
use fleetune_shared::public_name::Source;

use crate::Failure;

#[derive(Debug, Default, Args)]
pub(crate) struct MadeFrom {
    /// Only those that have read a file with this content, or with this digest
    #[arg(long, value_name = "FILE|DIGEST")]
    data: Option<PathBuf>,
    /// Only those of this base: ORG/NAME, ORG/NAME@REVISION, or the name of a folder
    #[arg(long, alias = "model", value_name = "MODEL")]
    base: Option<String>,
}

impl MadeFrom {
    /// Returns the filter, for which it hashes the file.
    pub(crate) fn filter(&self) -> Result<ProvenanceFilter, Failure> {
        let data = self.data.as_deref().map(digest_meant_by).transpose()?;
        Ok(ProvenanceFilter { data, base: self.base.as_deref().map(base_meant_by) })
    }
}

fn digest_meant_by(path: &Path) -> Result<String, Failure> {
    let is_digest = |text: &&str| {
        (DIGEST_DIGITS_MIN..=64).contains(&text.len())
            && text.chars().all(|it| it.is_ascii_hexdigit())
    };
    if let Some(digest) = path.to_str().filter(is_digest)
        && !path.exists()
    {
        return Ok(digest.to_ascii_lowercase());
    }
    if path.is_dir() {
        return Err(Failure::usage(&format!("`{}` is a folder", path.display()))
            .hint("give `--data` one of its files"));
    }
    let (hash, _) = hash_file(path, |_| ()).map_err(|error| Failure::io(path, &error))?;
    Ok(file_digest(hash).to_string())
}

/// Returns a name as it is, and the public name of a path, which recipes write in many ways.
fn base_meant_by(text: &str) -> String {
    let path = Path::new(text);
    let is_path = path.is_absolute() || text.starts_with('.') || path.exists();
    if is_path { Source::path(text).name } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_means_the_base_that_a_card_names() {
        let given = ["lab/tiny", "./models/tiny/", "/hub/models--lab--tiny/snapshots/12fd"];
        assert_eq!(given.map(base_meant_by), ["lab/tiny", "tiny", "lab/tiny@12fd"]);
    }
}
