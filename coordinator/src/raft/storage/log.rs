//! Storage for raft: log entries, votes, and the description of the snapshot.
//!
//! ```text
//!   base ◀── tail, for followers ──▶ snapshot ◀── replayed at a start ──▶ last
//! ```
//!
//! All entries are also in memory, so reading them needs no disk access. Changes are staged, and
//! [`Log::sync`] writes them in one batch.

use std::collections::VecDeque;

use fleetune_shared::protocol::PROTOCOL;
use protobuf::Message as _;
use raft::prelude::{Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::format::require_known;
use super::{KeyValue, StorageError, Write, record};
use crate::raft::lineage::Lineage;
use crate::raft::members::Members;

const IDENTITY: &[u8] = b"m/identity";
const HARD_STATE: &[u8] = b"m/hard-state";
const START: &[u8] = b"m/start";
/// Version 0.3.0 neither writes nor updates it.
const LINEAGE: &[u8] = b"m/lineage";
/// Key of the snapshot's index and term before format 4.
const OLD_SNAPSHOT: &[u8] = b"m/snapshot";

fn entry_key(index: u64) -> Vec<u8> {
    [b"e", &index.to_be_bytes()[..]].concat()
}

/// Identity of a node. It is created once per folder, so a node with an emptied folder is a new
/// node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Id of the cluster, which all its nodes share.
    pub(crate) cluster: String,
    /// Never 0.
    pub(crate) node: u64,
}

/// Oldest format that is read in place. Older ones are migrated at the start.
const FORMAT_MIN: u32 = 4;

/// Identity as it is stored, with the format of everything else in the store.
#[derive(Serialize, Deserialize)]
struct StoredIdentity {
    #[serde(flatten)]
    identity: Identity,
    /// Protocol number of the newest version that has written to the store, or at most [`FORMAT_MIN`] from
    /// versions without one. Absent in stores of format 1.
    #[serde(default)]
    format: u32,
}

/// Description of a snapshot, whose state is in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    /// Last entry that it contains; 0 for a node that has joined and has no snapshot yet.
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Size of the file.
    pub(crate) bytes: u64,
    /// Members after that entry.
    pub(crate) members: Members,
}

/// Snapshot and compaction point of a log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Start {
    snapshot: StoredSnapshot,
    /// Index and term of the last entry that was dropped. It is not after the snapshot.
    base: (u64, u64),
}

impl From<StoredSnapshot> for Start {
    fn from(snapshot: StoredSnapshot) -> Self {
        Self { base: (snapshot.index, snapshot.term), snapshot }
    }
}

#[derive(Debug)]
pub(crate) struct Log<S> {
    store: S,
    identity: Identity,
    format: u32,
    /// Its commit index may be newer than the one on disk. The next batch writes it.
    hard_state: HardState,
    /// Commit index that was staged last.
    staged_commit: u64,
    start: Start,
    /// Size of its record, which another version may have encoded with further keys.
    start_bytes: usize,
    /// Lineage as it was stored with a snapshot.
    lineage: Lineage,
    /// Entries after the base, without gaps.
    entries: VecDeque<Entry>,
    bytes_since_snapshot: u64,
    staged: Vec<Write>,
}

