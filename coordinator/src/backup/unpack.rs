//! Reading of a complete backup. Every byte is verified against its hash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use fleetune_blobs::{
    AtomicFile, CHUNK_BYTES, Outboard, OutboardHasher, StoredBlob, create_private,
};
use fleetune_shared::{BlobHash, ByteSize, JobId};

use super::disk::{create_file, sync_paths};
use super::format::{
    AUTHORITY, Index, LOCK, MANIFEST, Manifest, RESTORED, STATE, blobs_in, damaged, too_new,
};
use super::missing::{jobs_with, of_version};
use super::snapshot::blobs_of;
use super::store::check_lock;
use super::{BackupError, MissingFiles};
use crate::copies::CopiedFile;
use crate::fleet_state::FleetState;
use crate::missing::found;

/// Content of a backup that was read in full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// Time of the fleet's state.
    pub taken_ms: u64,
    pub jobs: usize,
    /// Size of the files that a restore writes.
    pub bytes: ByteSize,
    /// Files that are damaged, or that the fleet had lost.
    pub missing: MissingFiles,
}

/// Reads all of a backup as a restore would. Writes nothing, and needs no fleet. `on_progress` gets
/// the read and the total bytes.
///
/// # Errors
/// The backup is incomplete or of a newer version, or its state or authority is damaged.
pub fn verify_backup(
    folder: &Path,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<BackupSummary, BackupError> {
    let backup = Backup::open(folder)?;
    let (mut done, total) = (0, backup.bytes());
    let mut count = |chunk: &[u8]| {
        done += chunk.len() as u64;
        on_progress(done, total);
        Ok(())
    };
    let damaged =
        backup.read_all(|hash, path, _| Ok(read_verified(hash, path, &mut count)?.is_some()))?;
    Ok(BackupSummary {
        taken_ms: backup.taken_ms(),
        jobs: backup.fleet.state.jobs().count(),
        bytes: ByteSize(total),
        missing: backup.with_lost(damaged),
    })
}

/// Complete backup with a verified state. No run changes it while this value exists.
pub(crate) struct Backup {
    folder: PathBuf,
    index: Index,
    /// Size of each blob that the state needs and the fleet had.
    blobs: BTreeMap<BlobHash, u64>,
    pub(crate) fleet: FleetState,
    pub(crate) cluster: String,
    /// `None` for a copy without the lock file.
    _lock: Option<File>,
}

impl Backup {
    /// Opens the backup in `folder`, which may be read-only.
    pub(crate) fn open(folder: &Path) -> Result<Self, BackupError> {
        let lock = found(File::open(folder.join(LOCK))).map_err(BackupError::io("open", folder))?;
        lock.iter().try_for_each(|lock| check_lock(folder, lock.try_lock_shared()))?;
        let none =
            format!("there is no {MANIFEST}; give a folder of `fleetune coordinator backup`");
        let manifest = Manifest::read(folder)?.ok_or_else(|| BackupError::refused(folder, none))?;
        let unfinished = "the backup is incomplete, because its first run has not finished; run \
                          `fleetune coordinator backup` again, or use another backup";
        let index = manifest.index.ok_or_else(|| BackupError::refused(folder, unfinished))?;
        let index = Index::read(folder, index)?;
        // Names become paths.
        let is_known = |name: &str| {
            name == STATE || AUTHORITY.contains(&name) || CopiedFile::parse(name).is_some()
        };
        if let Some(file) = index.files.iter().find(|file| !is_known(&file.name)) {
            return Err(too_new(folder, &format!("it has the file {:?}", file.name)));
        }
        let fleet = index.state(folder)?;
        let mut blobs = blobs_of(&fleet.state);
        index.lost.iter().for_each(|blob| _ = blobs.remove(blob));
        Ok(Self {
            folder: folder.to_owned(),
            index,
            blobs,
            fleet,
            cluster: manifest.cluster,
            _lock: lock,
        })
    }

    /// Returns the time of the state.
    pub(crate) fn taken_ms(&self) -> u64 {
        self.index.taken_ms
    }

    pub(crate) fn has_authority(&self) -> bool {
        self.index.files.iter().any(|file| AUTHORITY.contains(&file.name.as_str()))
    }

    /// Leaves the certificate authority out of [`Self::unpack`].
    pub(crate) fn omit_authority(&mut self) {
        self.index.files.retain(|file| !AUTHORITY.contains(&file.name.as_str()));
    }

    /// Returns the highest number that an earlier restore has given its first job.
    pub(crate) fn restored_before(&self) -> Result<Option<JobId>, BackupError> {
        let path = self.folder.join(RESTORED);
        let read = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        found(read).map_err(|error| {
            let why = format!("{error}; delete the file, or give --next-job");
            BackupError::refused(&path, why)
        })
    }

    /// Notes a restore for [`Self::restored_before`].
    pub(crate) fn note_restore(&self, next_job: JobId) -> Result<(), BackupError> {
        let highest = self.restored_before()?.map_or(next_job, |before| before.max(next_job));
        let path = self.folder.join(RESTORED);
        let written = AtomicFile::new(&path).synced().write(highest.0.to_string());
        written.map_err(BackupError::io("write", &path))
    }

    /// Returns the number of bytes that [`Self::unpack`] writes.
    pub(crate) fn bytes(&self) -> u64 {
        let files = self.index.files.iter().filter(|file| file.name != STATE);
        files.map(|file| file.bytes).chain(self.blobs.values().copied()).sum()
    }

    /// Returns the names of all that [`Self::unpack`] creates in a data folder.
    pub(crate) fn unpacked_names() -> impl Iterator<Item = String> {
        let names = ["blobs"].into_iter().chain(AUTHORITY).chain(CopiedFile::FOLDERS);
        names.map(str::to_owned).chain([CopiedFile::Notified.to_string()])
    }

    /// Writes all files but the database to a data folder, durably. Damaged blobs and journals are an
    /// error, unless `skip_damaged` leaves them out. `on_progress` gets the bytes so far.
    pub(crate) fn unpack(
        &self,
        to: &Path,
        skip_damaged: bool,
        on_progress: impl FnMut(u64),
    ) -> Result<MissingFiles, BackupError> {
        let mut writer = Writer { paths: BTreeSet::from([to.to_owned()]), bytes: 0, on_progress };
        let missing = self.read_all(|hash, path, name| {
            let target = name.map_or_else(|| blobs_in(to).path(hash), |name| to.join(name));
            let outboard = writer.copy(hash, path, &target)?;
            if let (Some(outboard), None) = (&outboard, name) {
                StoredBlob::write_outboard(outboard, &target)
                    .map_err(BackupError::io("write beside", &target))?;
            }
            Ok(outboard.is_some())
        })?;
        if !missing.files.is_empty() && !skip_damaged {
            return Err(BackupError::Damaged(format!(
                "the backup is damaged, and nothing was restored. Use another copy, or add \
                 --skip-damaged to restore the rest. It lacks {missing}"
            )));
        }
        sync_paths(&Vec::from_iter(writer.paths))?;
        Ok(self.with_lost(missing))
    }

    /// Returns the damaged files. `is_whole` gets the hash and the path of each file but the state,
    /// and its name unless it is a blob.
    fn read_all(
        &self,
        mut is_whole: impl FnMut(BlobHash, &Path, Option<&str>) -> Result<bool, BackupError>,
    ) -> Result<MissingFiles, BackupError> {
        let (from, mut missing) = (blobs_in(&self.folder), MissingFiles::default());
        for file in self.index.files.iter().filter(|file| file.name != STATE) {
            let path = from.path(file.hash);
            if is_whole(file.hash, &path, Some(&file.name))? {
                continue;
            }
            match CopiedFile::parse(&file.name) {
                None => return Err(damaged("certificate authority", &path)),
                Some(CopiedFile::Job(job, _)) => _ = missing.jobs.insert(job),
                Some(_) => {}
            }
            missing.files.push(format!("{} ({})", path.display(), file.name));
        }
        let mut lacked = BTreeSet::new();
        for &blob in self.blobs.keys() {
            let path = from.path(blob);
            if !is_whole(blob, &path, None)? {
                missing
                    .files
                    .push(path.display().to_string() + &of_version(&self.fleet.state, blob));
                lacked.insert(blob);
            }
        }
        missing.jobs.extend(jobs_with(&self.fleet.state, &lacked));
        Ok(missing)
    }

    /// Adds the blobs that the fleet had lost.
    fn with_lost(&self, mut missing: MissingFiles) -> MissingFiles {
        let lost = BTreeSet::from_iter(self.index.lost.iter().copied());
        missing.jobs.extend(jobs_with(&self.fleet.state, &lost));
        let describe = |blob: &BlobHash| {
            let version = of_version(&self.fleet.state, *blob);
            format!("blob {}{version}: lost before the backup", blob.short())
        };
        missing.files.extend(lost.iter().map(describe));
        missing
    }
}

/// Passes the chunks of a file to `on_chunk`. Returns `None` if it is missing or has another hash.
fn read_verified(
    hash: BlobHash,
    path: &Path,
    mut on_chunk: impl FnMut(&[u8]) -> Result<(), BackupError>,
) -> Result<Option<Outboard>, BackupError> {
    let Some(file) = found(File::open(path)).map_err(BackupError::io("read", path))? else {
        return Ok(None);
    };
    let (mut hasher, mut chunk) = (OutboardHasher::default(), Vec::new());
    let unreadable = |error: io::Error| BackupError::io("read", path)(error);
    while (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(unreadable)? > 0 {
        hasher.update(&chunk);
        on_chunk(&chunk)?;
        chunk.clear();
    }
    Ok(Some(hasher.finish()).filter(|outboard| outboard.blob() == hash))
}

/// Writer of the files of a data folder.
struct Writer<F> {
    /// Files and folders that are not synced yet.
    paths: BTreeSet<PathBuf>,
    bytes: u64,
    on_progress: F,
}

impl<F: FnMut(u64)> Writer<F> {
    /// Copies a file. Returns `None`, and leaves no copy, if it is missing or has another hash.
    fn copy(
        &mut self,
        hash: BlobHash,
        from: &Path,
        to: &Path,
    ) -> Result<Option<Outboard>, BackupError> {
        // The data folder is among the paths from the start.
        for folder in to.ancestors().skip(1) {
            if !self.paths.insert(folder.to_owned()) {
                break;
            }
            create_private(folder).map_err(BackupError::io("create", folder))?;
        }
        let mut file = create_file(to)?;
        let outboard = read_verified(hash, from, |chunk| {
            self.bytes += chunk.len() as u64;
            (self.on_progress)(self.bytes);
            file.write_all(chunk).map_err(BackupError::io("write", to))
        })?;
        match outboard {
            Some(_) => _ = self.paths.insert(to.to_owned()),
            None => fs::remove_file(to).map_err(BackupError::io("remove", to))?,
        }
        Ok(outboard)
    }
}
