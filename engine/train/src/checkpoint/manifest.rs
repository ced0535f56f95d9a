//! Checkpoint manifest: the names, sizes and hashes of all files, used to detect damaged
//! checkpoints.

use std::fs::{self, File};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

use fleetune_shared::loop_commands::FILE_PREFIX;
use fleetune_shared::progress::ProgressReader;
use fleetune_shared::{Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, FileName};

use crate::{EngineError, Result};

const MANIFEST: &str = "manifest.json";

/// Returns the sorted names of the files in `folder`.
pub(crate) fn file_names(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder).map_err(|e| EngineError::io(folder, e))? {
        let entry = entry.map_err(|e| EngineError::io(folder, e))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    names.sort_unstable();
    Ok(names)
}

/// Hashes every file of `folder` and writes `manifest.json`. All files are on disk when this
/// returns.
pub(super) fn write(folder: &Path, step: u64) -> Result<()> {
    let names = file_names(folder)?;
    // Syncs wait for the disk, while hashes need the CPU.
    let files = thread::scope(|scope| -> Result<Vec<ArtifactFile>> {
        let sync_files = || names.iter().try_for_each(|name| sync(&folder.join(name)));
        let syncing = thread::Builder::new().spawn_scoped(scope, sync_files);
        let files = names.iter().map(|name| entry_of(folder, name)).collect();
        match syncing {
            Ok(syncing) => syncing.join().unwrap_or_else(|panic| resume_unwind(panic))?,
            // A run at its memory limit may get no thread, but still needs its checkpoint.
            Err(_) => sync_files()?,
        }
        files
    })?;
    let path = folder.join(MANIFEST);
    let artifact = Artifact { kind: ArtifactKind::Checkpoint, step, files };
    let text = serde_json::to_vec_pretty(&artifact).map_err(std::io::Error::other);
    text.and_then(|text| fs::write(&path, text)).map_err(|e| EngineError::io(&path, e))?;
    sync(&path)?;
    sync(folder)
}

fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(|e| EngineError::io(path, e))
}

/// Hashes the file `name` of `folder`.
fn entry_of(folder: &Path, name: &str) -> Result<ArtifactFile> {
    let path = folder.join(name);
    let (blob, bytes) = hash(&path)?;
    let name = FileName::try_from(name.to_owned())
        .map_err(|e| EngineError::io(&path, std::io::Error::other(e)))?;
    Ok(ArtifactFile { name, blob, bytes })
}

/// Returns whether `folder` contains a checkpoint, complete or not.
#[must_use]
pub fn exists(folder: &Path) -> bool {
    folder.join(MANIFEST).exists() || folder.join(super::state::STATE).exists()
}

/// Compares every file of a checkpoint with its manifest.
///
/// # Errors
/// [`EngineError::machine`] naming the first file that is missing, cut or changed.
pub fn verify(folder: &Path) -> Result<Artifact> {
    verify_where(folder, |_| true)
}

/// Compares the state with its hash, and the other files only with their sizes.
pub(crate) fn verify_state(folder: &Path) -> Result<Artifact> {
    verify_where(folder, |name| name == super::state::STATE)
}

fn verify_where(folder: &Path, is_hashed: fn(&str) -> bool) -> Result<Artifact> {
    let torn = |why: String| {
        EngineError::machine(format!(
            "{} is incomplete: {why}; resume from an older one",
            folder.display()
        ))
    };
    let text = fs::read(folder.join(MANIFEST)).map_err(|e| torn(format!("{MANIFEST}: {e}")))?;
    let mut artifact: Artifact =
        serde_json::from_slice(&text).map_err(|e| torn(format!("{MANIFEST}: {e}")))?;
    // A named save of a loop has none of the files of its session.
    if !file_names(folder)?.iter().any(|name| name.starts_with(FILE_PREFIX)) {
        artifact.files.retain(|file| !file.name.is_session_state());
    }
    for ArtifactFile { name, blob, bytes } in &artifact.files {
        let path = folder.join(name.as_str());
        let size = fs::metadata(&path).map_err(|e| torn(format!("{name}: {e}")))?.len();
        if size != bytes.0 {
            return Err(torn(format!("{name} has {size} bytes, expected {}", bytes.0)));
        }
        if is_hashed(name.as_str()) && hash(&path)?.0 != *blob {
            return Err(torn(format!("{name} does not match its hash")));
        }
    }
    Ok(artifact)
}

pub(super) fn hash(path: &Path) -> Result<(BlobHash, ByteSize)> {
    let mut hasher = blake3::Hasher::new();
    let read = File::open(path).and_then(|file| {
        hasher.update_reader(ProgressReader(file))?;
        Ok(())
    });
    read.map_err(|e| EngineError::io(path, e))?;
    Ok((BlobHash(*hasher.finalize().as_bytes()), ByteSize(hasher.count())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_leaves_no_manifest() {
        let folder = tempfile::tempdir().unwrap();
        let weights = folder.path().join("weights");
        // This device can be read, but not synced.
        std::os::unix::fs::symlink("/dev/null", &weights).unwrap();
        assert_eq!(hash(&weights).unwrap().1, ByteSize(0));
        let error = write(folder.path(), 1).unwrap_err().to_string();
        assert!(error.contains("weights"), "{error}");
        assert!(!exists(folder.path()));
    }
}