impl<S: KeyValue> Log<S> {
    /// Reads the log, which may have an older format. Returns the store as an inner error if it is
    /// empty.
    pub(crate) fn open(store: S) -> Result<Result<Self, S>, StorageError> {
        if record::get(&store, IDENTITY)?.is_none() {
            return Ok(Err(store));
        }
        let StoredIdentity { identity, format } = json(&store, IDENTITY)?;
        require_known(store.folder(), format)?;
        let hard_state: HardState = message(&store, HARD_STATE)?;
        let start: Start = if format >= FORMAT_MIN {
            json(&store, START)?
        } else {
            let SnapshotMetadata { index, term, .. } = message(&store, OLD_SNAPSHOT)?;
            StoredSnapshot { index, term, ..StoredSnapshot::default() }.into()
        };
        let mut entries = VecDeque::new();
        for (key, bytes) in record::scan(&store, b"e")? {
            let entry = Entry::parse_from_bytes(&bytes)
                .map_err(|error| store.damaged(format!("entry: {error}")))?;
            let expected = start.base.0 + 1 + entries.len() as u64;
            if key != entry_key(expected) || entry.index != expected {
                return Err(
                    store.damaged(format!("entry {} where {expected} belongs", entry.index))
                );
            }
            entries.push_back(entry);
        }
        let (first, last) = (start.snapshot.index, start.base.0 + entries.len() as u64);
        if !(first..=last).contains(&hard_state.commit) {
            return Err(store.damaged(format!(
                "committed up to {}, but the log holds {} to {last}",
                hard_state.commit,
                first + 1
            )));
        }
        let lineage = record::get(&store, LINEAGE)?.map(|_| json(&store, LINEAGE)).transpose()?;
        let start_bytes = record::get(&store, START)?.map_or(0, |stored| stored.len());
        let (format, bytes_since_snapshot, mut staged) = (format.max(1), 0, Vec::new());
        // The first write of this version also keeps earlier versions from opening the store.
        if (FORMAT_MIN..PROTOCOL).contains(&format) {
            let stored = StoredIdentity { identity: identity.clone(), format: PROTOCOL };
            record::put(&mut staged, IDENTITY, &to_json(&stored));
        }
        let mut log = Self {
            store,
            identity,
            format,
            staged_commit: hard_state.commit,
            hard_state,
            start,
            start_bytes,
            lineage: lineage.unwrap_or_default(),
            entries,
            bytes_since_snapshot,
            staged,
        };
        log.count_bytes();
        Ok(Ok(log))
    }

    /// Writes a log that has only a snapshot, whose file must be durable, to an empty store. With
    /// the default snapshot, the node waits for one from its leader.
    pub(crate) fn create(
        store: S,
        identity: Identity,
        snapshot: StoredSnapshot,
    ) -> Result<Self, StorageError> {
        let mut staged = Vec::new();
        let stored = StoredIdentity { identity, format: PROTOCOL };
        record::put(&mut staged, IDENTITY, &to_json(&stored));
        let (term, commit) = (snapshot.term, snapshot.index);
        let mut log = Self {
            store,
            identity: stored.identity,
            format: PROTOCOL,
            hard_state: HardState { term, commit, ..HardState::default() },
            staged_commit: commit,
            start: Start::default(),
            start_bytes: 0,
            lineage: Lineage::default(),
            entries: VecDeque::new(),
            bytes_since_snapshot: 0,
            staged,
        };
        log.set_start(snapshot.into());
        log.sync().map(|()| log)
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the format, if it needs a migration.
    pub(crate) fn old_format(&self) -> Option<u32> {
        (self.format < FORMAT_MIN).then_some(self.format)
    }

    /// Reads the state of the snapshot from a store of an old format, which had no files.
    pub(crate) fn old_snapshot(&self) -> Result<Vec<u8>, StorageError> {
        let index = self.start.snapshot.index;
        record::get(&self.store, &[b"s", &index.to_be_bytes()[..]].concat())?
            .ok_or_else(|| self.store.damaged(format!("snapshot {index} is missing")))
    }

    pub(crate) fn snapshot(&self) -> &StoredSnapshot {
        &self.start.snapshot
    }

    pub(crate) fn since_snapshot(&self) -> impl Iterator<Item = &Entry> {
        self.entries.range((self.start.snapshot.index - self.start.base.0) as usize..)
    }

    /// Returns the lineage of all entries, and of the dropped ones as far as it is known.
    pub(crate) fn lineage(&self) -> Lineage {
        let (base, term) = self.start.base;
        let has_gap = self.lineage.last < base;
        let mut lineage = if has_gap { Lineage::at(base, term) } else { self.lineage.clone() };
        lineage.append(self.entries.iter().skip((lineage.last - base) as usize));
        lineage
    }

    /// Stages the part of the log's lineage that the snapshot contains.
    pub(crate) fn stage_lineage(&mut self, lineage: &Lineage) {
        record::remove(&mut self.staged, LINEAGE, to_json(&self.lineage).len());
        self.lineage = lineage.up_to(self.start.snapshot.index);
        record::put(&mut self.staged, LINEAGE, &to_json(&self.lineage));
    }

    /// Returns the commands after the snapshot.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        let normal = self.since_snapshot().filter(|it| it.entry_type == EntryType::EntryNormal);
        normal.map(|entry| &entry.data[..]).filter(|data| !data.is_empty())
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.start.base.0 + self.entries.len() as u64
    }

