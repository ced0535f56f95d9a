//! Partial files in a repository's `blobs`, which are safe without a lock.
//!
//! On Lustre, GPFS and some NFS mounts, `flock` excludes nobody. So a partial file is only ever
//! written by the download that created it, and the bytes that this hashes are those of the file.
//! A later download resumes from a copy: after a rename, a running one would still write to it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cache::bytes_of;
use crate::error::if_present;
use crate::{HubError, HubErrorKind, Observer, Remote, RemoteFile, Result};

/// Text between the hash and the random letters in the name of a partial file.
const MARK: &str = ".fleetune-";
/// End of the name, by which `huggingface_hub` knows a partial file too.
const SUFFIX: &str = ".incomplete";
/// Time without a write after which a download counts as ended.
const ENDED_AFTER: Duration = Duration::from_secs(3600);
/// Time without a write after which nobody is expected to resume a download.
const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// Download that a partial file comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// One of the same blob, which survives the removal of its file.
    Sibling,
    /// One of the same blob to `HASH.incomplete`, by an earlier Fleetune or `huggingface_hub`.
    Legacy,
    /// One of another blob.
    Unrelated,
}

impl Origin {
    /// Returns `None` for a blob, and for the `HASH.RANDOM.incomplete` of `huggingface_hub`.
    fn of(name: &str, hash: &str) -> Option<Self> {
        let stem = name.strip_suffix(SUFFIX)?;
        match stem.split_once(MARK) {
            Some((start, _)) if start == hash => Some(Self::Sibling),
            None if stem == hash => Some(Self::Legacy),
            None if stem.contains('.') => None,
            _ => Some(Self::Unrelated),
        }
    }

    /// Returns the time after its last write for which the file is left alone.
    fn spared_for(self) -> Duration {
        match self {
            Self::Sibling => Duration::ZERO,
            Self::Legacy => ENDED_AFTER,
            Self::Unrelated => ABANDONED_AFTER,
        }
    }
}

/// Partial file of a download that has ended or still runs.
struct Partial {
    path: PathBuf,
    origin: Origin,
    bytes: u64,
    /// Time since its last write.
    idle: Duration,
}

/// Makes the blob of `file` in the folder `blobs` whole, unless another download does it first.
///
/// # Errors
/// Those of [`Remote::download`] and of the folder. The partial file stays for the next call.
pub(crate) fn complete_blob(
    remote: &Remote,
    file: &RemoteFile,
    blobs: &Path,
    observer: &mut dyn Observer,
) -> Result<()> {
    let blob = blobs.join(file.digest.as_str());
    if let Some(bytes) = bytes_of(&blob)?.filter(|bytes| *bytes != file.bytes) {
        let (title, listed) = (file.title(), file.bytes);
        observer.note(&format!("{title}: replacing a cached copy of {bytes} bytes, not {listed}"));
    }
    let is_whole = || bytes_of(&blob).map(|bytes| bytes == Some(file.bytes));
    let mut is_first_try = true;
    while !is_whole()? {
        let earlier = partials(blobs, file)?;
        let own = copy_longest(&earlier, blobs, file, observer)?;
        // Only once, so that two downloads do not remove each other's files for ever.
        if std::mem::take(&mut is_first_try) {
            remove_needless(&earlier);
        }
        let stored = remote.download(file, &own, observer).and_then(|()| {
            // On NFS, replacing a blob would fail its readers on other machines.
            if is_whole()? { Ok(()) } else { fs::rename(&own, &blob).map_err(HubError::io(&blob)) }
        });
        let Err(error) = stored else { break };
        let was_removed = File::open(&own).is_err_and(|it| it.kind() == io::ErrorKind::NotFound);
        if error.kind != HubErrorKind::Io || !was_removed {
            return Err(error);
        }
    }
    remove_needless(&partials(blobs, file)?);
    Ok(())
}

fn partials(blobs: &Path, file: &RemoteFile) -> Result<Vec<Partial>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(blobs).map_err(HubError::io(blobs))? {
        let entry = entry.map_err(HubError::io(blobs))?;
        let (name, path) = (entry.file_name(), entry.path());
        let Some(origin) = Origin::of(&name.to_string_lossy(), file.digest.as_str()) else {
            continue;
        };
        let Some(meta) = if_present(&path, fs::metadata(&path))? else { continue };
        let idle = meta.modified().map_err(HubError::io(&path))?.elapsed().unwrap_or_default();
        found.push(Partial { path, origin, bytes: meta.len(), idle });
    }
    Ok(found)
}

/// Creates a partial file with the bytes of the furthest download of `file`, and returns its path.
fn copy_longest(
    earlier: &[Partial],
    blobs: &Path,
    file: &RemoteFile,
    observer: &mut dyn Observer,
) -> Result<PathBuf> {
    let prefix = format!("{}{MARK}", file.digest.as_str());
    // Unlike a temporary file, it gets the permissions of the umask, for a cache that users share.
    let create = |path: &Path| File::create_new(path);
    let created = tempfile::Builder::new().prefix(&prefix).suffix(SUFFIX).make_in(blobs, create);
    let kept = created.and_then(|it| it.keep().map_err(|failed| failed.error));
    let (mut own, path) = kept.map_err(HubError::io(blobs))?;
    let usable =
        earlier.iter().filter(|it| it.origin != Origin::Unrelated && it.bytes <= file.bytes);
    // A copy that breaks off, as on a disk without room for both, is a valid start too.
    if let Some(longest) = usable.max_by_key(|it| it.bytes)
        && let Err(error) = File::open(&longest.path).and_then(|mut it| io::copy(&mut it, &mut own))
        && error.kind() != io::ErrorKind::NotFound
    {
        let source = longest.path.display();
        observer.note(&format!("copying {source}: {error}; some bytes are downloaded again"));
    }
    Ok(path)
}

fn remove_needless(partials: &[Partial]) {
    for partial in partials.iter().filter(|it| it.idle >= it.origin.spared_for()) {
        // It may be gone, or belong to another user. Neither harms this download.
        let _ = fs::remove_file(&partial.path);
    }
}
