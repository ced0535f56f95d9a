//! The leader's side of a backup: the state, the authority, the journals, and last the blobs.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use fleetune_blobs::{BlobError, CHUNK_BYTES_MAX};
use fleetune_proto::v1::{self, backup_part::Part};
use fleetune_shared::BlobHash;
use fleetune_shared::protocol::PROTOCOL;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tonic::Status;

use super::disk::hash_of;
use super::format::{AUTHORITY, STATE};
use super::holdings::{Holdings, ROLLED_BACK};
use super::missing::jobs_with;
use super::snapshot::Snapshot;
use crate::coordinator::Coordinator;
use crate::copies::CopiedFile;
use crate::error::Error;
use crate::history;
use crate::missing::found;
use crate::raft::{Machine as _, ProposeError};
use crate::replication::list_files;
use crate::security::has_logins;
use crate::tasks::{spawn, spawn_blocking};

/// Maximum number of parts that wait for a slow client.
const PARTS_WAITING_MAX: usize = 4;

type Reply = Result<v1::BackupPart, Status>;

/// Takes a state with all acknowledged changes, and returns the parts of its backup. A task sends
/// them until the receiver is dropped.
pub(crate) async fn send_backup(
    coordinator: Arc<Coordinator>,
    holdings: Holdings,
) -> Result<mpsc::Receiver<Reply>, Error> {
    let term = coordinator.node.status().term;
    let snapshot = Arc::new(coordinator.read_consistent(Snapshot::take).await?);
    if let Some(point) = holdings.point
        && coordinator.detect_rollback("a backup", point).await?
    {
        return Err(Error::Invalid(ROLLED_BACK.into()));
    }
    let (sender, receiver) = mpsc::channel(PARTS_WAITING_MAX);
    let transfer = Transfer { coordinator, snapshot, term, holdings, out: Out(sender.clone()) };
    spawn(async move {
        if let Err(error) = transfer.run().await
            && !sender.is_closed()
        {
            let _ = sender.send(Err(error.into())).await;
        }
    });
    Ok(receiver)
}

/// Way to the client. Written bytes become chunks.
struct Out(mpsc::Sender<Reply>);

impl Out {
    async fn send(&self, part: Part) -> Result<(), Error> {
        let sent = self.0.send(Ok(v1::BackupPart { part: Some(part) })).await;
        sent.map_err(|_| Error::Superseded("the client has left".into()))
    }