    /// Returns the highest term that the node has seen.
    pub(crate) fn current_term(&self) -> u64 {
        self.hard_state.term
    }

    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Writes the staged changes. After [`StorageError::Full`] they stay staged.
    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        if !self.staged.is_empty() {
            self.store.write(&self.staged)?;
            self.staged = Vec::new();
        }
        Ok(())
    }

    /// Sets the term, the vote and the commit index, without staging them.
    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Sets the commit index, without staging it.
    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.hard_state.commit = commit;
    }

    /// Stages the commit index, unless one of at least `commit` was staged.
    pub(crate) fn stage_commit(&mut self, commit: u64) {
        if self.staged_commit < commit {
            self.stage_hard_state();
        }
    }

    pub(crate) fn stage_hard_state(&mut self) {
        self.staged_commit = self.hard_state.commit;
        record::put(&mut self.staged, HARD_STATE, &encode(&self.hard_state));
    }

    /// Stages consecutive entries. They replace those from the index of the first one on.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        if first <= self.last() {
            self.drop_entries((first - self.start.base.0 - 1) as usize..self.entries.len());
            self.count_bytes();
        }
        for entry in entries {
            let bytes = encode(&entry);
            record::put(&mut self.staged, &entry_key(entry.index), &bytes);
            self.bytes_since_snapshot += bytes.len() as u64;
            self.entries.push_back(entry);
        }
    }

    /// Stages a snapshot of the leader in place of the whole log.
    pub(crate) fn install(&mut self, snapshot: StoredSnapshot) {
        self.drop_entries(0..self.entries.len());
        self.set_start(snapshot.into());
    }

    /// Stages a snapshot of applied entries, and drops them except for a tail of at most this many
    /// entries and bytes. Ignores a snapshot that one of the leader has overtaken.
    pub(crate) fn compact(&mut self, snapshot: StoredSnapshot, (entries, bytes): (u64, u64)) {
        if snapshot.index < self.start.snapshot.index {
            return;
        }
        let contained = (snapshot.index - self.start.base.0) as usize;
        let tail = self.entries.range(..contained).rev().take(entries as usize);
        let dropped = contained - within(tail, bytes).count();
        let last_dropped = dropped.checked_sub(1).map(|at| &self.entries[at]);
        let base = last_dropped.map_or(self.start.base, |entry| (entry.index, entry.term));
        self.drop_entries(0..dropped);
        self.set_start(Start { snapshot, base });
    }

    fn set_start(&mut self, start: Start) {
        let encoded = to_json(&start);
        record::remove(&mut self.staged, START, self.start_bytes);
        record::put(&mut self.staged, START, &encoded);
        self.start_bytes = encoded.len();
        self.hard_state.commit = self.hard_state.commit.max(start.snapshot.index);
        self.stage_hard_state();
        self.start = start;
        self.count_bytes();
    }

    fn drop_entries(&mut self, range: std::ops::Range<usize>) {
        for entry in self.entries.drain(range) {
            record::remove(&mut self.staged, &entry_key(entry.index), size(&entry) as usize);
        }
    }

    fn count_bytes(&mut self) {
        self.bytes_since_snapshot = self.since_snapshot().map(size).sum();
    }
}

/// Returns the size of an encoded entry.
fn size(entry: &Entry) -> u64 {
    entry.compute_size().into()
}

/// Returns the first entries that have at most `bytes` bytes together.
fn within<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    bytes: u64,
) -> impl Iterator<Item = &'a Entry> {
    entries.scan(bytes, |left, entry| {
        *left = left.checked_sub(size(entry))?;
        Some(entry)
    })
}

