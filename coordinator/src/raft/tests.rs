//! Durability of the log: acknowledged commands survive restarts, damage and a full disk.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fleetune_shared::ByteSize;
use raft::prelude::{Entry, HardState};
use raft::{GetEntriesContext, Storage};
use tempfile::TempDir;
use tokio::sync::mpsc as tokio_mpsc;

use super::storage::{
    Database, Identity, KeyValue, Log, Pair, SnapshotFolder, StorageError, StoredSnapshot, Write,
    create_log,
};
use super::{
    Ended, Event, Machine, MachineError, Members, Node, NodeError, NodeSettings, Profile, Proposal,
    ProposeError,
};
use crate::peers::Links;

/// State machine that records its commands. It cannot decode `?`.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Notebook(Vec<String>);

impl Machine for Notebook {
    type Command = String;
    type Reply = usize;
    type Effect = String;

    fn read(entry: &[u8]) -> Result<String, MachineError> {
        match &*String::from_utf8_lossy(entry) {
            "?" => Err(MachineError("`?` is no command".into())),
            line => Ok(line.to_owned()),
        }
    }

    fn apply(&mut self, line: String) -> (usize, Vec<String>) {
        self.0.push(line.clone());
        (self.0.len(), vec![line])
    }

    fn write(&self, mut to: impl std::io::Write) -> std::io::Result<()> {
        to.write_all(self.0.join("\n").as_bytes())
    }

    fn restore(from: impl std::io::Read) -> Result<Self, MachineError> {
        Ok(Self(std::io::read_to_string(from).unwrap().lines().map(str::to_owned).collect()))
    }
}

fn open_log(folder: &Path) -> Result<Log<Database>, StorageError> {
    let identity = Identity { cluster: "lab".into(), node: 1 };
    let members = Members::founded_by(1, Profile::default());
    Log::open(Database::open(folder)?)?
        .or_else(|empty| create_log(empty, (identity, members), (1, 1), &Notebook::default()))
}

pub(super) fn quick() -> NodeSettings {
    NodeSettings { tick: Duration::from_millis(10), ..NodeSettings::default() }
}

pub(super) struct Running {
    pub(super) node: Node<Notebook>,
    ended: Ended,
    events: tokio_mpsc::UnboundedReceiver<Event<String>>,
}

impl Running {
    pub(super) fn start(folder: &Path, settings: &NodeSettings) -> Self {
        Self::with_log(open_log(folder).unwrap(), folder, settings).unwrap()
    }

    fn with_log(
        log: Log<impl KeyValue>,
        folder: &Path,
        settings: &NodeSettings,
    ) -> Result<Self, NodeError> {
        let (sender, events) = tokio_mpsc::unbounded_channel();
        let snapshots = SnapshotFolder::open(folder)?;
        let (node, ended) = Node::start(log, snapshots, Links::default(), settings, sender)?;
        Ok(Self { node, ended, events })
    }

    fn refusal(folder: &Path) -> NodeError {
        Self::with_log(open_log(folder).unwrap(), folder, &quick()).err().expect("it has started")
    }

    pub(super) async fn stop(mut self) -> Result<(), NodeError> {
        self.node.stop();
        self.ended.wait().await
    }

    pub(super) async fn lines(&self) -> Vec<String> {
        self.node.read_barrier().await.unwrap();
        self.node.state().0.clone()
    }
}

#[test]
fn a_batch_is_there_again_after_reopening() {
    let folder = TempDir::new().unwrap();
    let pair = |i: u8| (vec![b'k', i], vec![i; 4096]);
    {
        let mut database = Database::open(folder.path()).unwrap();
        let puts: Vec<_> = (0..50).map(pair).map(|(k, v)| Write::Put(k, v)).collect();
        database.write(&puts).unwrap();
        database.write(&[Write::Delete(vec![b'k', 0])]).unwrap();
    }
    let database = Database::open(folder.path()).unwrap();
    assert_eq!(database.scan(b"k").unwrap(), (1..50).map(pair).collect::<Vec<_>>());
}

