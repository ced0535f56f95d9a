//! Files of a repository at one revision, and the hash that names them.

use std::collections::BTreeMap;
use std::fmt;

use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{ArtifactFile, JobId};

/// Number of hexadecimal digits by which the hub's clients recognise a commit.
const SHA_DIGITS: usize = 40;

/// Start of a BLAKE3 hash over the names and blobs of files.
///
/// The clients' cache is the same for all endpoints, so the hash depends on nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sha(String);

impl Sha {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        (text.len() == SHA_DIGITS && text.bytes().all(is_digit)).then(|| Self(text.into()))
    }

    /// Hashes files that are sorted by name.
    fn of<'a>(files: impl IntoIterator<Item = &'a ArtifactFile>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for file in files {
            // No name contains NUL.
            hasher.update(file.name.as_str().as_bytes()).update(&[0]).update(&file.blob.0);
        }
        Self(hasher.finalize().to_hex()[..SHA_DIGITS].into())
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Part of a job that a commit's files come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Published adapter or model.
    Result,
    /// Weights of a checkpoint, which the next one replaces.
    Checkpoint,
    /// Model that the job started from.
    Base,
}

/// Files of a repository at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Job whose readers may read the files.
    pub job: JobId,
    /// Part of the job.
    pub source: Source,
    /// Hash of the files.
    pub sha: Sha,
    /// Files, sorted by name.
    pub files: Vec<ArtifactFile>,
}

/// File or folder in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// File.
    File(&'a ArtifactFile),
    /// Path of a folder, and the hash of the files below it.
    Folder(&'a str, Sha),
}

impl Commit {
    pub(crate) fn new(job: JobId, source: Source, mut files: Vec<ArtifactFile>) -> Self {
        // It would be copied on with the weights, and confirms guesses of training rows.
        files.retain(|file| file.name.as_str() != TRAINED_PROMPTS_FILE);
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Self { job, source, sha: Sha::of(&files), files }
    }

    /// Returns the file with this path.
    #[must_use]
    pub fn file(&self, path: &str) -> Option<&ArtifactFile> {
        self.files.iter().find(|file| file.name.as_str() == path)
    }

    /// Lists the folders and then the files in `folder`, which is empty for the root. Returns
    /// `None` if there is no such folder.
    #[must_use]
    pub fn tree(&self, folder: &str, is_recursive: bool) -> Option<Vec<Entry<'_>>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let depth = if is_recursive { usize::MAX } else { 1 };
        let (mut folders, mut files) = (BTreeMap::<&str, Vec<_>>::new(), Vec::new());
        for file in &self.files {
            let path = file.name.as_str();
            let Some(below) = path.strip_prefix(&prefix) else { continue };
            for (end, _) in below.match_indices('/').take(depth) {
                folders.entry(&path[..prefix.len() + end]).or_default().push(file);
            }
            if is_recursive || !below.contains('/') {
                files.push(Entry::File(file));
            }
        }
        let folders = folders.into_iter().map(|(path, files)| Entry::Folder(path, Sha::of(files)));
        let entries: Vec<_> = folders.chain(files).collect();
        (folder.is_empty() || !entries.is_empty()).then_some(entries)
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::{BlobHash, ByteSize};

    use super::*;

    fn commit(job: u64, files: &[(&str, u8)]) -> Commit {
        let file = |&(name, blob): &(&str, u8)| ArtifactFile {
            name: name.to_owned().try_into().unwrap(),
            blob: BlobHash([blob; 32]),
            bytes: ByteSize(1),
        };
        Commit::new(JobId(job), Source::Result, files.iter().map(file).collect())
    }

    #[test]
    fn the_sha_depends_on_names_and_blobs_alone() {
        let sha = commit(1, &[("a", 1), ("b", 2)]).sha;
        assert_eq!(commit(2, &[("b", 2), ("a", 1)]).sha, sha);
        assert_eq!(Sha::parse(&sha.to_string()).as_ref(), Some(&sha));
        for other in [&[("a", 2), ("b", 1)][..], &[("a", 1), ("c", 2)], &[("a", 1)]] {
            assert_ne!(commit(1, other).sha, sha, "{other:?}");
        }
    }

    #[test]
    fn the_hashes_of_trained_prompts_are_in_no_repository() {
        assert_eq!(commit(1, &[("a", 1), (TRAINED_PROMPTS_FILE, 2)]), commit(1, &[("a", 1)]));
    }

    #[test]
    fn a_tree_lists_one_level_or_all() {
        let commit = commit(1, &[("a", 1), ("d/b", 2), ("d/e/c", 3), ("dd", 4)]);
        let tree = |folder, is_recursive| {
            let path = |entry: &Entry<'_>| match entry {
                Entry::File(file) => file.name.to_string(),
                Entry::Folder(path, _) => format!("{path}/"),
            };
            Some(commit.tree(folder, is_recursive)?.iter().map(path).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(tree("", false).unwrap(), "d/ a dd");
        assert_eq!(tree("", true).unwrap(), "d/ d/e/ a d/b d/e/c dd");
        assert_eq!(tree("d", false).unwrap(), "d/e/ d/b");
        assert_eq!([tree("a", true), tree("e", true)], [None, None]);
    }
}