fn encode(message: &impl protobuf::Message) -> Vec<u8> {
    // Cannot fail: protobuf 2 returns an error for missing required fields, and raft's messages
    // (proto3) have none.
    message.write_to_bytes().unwrap_or_default()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    // Cannot fail: the values are text, integers, and maps with integers as keys.
    serde_json::to_vec(value).unwrap_or_default()
}

fn read<T, E: std::fmt::Display>(
    store: &impl KeyValue,
    key: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, StorageError> {
    let name = String::from_utf8_lossy(key);
    let bytes =
        record::get(store, key)?.ok_or_else(|| store.damaged(format!("`{name}` is missing")))?;
    decode(&bytes).map_err(|error| store.damaged(format!("`{name}`: {error}")))
}

fn message<M: protobuf::Message>(store: &impl KeyValue, key: &[u8]) -> Result<M, StorageError> {
    read(store, key, M::parse_from_bytes)
}

fn json<T: DeserializeOwned>(store: &impl KeyValue, key: &[u8]) -> Result<T, StorageError> {
    read(store, key, |bytes| serde_json::from_slice(bytes))
}

impl<S: KeyValue> Storage for Log<S> {
    /// Returns the members of the snapshot, because a start replays the changes after it.
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.start.snapshot.members.conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let first = self.start.base.0 + 1;
        if low < first {
            return Err(raft::StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(raft::StorageError::Unavailable.into());
        }
        let asked = self.entries.range((low - first) as usize..(high - first) as usize);
        // Raft expects one entry even if it is too large.
        let count = within(asked.clone(), max_size.into().unwrap_or(u64::MAX)).count().max(1);
        Ok(asked.take(count).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.start.base.0) {
            None => Err(raft::StorageError::Compacted.into()),
            Some(0) => Ok(self.start.base.1),
            Some(ahead) => self
                .entries
                .get(ahead as usize - 1)
                .map(|entry| entry.term)
                .ok_or_else(|| raft::StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the snapshot with the members as its data. The state travels apart, as a file.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let StoredSnapshot { index, term, ref members, .. } = self.start.snapshot;
        // The receiver would discard a snapshot from before it joined. A new one is on its way.
        if index < request_index || members.get(to).is_none() {
            return Err(raft::StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(members.conf_state());
        let mut snapshot = Snapshot { data: to_json(members).into(), ..Snapshot::default() };
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::Database;
    use super::*;

    /// Creates a log in `folder` as a version with this format would.
    fn create(folder: &Path, format: u32) {
        let identity = Identity { cluster: "lab".into(), node: 1 };
        let store = Database::open(folder).unwrap();
        let mut log = Log::create(store, identity.clone(), StoredSnapshot::default()).unwrap();
        record::put(&mut log.staged, IDENTITY, &to_json(&StoredIdentity { identity, format }));
        log.sync().unwrap();
    }

    fn open(folder: &Path) -> Result<Log<Database>, StorageError> {
        Log::open(Database::open(folder)?).map(|log| log.unwrap())
    }

    #[test]
    fn data_of_a_newer_format_is_refused_whatever_the_file_beside_it_says() {
        let folder = tempfile::tempdir().unwrap();
        create(folder.path(), PROTOCOL + 1);
        let pairs = || Database::open(folder.path()).unwrap().scan(b"").unwrap();
        let before = pairs();
        let error = open(folder.path()).unwrap_err().to_string();
        let expected = format!("has format {}, expected at most {PROTOCOL}", PROTOCOL + 1);
        assert!(error.contains(&expected) && error.contains("Start that version"), "{error}");
        assert_eq!(pairs(), before);
    }

    #[test]
    fn the_first_write_gives_older_data_the_number_of_this_version() {
        let folder = tempfile::tempdir().unwrap();
        create(folder.path(), FORMAT_MIN);
        assert_eq!(open(folder.path()).unwrap().old_format(), None);
        let mut log = open(folder.path()).unwrap();
        assert_eq!(log.format, FORMAT_MIN);
        log.sync().unwrap();
        drop(log);
        assert_eq!(open(folder.path()).unwrap().format, PROTOCOL);
    }
}
