//! Storage for raft: log entries, votes and the snapshot.
//!
//! Entries since the last snapshot are also in memory, so reading them needs no disk access. The
//! snapshot itself is only on disk. Related changes are written in one batch.

use std::collections::VecDeque;

use protobuf::Message as _;
use raft::prelude::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, util};
use serde::{Deserialize, Serialize};

use super::{KeyValue, StorageError, Write, record};

const IDENTITY: &[u8] = b"m/identity";
const HARD_STATE: &[u8] = b"m/hard-state";
const CONF_STATE: &[u8] = b"m/conf-state";
const SNAPSHOT: &[u8] = b"m/snapshot";

fn entry_key(index: u64) -> Vec<u8> {
    [b"e", &index.to_be_bytes()[..]].concat()
}

fn snapshot_key(index: u64) -> Vec<u8> {
    [b"s", &index.to_be_bytes()[..]].concat()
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

/// Version of the data in the log and its snapshots. Older ones are migrated at the start.
const FORMAT: u32 = 3;

/// Identity as it is stored, with the format of everything else in the store.
#[derive(Serialize, Deserialize)]
struct StoredIdentity {
    #[serde(flatten)]
    identity: Identity,
    /// Absent in stores of format 1.
    #[serde(default)]
    format: u32,
}

#[derive(Debug)]
pub(crate) struct Log<S> {
    store: S,
    identity: Identity,
    format: u32,
    /// Its commit index may be newer than the one on disk. The next batch writes it.
    hard_state: HardState,
    conf_state: ConfState,
    snapshot: SnapshotMetadata,
    snapshot_bytes: usize,
    /// Entries from `snapshot.index + 1` on, without gaps.
    entries: VecDeque<Entry>,
    entry_bytes: usize,
    /// Writes that failed because the disk was full; empty otherwise.
    unwritten: Vec<Write>,
}

impl<S: KeyValue> Log<S> {
    /// Reads the log, which may have an older format. Returns the store as an inner error if it is
    /// empty.
    pub(crate) fn open(store: S) -> Result<Result<Self, S>, StorageError> {
        let Some(identity) = record::get(&store, IDENTITY)? else {
            return Ok(Err(store));
        };
        let StoredIdentity { identity, format } = serde_json::from_slice(&identity)
            .map_err(|error| store.damaged(format!("its identity: {error}")))?;
        if format > FORMAT {
            return Err(store.other_format(format, FORMAT));
        }
        let hard_state: HardState = message(&store, HARD_STATE)?;
        let conf_state: ConfState = message(&store, CONF_STATE)?;
        let snapshot: SnapshotMetadata = message(&store, SNAPSHOT)?;
        let snapshot_bytes = record::get(&store, &snapshot_key(snapshot.index))?
            .ok_or_else(|| store.damaged(format!("snapshot {} is missing", snapshot.index)))?
            .len();
        let mut entries = VecDeque::new();
        let mut entry_bytes = 0;
        for (key, bytes) in record::scan(&store, b"e")? {
            let entry = Entry::parse_from_bytes(&bytes)
                .map_err(|error| store.damaged(format!("entry: {error}")))?;
            let expected = snapshot.index + 1 + entries.len() as u64;
            if key != entry_key(expected) || entry.index != expected {
                return Err(
                    store.damaged(format!("entry {} where {expected} belongs", entry.index))
                );
            }
            entry_bytes += bytes.len();
            entries.push_back(entry);
        }
        let last = snapshot.index + entries.len() as u64;
        if !(snapshot.index..=last).contains(&hard_state.commit) {
            return Err(store.damaged(format!(
                "committed up to {}, but the log holds {} to {last}",
                hard_state.commit,
                snapshot.index + 1
            )));
        }
        Ok(Ok(Self {
            store,
            identity,
            format: format.max(1),
            hard_state,
            conf_state,
            snapshot,
            snapshot_bytes,
            entries,
            entry_bytes,
            unwritten: Vec::new(),
        }))
    }

    /// Creates a cluster of `voters` in an empty store. The log starts with a snapshot of the empty
    /// state, so that nodes that join later also start from a snapshot.
    pub(crate) fn bootstrap(
        store: S,
        identity: Identity,
        voters: &[u64],
        state: &[u8],
    ) -> Result<Self, StorageError> {
        let conf_state = ConfState::from((voters.to_vec(), Vec::new()));
        let hard_state = HardState { term: 1, commit: 1, ..HardState::default() };
        Self::create(store, identity, (hard_state, conf_state), 1, state)
    }

    /// Creates a log in an empty store that continues this one, in today's format. `state` is the
    /// state after all entries.
    pub(crate) fn continue_in(&self, store: S, state: &[u8]) -> Result<Self, StorageError> {
        let hard_state = HardState { commit: self.last(), ..self.hard_state.clone() };
        let term = self.entries.back().map_or(self.snapshot.term, |entry| entry.term);
        Self::create(
            store,
            self.identity.clone(),
            (hard_state, self.conf_state.clone()),
            term,
            state,
        )
    }

    /// Writes a log that has only a snapshot, at the commit index and of `term`, in one batch.
    fn create(
        mut store: S,
        identity: Identity,
        (hard_state, conf_state): (HardState, ConfState),
        term: u64,
        state: &[u8],
    ) -> Result<Self, StorageError> {
        let index = hard_state.commit;
        let mut snapshot = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        snapshot.set_conf_state(conf_state.clone());

        let mut batch = Vec::new();
        let stored = StoredIdentity { identity, format: FORMAT };
        let text = serde_json::to_vec(&stored).map_err(|e| store.damaged(e.to_string()))?;
        let StoredIdentity { identity, .. } = stored;
        record::put(&mut batch, IDENTITY, &text);
        put_message(&mut batch, HARD_STATE, &hard_state);
        put_message(&mut batch, CONF_STATE, &conf_state);
        put_message(&mut batch, SNAPSHOT, &snapshot);
        record::put(&mut batch, &snapshot_key(index), state);
        store.write(&batch)?;
        Ok(Self {
            store,
            identity,
            format: FORMAT,
            hard_state,
            conf_state,
            snapshot,
            snapshot_bytes: state.len(),
            entries: VecDeque::new(),
            entry_bytes: 0,
            unwritten: Vec::new(),
        })
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn format(&self) -> u32 {
        self.format
    }

    /// Returns the commands after the snapshot.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &[u8]> {
        let normal = self.entries.iter().filter(|it| it.get_entry_type() == EntryType::EntryNormal);
        normal.map(|entry| &entry.data[..]).filter(|data| !data.is_empty())
    }

    pub(crate) fn snapshot_index(&self) -> u64 {
        self.snapshot.index
    }

    /// Returns the index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.snapshot.index + self.entries.len() as u64
    }

    /// Returns the size in bytes of all entries since the snapshot.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Returns the size in bytes of the last snapshot.
    pub(crate) fn snapshot_bytes(&self) -> usize {
        self.snapshot_bytes
    }

    /// Reads the state of the last snapshot.
    pub(crate) fn snapshot_data(&self) -> Result<Vec<u8>, StorageError> {
        let index = self.snapshot.index;
        record::get(&self.store, &snapshot_key(index))?
            .ok_or_else(|| self.store.damaged(format!("snapshot {index} is missing")))
    }

    /// Sets the commit index. It is durable after the next write.
    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.hard_state.commit = commit;
    }

    fn write(&mut self, batch: Vec<Write>) -> Result<(), StorageError> {
        self.unwritten = batch;
        self.retry_write()
    }

    /// Repeats a write that failed with [`StorageError::Full`]. No other write is allowed before it
    /// succeeds.
    pub(crate) fn retry_write(&mut self) -> Result<(), StorageError> {
        self.store.write(&self.unwritten)?;
        self.unwritten = Vec::new();
        Ok(())
    }

    /// Writes everything of a raft `Ready` that must be durable before its messages are sent, in
    /// one batch.
    pub(crate) fn persist(
        &mut self,
        snapshot: Option<&Snapshot>,
        entries: Vec<Entry>,
        hard_state: Option<&HardState>,
    ) -> Result<(), StorageError> {
        let mut batch = Vec::new();
        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state.clone();
        }
        if let Some(snapshot) = snapshot {
            let metadata = snapshot.get_metadata().clone();
            self.conf_state = metadata.get_conf_state().clone();
            self.hard_state.commit = self.hard_state.commit.max(metadata.index);
            put_message(&mut batch, CONF_STATE, &self.conf_state);
            self.replace_snapshot(&mut batch, metadata, &snapshot.data, usize::MAX);
        }
        if let Some(first) = entries.first() {
            let kept = first.index.saturating_sub(self.snapshot.index + 1);
            while self.entries.len() as u64 > kept {
                self.drop_entry(&mut batch, VecDeque::pop_back);
            }
            for entry in entries {
                let bytes = encode(&entry);
                record::put(&mut batch, &entry_key(entry.index), &bytes);
                self.entry_bytes += bytes.len();
                self.entries.push_back(entry);
            }
        }
        put_message(&mut batch, HARD_STATE, &self.hard_state);
        self.write(batch)
    }

    /// Replaces the log up to `index` with a snapshot of the state at `index`.
    pub(crate) fn compact(&mut self, index: u64, state: &[u8]) -> Result<(), StorageError> {
        let term = self.term(index).map_err(|error| {
            self.store.damaged(format!("cannot compact up to {index}: {error}"))
        })?;
        let mut metadata = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        metadata.set_conf_state(self.conf_state.clone());
        let mut batch = Vec::new();
        let dropped = (index - self.snapshot.index) as usize;
        self.replace_snapshot(&mut batch, metadata, state, dropped);
        put_message(&mut batch, HARD_STATE, &self.hard_state);
        self.write(batch)
    }

    /// Stores the members of the cluster.
    pub(crate) fn set_conf_state(&mut self, conf_state: ConfState) -> Result<(), StorageError> {
        let mut batch = Vec::new();
        put_message(&mut batch, CONF_STATE, &conf_state);
        self.conf_state = conf_state;
        self.write(batch)
    }

    fn replace_snapshot(
        &mut self,
        batch: &mut Vec<Write>,
        metadata: SnapshotMetadata,
        state: &[u8],
        dropped: usize,
    ) {
        record::remove(batch, &snapshot_key(self.snapshot.index), self.snapshot_bytes);
        for _ in 0..dropped.min(self.entries.len()) {
            self.drop_entry(batch, VecDeque::pop_front);
        }
        put_message(batch, SNAPSHOT, &metadata);
        record::put(batch, &snapshot_key(metadata.index), state);
        self.snapshot_bytes = state.len();
        self.snapshot = metadata;
    }

    fn drop_entry(
        &mut self,
        batch: &mut Vec<Write>,
        pop: fn(&mut VecDeque<Entry>) -> Option<Entry>,
    ) {
        if let Some(entry) = pop(&mut self.entries) {
            let bytes = encode(&entry).len();
            self.entry_bytes -= bytes;
            record::remove(batch, &entry_key(entry.index), bytes);
        }
    }
}