#[test]
fn entries_of_any_size_round_trip_and_replace_conflicts() {
    let folder = TempDir::new().unwrap();
    let entry = |index, term, bytes: usize| Entry {
        index,
        term,
        data: vec![index as u8; bytes].into(),
        ..Entry::default()
    };
    let read = |log: &Log<Database>| {
        let last = log.last_index().unwrap();
        log.entries(2, last + 1, None, GetEntriesContext::empty(false)).unwrap()
    };
    let kept = [entry(2, 1, 10), entry(3, 2, 100_000)];
    {
        let mut log = open_log(folder.path()).unwrap();
        persist(&mut log, (2..6).map(|i| entry(i, 1, 10_000)).collect(), 1);
        persist(&mut log, vec![kept[0].clone()], 1);
        persist(&mut log, vec![kept[1].clone()], 3);
        assert_eq!(read(&log), kept);
    }
    let mut log = open_log(folder.path()).unwrap();
    assert_eq!(read(&log), kept);
    assert_eq!(log.initial_state().unwrap().hard_state.commit, 3);

    // A tail of one entry stays, for a follower that lacks only that one.
    let snapshot = StoredSnapshot { index: 3, term: 2, ..log.snapshot().clone() };
    for (tail, first) in [((9, 1 << 20), 2), ((1, 1 << 20), 3), ((9, 99_000), 4)] {
        log.compact(snapshot.clone(), tail);
        log.sync().unwrap();
        drop(log);
        log = open_log(folder.path()).unwrap();
        assert_eq!((log.first_index().unwrap(), log.last_index().unwrap()), (first, 3));
        assert_eq!((log.term(3).unwrap(), log.bytes_since_snapshot()), (2, 0));
        assert_eq!(log.snapshot(), &snapshot);
    }
}

fn persist(log: &mut Log<Database>, entries: Vec<Entry>, commit: u64) {
    log.append(entries);
    log.set_hard_state(HardState { term: 2, commit, ..HardState::default() });
    log.stage_hard_state();
    log.sync().unwrap();
}

fn filled(batches: u64) -> TempDir {
    let folder = TempDir::new().unwrap();
    let mut log = open_log(folder.path()).unwrap();
    for index in 2..2 + batches {
        let entry = Entry { index, term: 1, data: vec![1; 900].into(), ..Entry::default() };
        persist(&mut log, vec![entry], index);
    }
    folder
}

fn sled_file(folder: &Path) -> PathBuf {
    folder.join("sled/db")
}

/// Asserts that a damaged database is refused with an explanation, and does not open as a shorter
/// history.
fn assert_refused(folder: &Path, what: &str) {
    match open_log(folder) {
        Err(error @ StorageError::Damaged { .. }) => {
            assert!(error.to_string().contains("Move the folder aside"), "{what}: {error}");
        }
        Err(error) => panic!("{what}: refused, but not as damaged: {error}"),
        Ok(log) => panic!("{what}: opened with entries up to {:?}", log.last_index()),
    }
}

#[test]
fn a_truncated_database_is_refused() {
    for share in [0.0, 0.1, 0.5, 0.9] {
        let folder = filled(40);
        // The file is cut to a share of its used length.
        let file = OpenOptions::new().write(true).open(sled_file(folder.path())).unwrap();
        let used = used_bytes(&sled_file(folder.path()));
        file.set_len((used as f64 * share) as u64).unwrap();
        assert_refused(folder.path(), &format!("cut to {share}"));
    }
}

/// Returns the length of the file without trailing zeros. sled allocates space in advance.
fn used_bytes(path: &Path) -> usize {
    fs::read(path).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1
}

#[test]
fn a_flipped_bit_never_shortens_history() {
    for share in [0.2, 0.5, 0.8] {
        let folder = filled(40);
        let path = sled_file(folder.path());
        let at = (used_bytes(&path) as f64 * share) as u64;
        let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut bytes = [0; 64];
        file.read_exact_at(&mut bytes, at).unwrap();
        file.write_all_at(&bytes.map(|byte| !byte), at).unwrap();
        // Either the bytes were unused, or the damage is detected.
        match open_log(folder.path()) {
            Ok(log) => {
                assert_eq!(log.last_index().unwrap(), 41, "flipped at {share}");
                let entries = log.entries(2, 42, None, GetEntriesContext::empty(false)).unwrap();
                assert!(entries.iter().all(|e| e.data == vec![1; 900]), "flipped at {share}");
            }
            Err(StorageError::Damaged { .. }) => {}
            Err(error) => panic!("flipped at {share}: refused, but not as damaged: {error}"),
        }
    }
}

