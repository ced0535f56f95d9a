//! Partial files in a repository's `blobs`, which are safe without a lock.
//!
//! On Lustre, GPFS and some NFS mounts, `flock` excludes nobody. So a partial file is only ever
//! written by the download that created it, and the bytes that this hashes are those of the file.
//! A later download resumes from a copy: after a rename, a running one would still write to it.

use std::fs::{self, File};
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::io::{self, Seek};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fleetune_spec::file_identity::is_gone;
use nix::sys::statvfs::statvfs;

use crate::cache::bytes_of;
use crate::{HubError, HubErrorKind, Observer, Remote, RemoteFile, Result};

/// Text between the hash and the random letters in the name of a partial file.
const MARK: &str = ".fleetune-";
/// End of the name, by which `huggingface_hub` knows a partial file too.
const SUFFIX: &str = ".incomplete";
/// Time without a write after which a download counts as ended.
const ENDED_AFTER: Duration = Duration::from_secs(3600);
/// Time without a write after which nobody is expected to resume a download.
const ABANDONED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// Size of the pieces in which a partial file is moved.
const PIECE_BYTES: usize = 1 << 20;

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

impl Partial {
    fn is_spared(&self) -> bool {
        self.idle < self.origin.spared_for()
    }
}

/// Returns the free bytes of the disk of `blobs`, and those that partial files have taken there. `None` if
/// the file system does not tell, so that only a failed write shows that it is full.
pub(crate) fn space_for_downloads(blobs: &Path) -> Option<u64> {
    let disk = statvfs(blobs.ancestors().find(|folder| folder.exists())?).ok()?;
    let entries = fs::read_dir(blobs).into_iter().flatten().flatten();
    let partial = entries.filter(|it| it.file_name().to_string_lossy().ends_with(SUFFIX));
    let taken: u64 = partial.filter_map(|it| Some(it.metadata().ok()?.len())).sum();
    (disk.blocks() > 0)
        .then(|| disk.blocks_available() as u64 * disk.fragment_size() as u64 + taken)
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
    // File of the previous try, which another download has removed.
    let mut removed: Option<File> = None;
    while !is_whole()? {
        let (mut earlier, is_first_try) = (partials(blobs, file)?, removed.is_none());
        let (own, path) = create(blobs, file).map_err(HubError::io(blobs))?;
        let is_complete = |it: &File| it.metadata().is_ok_and(|meta| meta.len() == file.bytes);
        match removed.take().filter(is_complete) {
            Some(complete) => copy(&complete, &own).map_err(HubError::io(&path))?,
            None => resume(&mut earlier, &own, file.bytes, observer)
                .inspect_err(|_| _ = fs::remove_file(&path))?,
        }
        // Only once, so that two downloads do not remove each other's files for ever.
        if is_first_try {
            remove_needless(&earlier);
        }
        let stored = remote.download(file, &path, observer).and_then(|()| {
            // On NFS, replacing a blob would fail its readers on other machines.
            if is_whole()? { Ok(()) } else { fs::rename(&path, &blob).map_err(HubError::io(&blob)) }
        });
        let Err(error) = stored else { break };
        if error.kind != HubErrorKind::Io || !File::open(&path).is_err_and(|it| is_gone(&it)) {
            return Err(error);
        }
        removed = Some(own);
    }
    match partials(blobs, file) {
        Ok(left) => remove_needless(&left),
        Err(error) => observer.note(&format!("{error}; partial files may remain")),
    }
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
        let meta = match fs::metadata(&path) {
            Err(error) if is_gone(&error) => continue,
            meta => meta.map_err(HubError::io(&path))?,
        };
        let idle = meta.modified().map_err(HubError::io(&path))?.elapsed().unwrap_or_default();
        found.push(Partial { path, origin, bytes: meta.len(), idle });
    }
    Ok(found)
}

/// Creates an empty partial file.
fn create(blobs: &Path, file: &RemoteFile) -> io::Result<(File, PathBuf)> {
    let prefix = format!("{}{MARK}", file.digest.as_str());
    // Unlike a temporary file, it gets the permissions of the umask, for a cache that users share.
    let create = |path: &Path| File::create_new(path);
    let created = tempfile::Builder::new().prefix(&prefix).suffix(SUFFIX).make_in(blobs, create)?;
    created.keep().map_err(|failed| failed.error)
}

