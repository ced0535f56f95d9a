//! A backup's folder while a run writes to it.
//!
//! Received content stays in `incoming` until the run is complete. It is then synced together, which
//! is much faster than a sync for each of many small files. So content in `incoming` is verified
//! again by the next run, and content in `blobs` is durable.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use fleetune_blobs::{BlobFolder, CHUNK_BYTES, create_private};
use fleetune_proto::v1;
use fleetune_scheduler::state::HistoryPoint;
use fleetune_shared::BlobHash;

use super::BackupError;
use super::disk::{create_file, has_only, hash_of, make_private, sync_paths};
use super::format::{Index, LOCK, MANIFEST, Manifest, NEXT_MANIFEST, NamedFile, blobs_in};
use crate::history;
use crate::missing::found;

/// Number of contents or stamps in one message.
const HOLDINGS_PER_MESSAGE: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// In `blobs`.
    Stored,
    /// In `incoming`, whole and verified.
    Received,
    /// In `incoming`, not verified.
    Partial,
}

pub(super) struct Store {
    folder: PathBuf,
    blobs: BlobFolder,
    incoming: PathBuf,
    manifest: Option<Manifest>,
    places: HashMap<BlobHash, Place>,
    /// `None` until [`Store::claim`] if the folder has no lock file, so that a refusal leaves none.
    lock: Option<File>,
}

/// Content that is being received.
pub(super) struct Incoming {
    hash: BlobHash,
    bytes: u64,
    path: PathBuf,
    file: File,
    hasher: blake3::Hasher,
}