#[test]
fn a_lost_database_is_not_taken_for_a_new_one() {
    let folder = filled(3);
    fs::remove_dir_all(folder.path().join("sled")).unwrap();
    assert_refused(folder.path(), "sled's folder removed");
}

#[test]
fn two_processes_never_share_a_database() {
    let folder = TempDir::new().unwrap();
    let _first = open_log(folder.path()).unwrap();
    assert!(matches!(Database::open(folder.path()), Err(StorageError::Locked { .. })));
}

#[tokio::test]
async fn acknowledged_commands_survive_a_restart() {
    let folder = TempDir::new().unwrap();
    let mut running = Running::start(folder.path(), &quick());
    assert_eq!(running.node.propose(b"one".to_vec()).await, Ok(1));
    assert_eq!(running.node.propose(b"two".to_vec()).await, Ok(2));
    assert_eq!(running.events.recv().await, Some(Event::Leading));
    assert_eq!(running.events.recv().await, Some(Event::Applied(vec!["one".into()])));
    running.stop().await.unwrap();

    let mut running = Running::start(folder.path(), &quick());
    assert_eq!(running.lines().await, ["one", "two"]);
    // The commit index of the last command was not durable. No effect reaches the leader twice.
    assert_eq!(running.events.recv().await, Some(Event::Applied(vec!["two".into()])));
    assert_eq!(running.events.recv().await, Some(Event::Leading));
    assert_eq!(running.node.propose(b"three".to_vec()).await, Ok(3));
    assert_eq!(running.events.recv().await, Some(Event::Applied(vec!["three".into()])));
    running.stop().await.unwrap();
}

/// Database whose disk is full while a test sets `is_full`.
struct Shared {
    database: Database,
    is_full: Arc<AtomicBool>,
}

impl KeyValue for Shared {
    fn scan(&self, prefix: &[u8]) -> Result<Vec<Pair>, StorageError> {
        self.database.scan(prefix)
    }

    fn write(&mut self, batch: &[Write]) -> Result<(), StorageError> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(StorageError::Full { path: PathBuf::new(), bytes_free: ByteSize(0) });
        }
        self.database.write(batch)
    }

    fn folder(&self) -> &Path {
        self.database.folder()
    }
}

#[tokio::test]
async fn on_a_full_disk_the_state_can_be_read_and_changes_wait_for_space() {
    let folder = TempDir::new().unwrap();
    let is_full = Arc::new(AtomicBool::new(false));
    drop(open_log(folder.path()).unwrap());
    let database = Database::open(folder.path()).unwrap();
    let store = Shared { database, is_full: Arc::clone(&is_full) };
    let Ok(log) = Log::open(store).unwrap() else { panic!("the store is empty") };
    let running = Running::with_log(log, folder.path(), &quick()).unwrap();
    assert_eq!(running.node.propose(b"one".to_vec()).await, Ok(1));

    is_full.store(true, Ordering::Relaxed);
    let second = running.node.propose(b"two".to_vec());
    let meanwhile = async {
        while !running.node.is_full() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let refused = running.node.propose(b"three".to_vec()).await;
        assert_eq!(refused, Err(ProposeError::DiskFull));
        assert_eq!(running.lines().await, ["one"]);
        is_full.store(false, Ordering::Relaxed);
    };
    let (second, ()) = tokio::join!(second, meanwhile);
    assert_eq!(second, Ok(2));
    assert!(!running.node.is_full());
    assert_eq!(running.node.propose(b"four".to_vec()).await, Ok(3));
    running.stop().await.unwrap();
    assert_eq!(Running::start(folder.path(), &quick()).lines().await, ["one", "two", "four"]);
}

#[tokio::test]
async fn a_snapshot_replaces_the_log_and_gives_the_same_state() {
    let folder = TempDir::new().unwrap();
    let settings = NodeSettings { snapshot_entries: 10, ..quick() };
    let running = Running::start(folder.path(), &settings);
    for i in 0..37 {
        running
            .node
            .propose(format!("line {i} {}", "x".repeat(i * 200)).into_bytes())
            .await
            .unwrap();
    }
    let before = running.lines().await;
    // The first file is deleted once the log names a later one.
    while folder.path().join("snapshots/1").exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    running.stop().await.unwrap();

    let log = open_log(folder.path()).unwrap();
    let index = log.snapshot().index;
    assert!(index > 10 && log.first_index().unwrap() == index - 4, "snapshot at {index}");
    drop(log);
    let running = Running::start(folder.path(), &quick());
    assert_eq!(running.lines().await, before);
    running.stop().await.unwrap();

    let path = folder.path().join(format!("snapshots/{index}"));
    let whole = fs::read(&path).unwrap();
    for damaged in [&whole[1..], &whole[..whole.len() - 1], &whole[..9], &[]] {
        fs::write(&path, damaged).unwrap();
        let error = Running::refusal(folder.path());
        assert!(matches!(error, NodeError::Storage(StorageError::Damaged { .. })), "{error}");
    }
}