/// Fills `own` with the bytes of the furthest download of a file of `bytes`. A source that
/// cannot be copied leaves the list `earlier`, so that it is kept.
///
/// # Errors
/// If the disk has no room for a copy, and the bytes cannot be moved.
fn resume(
    earlier: &mut Vec<Partial>,
    own: &File,
    bytes: u64,
    observer: &mut dyn Observer,
) -> Result<()> {
    let usable = earlier.iter().filter(|it| it.origin != Origin::Unrelated && it.bytes <= bytes);
    let Some(longest) = usable.max_by_key(|it| it.bytes) else { return Ok(()) };
    let source = longest.path.display();
    match File::open(&longest.path).and_then(|it| copy(&it, own)) {
        Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
            let moved = if longest.is_spared() {
                Err(io::Error::other("another program may still write it"))
            } else {
                move_bytes(&longest.path, own)
            };
            moved.map_err(|why| {
                HubError::new(
                    HubErrorKind::Io,
                    format!("copying {source}: {error}; moving it: {why}"),
                )
                .hint(format!("remove it, or make room for {bytes} bytes"))
            })?;
        }
        // A copy that breaks off is a valid start too.
        Err(error) if !is_gone(&error) => {
            observer.note(&format!("copying {source}: {error}; some bytes are downloaded again"));
            let kept = longest.path.clone();
            earlier.retain(|it| it.path != kept);
        }
        Ok(()) if longest.is_spared() => {
            observer.note(&format!("copied {source}; remove it unless another program writes it"));
        }
        _ => {}
    }
    Ok(())
}

fn copy(mut source: &File, mut own: &File) -> io::Result<()> {
    source.rewind()?;
    io::copy(&mut source, &mut own)?;
    // NFS may report a full disk only now.
    own.sync_data()
}

/// Replaces the content of `own` by that of the file at `path`, which is removed. It moves the last
/// piece first, so it needs room for only one. An interruption leaves a hole, which fails the hash.
fn move_bytes(path: &Path, own: &File) -> io::Result<()> {
    let source = File::options().read(true).write(true).open(path)?;
    let (mut end, mut buffer) = (source.metadata()?.len(), vec![0; PIECE_BYTES]);
    own.set_len(0)?;
    own.set_len(end)?;
    // Without the name, a download that still runs cannot publish what is left.
    fs::remove_file(path)?;
    while end > 0 {
        let start = end.saturating_sub(PIECE_BYTES as u64);
        let piece = &mut buffer[..(end - start) as usize];
        source.read_exact_at(piece, start)?;
        source.set_len(start)?;
        own.write_all_at(piece, start)?;
        end = start;
    }
    Ok(())
}

fn remove_needless(partials: &[Partial]) {
    for partial in partials.iter().filter(|it| !it.is_spared()) {
        // It may be gone, or belong to another user. Neither harms this download.
        let _ = fs::remove_file(&partial.path);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn a_source_outlives_a_copy_that_fails() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("source");
        fs::write(&path, "123").unwrap();
        let found =
            |origin| vec![Partial { path: path.clone(), origin, bytes: 3, idle: Duration::ZERO }];
        let mut notes = Vec::<String>::new();
        let full = File::options().write(true).open("/dev/full").unwrap();
        let error = resume(&mut found(Origin::Legacy), &full, 9, &mut notes).unwrap_err();
        assert!(error.message.ends_with("another program may still write it"), "{error}");

        let (mut earlier, read_only) = (found(Origin::Sibling), File::open(&path).unwrap());
        resume(&mut earlier, &read_only, 9, &mut notes).unwrap();
        remove_needless(&earlier);
        assert_eq!(fs::read(&path).unwrap(), b"123");
    }

    #[test]
    fn a_move_frees_its_source_and_shares_no_file_with_a_running_download() {
        let folder = tempfile::tempdir().unwrap();
        let [source, own] = ["source", "own"].map(|name| folder.path().join(name));
        let content = b"1234567".repeat(PIECE_BYTES / 3);
        let mut running = File::options().append(true).create(true).open(&source).unwrap();
        running.write_all(&content).unwrap();
        let mut broken_off = File::create_new(&own).unwrap();
        broken_off.write_all(b"123").unwrap();
        move_bytes(&source, &broken_off).unwrap();
        assert_eq!((source.exists(), running.metadata().unwrap().len()), (false, 0));
        running.write_all(b"late").unwrap();
        assert!(fs::read(&own).unwrap() == content);
    }
}