fn encode(message: &impl protobuf::Message) -> Vec<u8> {
    // Cannot fail: protobuf 2 returns an error for missing required fields, and raft's messages
    // (proto3) have none.
    message.write_to_bytes().unwrap_or_default()
}

fn put_message(batch: &mut Vec<Write>, key: &[u8], message: &impl protobuf::Message) {
    record::put(batch, key, &encode(message));
}

fn message<M: protobuf::Message>(store: &impl KeyValue, key: &[u8]) -> Result<M, StorageError> {
    let name = String::from_utf8_lossy(key);
    let bytes =
        record::get(store, key)?.ok_or_else(|| store.damaged(format!("`{name}` is missing")))?;
    M::parse_from_bytes(&bytes).map_err(|error| store.damaged(format!("`{name}`: {error}")))
}

impl<S: KeyValue> Storage for Log<S> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let first = self.snapshot.index + 1;
        if low < first {
            return Err(raft::StorageError::Compacted.into());
        }
        if high > first + self.entries.len() as u64 {
            return Err(raft::StorageError::Unavailable.into());
        }
        let range = (low - first) as usize..(high - first) as usize;
        let mut entries: Vec<Entry> = self.entries.range(range).cloned().collect();
        util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.snapshot.index) {
            None => Err(raft::StorageError::Compacted.into()),
            Some(0) => Ok(self.snapshot.term),
            Some(ahead) => self
                .entries
                .get(ahead as usize - 1)
                .map(|entry| entry.term)
                .ok_or_else(|| raft::StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.snapshot.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        if self.snapshot.index < request_index {
            return Err(raft::StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let data =
            self.snapshot_data().map_err(|error| raft::StorageError::Other(Box::new(error)))?;
        let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
        snapshot.set_metadata(self.snapshot.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Database;
    use super::*;

    #[test]
    fn data_of_a_newer_format_is_refused_with_the_way_out() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = Database::open(folder.path()).unwrap();
        let mut batch = Vec::new();
        record::put(&mut batch, IDENTITY, br#"{"cluster":"lab","node":1,"format":4}"#);
        store.write(&batch).unwrap();
        let error = Log::open(store).unwrap_err().to_string();
        assert!(error.contains("has format 4, expected at most 3"), "{error}");
        assert!(error.contains("Start that version"), "{error}");
    }
}