#[tokio::test]
async fn batched_commands_are_applied_in_order() {
    let folder = TempDir::new().unwrap();
    let running = Running::start(folder.path(), &quick());
    running.node.read_barrier().await.unwrap();
    let lines: Vec<String> = (1..=300).map(|number| format!("{number}")).collect();
    let commands: Vec<_> = lines.iter().map(|line| line.clone().into_bytes()).collect();
    let answers: Vec<_> = running.node.propose_all(commands).await;
    let counted: Vec<_> = answers.into_iter().map(Result::unwrap).collect();
    assert_eq!(counted, (1..=300).collect::<Vec<_>>());
    assert_eq!(running.lines().await, lines);
    running.stop().await.unwrap();
    let batches = batches(folder.path());
    assert!(batches < 30, "{batches} batches for 300 commands");
}

#[tokio::test]
async fn decoded_commands_are_not_decoded_again() {
    let folder = TempDir::new().unwrap();
    let mut running = Running::start(folder.path(), &quick());
    let understood = Proposal { command: Some("!".to_owned()), ..b"?".to_vec().into() };
    assert_eq!(running.node.propose(understood).await, Ok(1));
    assert_eq!(running.lines().await, ["!"]);
    // The decoded command exists only in the process that proposed it. After a restart, the entry
    // is decoded.
    running.node.stop();
    running.ended.wait().await.unwrap();
    drop(running);
    assert!(matches!(Running::refusal(folder.path()), NodeError::Entry { index: 3, .. }));
}

#[tokio::test]
async fn a_slow_read_of_the_state_delays_no_command() {
    let folder = TempDir::new().unwrap();
    let running = Running::start(folder.path(), &quick());
    running.node.propose(b"one".to_vec()).await.unwrap();
    let looking = running.node.state();
    assert_eq!(running.node.propose(b"two".to_vec()).await, Ok(2));
    assert_eq!(looking.0, ["one"]);
    assert_eq!(running.node.state().0, ["one", "two"]);
    running.stop().await.unwrap();
}

#[tokio::test]
async fn many_commands_share_a_sync() {
    let folder = TempDir::new().unwrap();
    let running = Running::start(folder.path(), &quick());
    running.node.read_barrier().await.unwrap();
    let node = Arc::new(running);
    let mut tasks = tokio::task::JoinSet::new();
    for i in 0..500 {
        let running = Arc::clone(&node);
        tasks.spawn(async move { running.node.propose(format!("{i}").into_bytes()).await });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap().unwrap();
    }
    assert_eq!(node.lines().await.len(), 500);
    let running = Arc::into_inner(node).unwrap();
    running.stop().await.unwrap();
    let batches = batches(folder.path());
    assert!(batches < 300, "{batches} batches for 500 commands");
}

/// Returns the number of batches that a stopped node has written.
fn batches(folder: &Path) -> u64 {
    let sequence = sled::open(folder.join("sled")).unwrap().get("sequence").unwrap();
    u64::from_be_bytes(sequence.unwrap().as_ref().try_into().unwrap())
}

#[tokio::test]
async fn an_unknown_command_stops_the_node() {
    let folder = TempDir::new().unwrap();
    let mut running = Running::start(folder.path(), &quick());
    running.node.propose(b"one".to_vec()).await.unwrap();
    assert_eq!(running.node.propose(b"?".to_vec()).await, Err(ProposeError::Stopped));
    let error = running.ended.wait().await.unwrap_err();
    assert!(matches!(error, NodeError::Entry { index: 4, .. }), "{error}");
    assert_eq!(running.node.propose(b"two".to_vec()).await, Err(ProposeError::Stopped));
    drop(running);

    // The same after a restart: the entry is never skipped.
    assert!(matches!(Running::refusal(folder.path()), NodeError::Entry { index: 4, .. }));
}