impl Store {
    /// Opens a folder that is missing, is empty, or has a backup. Writes nothing.
    pub(super) fn open(folder: &Path) -> Result<Self, BackupError> {
        if Manifest::read(folder)?.is_none() && !has_only(folder, &[LOCK, NEXT_MANIFEST])? {
            let why = format!(
                "the folder has other content, and no {MANIFEST}; give an empty one, or that of an earlier backup"
            );
            return Err(BackupError::refused(folder, why));
        }
        if let Some(index) = Manifest::read(folder)?.and_then(|manifest| manifest.index) {
            match Index::read(folder, index) {
                // This run replaces a damaged index, but leaves a newer backup as it is.
                Ok(_) | Err(BackupError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let path = folder.join(LOCK);
        let lock = found(OpenOptions::new().write(true).open(&path));
        let lock = lock.map_err(BackupError::io("open", &path))?;
        lock.iter().try_for_each(|lock| check_lock(folder, lock.try_lock()))?;
        Ok(Self {
            folder: folder.to_owned(),
            blobs: blobs_in(folder),
            incoming: folder.join("incoming"),
            manifest: Manifest::read(folder)?,
            places: HashMap::new(),
            lock,
        })
    }

    /// Finds the folder's content. Verifies that of an unfinished run, and with `verify` the rest
    /// too. `on_progress` gets the verified and the total bytes. Returns the number of damaged files.
    pub(super) fn scan(
        &mut self,
        verify: bool,
        mut on_progress: impl FnMut(u64, u64),
    ) -> Result<usize, BackupError> {
        let mut unverified = Vec::new();
        for (hash, path) in self.stored()? {
            self.places.insert(hash, Place::Stored);
            unverified.extend(verify.then_some((hash, path, Place::Stored)));
        }
        let received = self.in_incoming()?.into_iter();
        unverified.extend(received.map(|(hash, path)| (hash, path, Place::Received)));
        let sizes = unverified.iter().map(|(_, path, _)| size(path));
        let (mut done, total, mut damaged) = (0, sizes.sum::<Result<u64, _>>()?, 0);
        for (hash, path, place) in unverified {
            let mut read = || -> io::Result<BlobHash> {
                let (file, mut hasher) = (File::open(&path)?, blake3::Hasher::new());
                while let bytes @ 1.. = io::copy(&mut (&file).take(CHUNK_BYTES), &mut hasher)? {
                    done += bytes;
                    on_progress(done, total);
                }
                Ok(hash_of(&hasher))
            };
            match (read().map_err(BackupError::io("read", &path))? == hash, place) {
                (true, _) => _ = self.places.insert(hash, place),
                (false, Place::Stored) => {
                    self.places.remove(&hash);
                    damaged += 1;
                }
                (false, _) => _ = self.places.entry(hash).or_insert(Place::Partial),
            }
        }
        Ok(damaged)
    }

    fn stored(&self) -> Result<Vec<(BlobHash, PathBuf)>, BackupError> {
        let blobs =
            found(self.blobs.blobs()).map_err(BackupError::io("list", self.blobs.root()))?;
        Ok(blobs.unwrap_or_default())
    }

    fn in_incoming(&self) -> Result<Vec<(BlobHash, PathBuf)>, BackupError> {
        let list = || -> io::Result<_> {
            let mut files = Vec::new();
            for entry in found(fs::read_dir(&self.incoming))?.into_iter().flatten() {
                let entry = entry?;
                let hash = entry.file_name().to_str().and_then(|name| name.parse().ok());
                files.extend(hash.map(|hash: BlobHash| (hash, entry.path())));
            }
            Ok(files)
        };
        list().map_err(BackupError::io("list", &self.incoming))
    }

    fn incoming_path(&self, hash: BlobHash) -> PathBuf {
        self.incoming.join(hash.to_string())
    }

    /// Returns the named files of the previous backup whose content the folder has.
    pub(super) fn earlier_files(&self) -> Result<Vec<NamedFile>, BackupError> {
        let index = self.manifest.as_ref().and_then(|manifest| manifest.index);
        let mut files = match index.map(|index| Index::read(&self.folder, index)) {
            // This run replaces a damaged index.
            None | Some(Err(BackupError::Damaged(_))) => Vec::new(),
            Some(index) => index?.files,
        };
        files.retain(|file| self.places.get(&file.hash).is_some_and(|it| *it != Place::Partial));
        Ok(files)
    }

    /// Returns the place of the previous backup in its history.
    fn point(&self) -> Result<Option<HistoryPoint>, BackupError> {
        let Some(Manifest { index: Some(index), point, .. }) = self.manifest else {
            return Ok(None);
        };
        if point.is_some() {
            return Ok(point);
        }
        match Index::read(&self.folder, index).and_then(|index| index.state(&self.folder)) {
            // Nothing can be restored without the state, and this run replaces it.
            Err(BackupError::Damaged(_)) => Ok(None),
            fleet => Ok(Some(fleet?.state.point())),
        }
    }

    /// Describes the folder's content for the leader.
    pub(super) fn holdings(&self) -> Result<Vec<v1::BackupHoldings>, BackupError> {
        let Some(Manifest { cluster, .. }) = &self.manifest else { return Ok(Vec::new()) };
        let files = self.earlier_files()?;
        let (cluster, point) = (cluster.clone(), self.point()?.map(history::to_wire));
        let mut messages = vec![v1::BackupHoldings { cluster, point, ..<_>::default() }];
        for files in files.chunks(HOLDINGS_PER_MESSAGE) {
            let stamps = files
                .iter()
                .map(|it| v1::StampedContent { stamp: it.stamp, hash: it.hash.0.into() });
            messages.push(v1::BackupHoldings { stamps: stamps.collect(), ..<_>::default() });
        }
        let content = |&(hash, place): &(&BlobHash, &Place)| {
            let bytes = size(&match place {
                Place::Stored => self.blobs.path(*hash),
                Place::Received | Place::Partial => self.incoming_path(*hash),
            })?;
            Ok(v1::HeldContent { hash: hash.0.into(), bytes, complete: *place != Place::Partial })
        };
        for places in self.places.iter().collect::<Vec<_>>().chunks(HOLDINGS_PER_MESSAGE) {
            let contents = places.iter().map(content).collect::<Result<_, BackupError>>()?;
            messages.push(v1::BackupHoldings { contents, ..<_>::default() });
        }
        Ok(messages)
    }

    /// Locks the folder, and makes a new one that of a cluster, before any content arrives.
    pub(super) fn claim(&mut self, start: &v1::BackupStart) -> Result<(), BackupError> {
        make_private(&self.folder)?;
        if self.lock.is_none() {
            self.lock = Some(create_lock(&self.folder)?);
        }
        if self.manifest.is_none() {
            let manifest = Manifest::new(start.cluster.clone(), None, None);
            self.manifest.insert(manifest).write(&self.folder)?;
        }
        create_private(&self.incoming).map_err(BackupError::io("create", &self.incoming))
    }

    /// Begins to receive a content of `bytes` bytes, of which the folder has the first `offset`.
    pub(super) fn begin(
        &mut self,
        hash: BlobHash,
        bytes: u64,
        offset: u64,
    ) -> Result<Incoming, BackupError> {
        let (path, mut hasher) = (self.incoming_path(hash), blake3::Hasher::new());
        let file = match offset {
            0 => create_file(&path)?,
            _ => {
                let file = OpenOptions::new().read(true).append(true).open(&path);
                let read = file.and_then(|file| hasher.update_reader(&file).map(|_| file));
                read.map_err(BackupError::io("read", &path))?
            }
        };
        self.places.insert(hash, Place::Partial);
        Ok(Incoming { hash, bytes, path, file, hasher })
    }

    /// Verifies a received content, and discards it if it is damaged.
    pub(super) fn finish(&mut self, incoming: Incoming) -> Result<(), BackupError> {
        let Incoming { hash, path, hasher, .. } = incoming;
        if hash_of(&hasher) == hash {
            self.places.insert(hash, Place::Received);
            return Ok(());
        }
        self.places.remove(&hash);
        fs::remove_file(&path).map_err(BackupError::io("remove", &path))?;
        let path = path.display();
        Err(BackupError::Damaged(format!("{path} was damaged on its way; run the backup again")))
    }

    /// Replaces the previous backup by one with this index and these contents, and deletes all other
    /// content.
    pub(super) fn commit(
        &mut self,
        start: &v1::BackupStart,
        index: &Index,
        mut kept: HashSet<BlobHash>,
    ) -> Result<(), BackupError> {
        let encoded = serde_json::to_vec(index).map_err(io::Error::from);
        let encoded = encoded.map_err(BackupError::io("write to", &self.folder))?;
        let hash = BlobHash(blake3::hash(&encoded).into());
        let mut incoming = self.begin(hash, encoded.len() as u64, 0)?;
        incoming.append(&encoded)?;
        self.finish(incoming)?;
        kept.insert(hash);

        let mut new = Vec::new();
        for hash in &kept {
            match self.places.get(hash) {
                Some(Place::Stored) => {}
                Some(Place::Received) => new.push(*hash),
                _ => return Err(BackupError::Damaged(format!("the fleet has not sent {hash}"))),
            }
        }
        sync_paths(&new.iter().map(|hash| self.incoming_path(*hash)).collect::<Vec<_>>())?;
        let mut folders = BTreeSet::from([self.folder.clone(), self.blobs.root().to_owned()]);
        for hash in new {
            let path = self.blobs.path(hash);
            if let Some(shard) = path.parent().filter(|it| folders.insert(it.to_path_buf())) {
                create_private(shard).map_err(BackupError::io("create", shard))?;
            }
            fs::rename(self.incoming_path(hash), &path).map_err(BackupError::io("store", &path))?;
        }
        sync_paths(&Vec::from_iter(folders))?;
        let point = start.point.map(history::from_wire);
        Manifest::new(start.cluster.clone(), Some(hash), point).write(&self.folder)?;

        let outdated = self.stored()?.into_iter().filter(|(hash, _)| !kept.contains(hash));
        let remove = |path: &Path| fs::remove_file(path).map_err(BackupError::io("remove", path));
        outdated.chain(self.in_incoming()?).try_for_each(|(_, path)| remove(&path))
    }
}

impl Incoming {
    pub(super) fn append(&mut self, chunk: &[u8]) -> Result<(), BackupError> {
        self.hasher.update(chunk);
        self.file.write_all(chunk).map_err(BackupError::io("write", &self.path))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.hasher.count() >= self.bytes
    }

    /// Returns the hash and the size of the whole content.
    pub(super) fn content(&self) -> (BlobHash, u64) {
        (self.hash, self.bytes)
    }
}

/// Converts the outcome of locking a backup's folder.
pub(super) fn check_lock(
    folder: &Path,
    locked: Result<(), TryLockError>,
) -> Result<(), BackupError> {
    locked.map_err(|error| match error {
        TryLockError::WouldBlock => in_use(folder),
        TryLockError::Error(source) => BackupError::io("lock", folder)(source),
    })
}

/// Creates and locks the lock file. If it exists, another run has begun since the folder was read.
fn create_lock(folder: &Path) -> Result<File, BackupError> {
    let path = folder.join(LOCK);
    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
        Ok(lock) => check_lock(folder, lock.try_lock()).map(|()| lock),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(in_use(folder)),
        Err(error) => Err(BackupError::io("create", &path)(error)),
    }
}

fn in_use(folder: &Path) -> BackupError {
    BackupError::refused(folder, "another backup or restore uses the folder; wait for it")
}

fn size(path: &Path) -> Result<u64, BackupError> {
    Ok(fs::metadata(path).map_err(BackupError::io("look at", path))?.len())
}