    fn send_blocking(&self, part: Part) -> io::Result<()> {
        let sent = self.0.blocking_send(Ok(v1::BackupPart { part: Some(part) }));
        sent.map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

impl Write for &Out {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES_MAX)];
        self.send_blocking(Part::Chunk(chunk.to_vec())).map(|()| chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Transfer {
    coordinator: Arc<Coordinator>,
    snapshot: Arc<Snapshot>,
    /// Term in which the blobs were pinned.
    term: u64,
    holdings: Holdings,
    out: Out,
}

impl Transfer {
    async fn run(mut self) -> Result<(), Error> {
        let this = spawn_blocking(move || self.send_files().map(|()| self)).await??;
        let mut lost = BTreeSet::new();
        for (&blob, &bytes) in &this.snapshot.blobs {
            let offset = this.holdings.offset(blob, bytes);
            this.out.send(entry("", (blob, bytes), offset, 0)).await?;
            let Some(offset) = offset.filter(|offset| *offset < bytes) else { continue };
            if let Err(status) = this.send_blob(blob, offset, bytes).await {
                // After a change of the leader, the blob may have been collected.
                this.coordinator.node.read_barrier().await?;
                if this.coordinator.node.status().term != this.term {
                    return Err(ProposeError::NotLeader.into());
                }
                this.out.send(Part::Lost(status.message().into())).await?;
                lost.insert(blob);
            }
        }
        let snapshot = Arc::clone(&this.snapshot);
        let end = move || {
            let state = &snapshot.fleet.state;
            let jobs_affected = jobs_with(state, &lost).into_iter().map(|job| job.0).collect();
            v1::BackupEnd { jobs_affected, jobs: state.jobs().map(|job| job.id.0).collect() }
        };
        this.out.send(Part::End(spawn_blocking(end).await?)).await
    }

    async fn send_blob(&self, blob: BlobHash, mut offset: u64, bytes: u64) -> Result<(), Status> {
        let mut chunks = self.coordinator.read_blob(blob, (offset, bytes - offset), ()).await?;
        while offset < bytes {
            let short = || Status::data_loss(format!("it ends after {offset} of {bytes} bytes"));
            let chunk = chunks.try_next().await?.ok_or_else(short)?.bytes;
            offset += chunk.len() as u64;
            self.out.send(Part::Chunk(chunk)).await?;
        }
        Ok(())
    }

    /// Sends all parts before the blobs. Blocks.
    fn send_files(&mut self) -> Result<(), BlobError> {
        let coordinator = Arc::clone(&self.coordinator);
        let failed = |name: &str| {
            let path = coordinator.folder.join(name);
            move |source| BlobError::Io { action: "back up", path, source }
        };
        self.send_state().map_err(failed(""))?;
        // `notified` is first, so that it is hardly later than the state.
        for file in list_files(&coordinator).map_err(failed(""))?.into_iter().rev() {
            if !matches!(file, CopiedFile::Job(job, _) if self.snapshot.fleet.state.job(job).is_none())
            {
                self.send_file(&file).map_err(|source| failed(&file.to_string())(source))?;
            }
        }
        Ok(())
    }

    fn send_state(&mut self) -> io::Result<()> {
        let snapshot = Arc::clone(&self.snapshot);
        let Snapshot { fleet, blobs, taken_ms, .. } = &*snapshot;
        let lacked = |(blob, bytes): (&BlobHash, &u64)| {
            self.holdings.offset(*blob, *bytes).map_or(0, |offset| bytes - offset)
        };
        self.out.send_blocking(Part::Start(v1::BackupStart {
            cluster: self.coordinator.cluster.clone(),
            protocol: PROTOCOL,
            point: Some(history::to_wire(fleet.state.point())),
            taken_ms: *taken_ms,
            jobs: fleet.state.jobs().count() as u64,
            blob_bytes: blobs.iter().map(lacked).sum(),
        }))?;
        // The state is encoded twice, and is never whole in memory.
        let mut hashing = BufWriter::with_capacity(CHUNK_BYTES_MAX, blake3::Hasher::new());
        fleet.write(&mut hashing)?;
        let hasher = hashing.into_inner().map_err(io::Error::from)?;
        self.send_content(STATE, (hash_of(&hasher), hasher.count()), 0, |to| fleet.write(to))?;

        if !has_logins(&fleet.state) {
            return Ok(());
        }
        let texts: [String; 2] = self.coordinator.security.authority.export().into();
        AUTHORITY.into_iter().zip(texts).try_for_each(|(name, text)| {
            let content = (BlobHash(blake3::hash(text.as_bytes()).into()), text.len() as u64);
            self.send_content(name, content, 0, |to| to.write_all(text.as_bytes()))
        })
    }

    /// Sends the bytes that a file has when it is opened. Its writers only append to it or replace
    /// it, so these stay the same.
    fn send_file(&mut self, copied: &CopiedFile) -> io::Result<()> {
        let Some(mut file) = open(&self.coordinator, copied)? else { return Ok(()) };
        let (name, metadata) = (copied.to_string(), file.metadata()?);
        let (bytes, stamp) = (metadata.len(), stamp(&name, &metadata));
        let hash = match self.holdings.unchanged(stamp, bytes) {
            Some(hash) => hash,
            None => hash_of(blake3::Hasher::new().update_reader((&file).take(bytes))?),
        };
        self.send_content(&name, (hash, bytes), stamp, |to| {
            file.rewind()?;
            match io::copy(&mut file.take(bytes), to)? == bytes {
                true => Ok(()),
                false => Err(ErrorKind::UnexpectedEof.into()),
            }
        })
    }

    /// Sends an entry, and then what `write` writes, unless the client has it.
    fn send_content(
        &mut self,
        name: &str,
        (hash, bytes): (BlobHash, u64),
        stamp: u64,
        write: impl FnOnce(&mut BufWriter<&Out>) -> io::Result<()>,
    ) -> io::Result<()> {
        let offset = self.holdings.offset(hash, bytes).map(|_| 0);
        self.out.send_blocking(entry(name, (hash, bytes), offset, stamp))?;
        if offset.is_none() {
            return Ok(());
        }
        self.holdings.insert(hash, bytes);
        let mut chunks = BufWriter::with_capacity(CHUNK_BYTES_MAX.min(bytes as usize), &self.out);
        write(&mut chunks)?;
        chunks.flush()
    }
}

fn entry(name: &str, (hash, bytes): (BlobHash, u64), offset: Option<u64>, stamp: u64) -> Part {
    Part::Entry(v1::BackupEntry { name: name.into(), hash: hash.0.to_vec(), bytes, offset, stamp })
}

/// Opens a file. Returns `None` if it was removed.
fn open(coordinator: &Coordinator, file: &CopiedFile) -> io::Result<Option<File>> {
    if let CopiedFile::Audit { member, began_ms } = file
        && member.0 == coordinator.node.id()
        && let Some(own) = coordinator.security.audit.edit(*began_ms, |path| File::open(path))?
    {
        return Ok(Some(own));
    }
    found(File::open(coordinator.folder.join(file.to_string())))
}

/// Returns a number that changes when a file is written or replaced.
fn stamp(name: &str, metadata: &Metadata) -> u64 {
    let version = (name, metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec());
    let hash = blake3::hash(format!("{version:?}").as_bytes());
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}
