//! Blobs are stored complete and verified, or not at all.

use std::collections::HashSet;
use std::fs;
use std::time::{Duration, Instant, SystemTime};

use fleetune_spec::BlobHash;
use tempfile::TempDir;

use crate::{BlobError, BlobStore, CHUNK_BYTES_MAX, Presence};

fn store() -> (TempDir, BlobStore) {
    let folder = TempDir::new().unwrap();
    let store = BlobStore::open(folder.path()).unwrap();
    (folder, store)
}

fn blob(bytes: usize) -> (Vec<u8>, BlobHash) {
    let bytes: Vec<u8> = (0..bytes).map(|i| (i * 31 % 251) as u8).collect();
    let hash = BlobHash(*blake3::hash(&bytes).as_bytes());
    (bytes, hash)
}

fn put(store: &BlobStore, bytes: &[u8], hash: BlobHash) -> Result<(), BlobError> {
    let Some(mut upload) = store.upload(hash, bytes.len() as u64, 0)? else { return Ok(()) };
    bytes.chunks(CHUNK_BYTES_MAX).try_for_each(|chunk| upload.append(chunk))?;
    upload.finish()
}

fn get(store: &BlobStore, hash: BlobHash, offset: u64) -> Result<Vec<u8>, BlobError> {
    let unreadable = |error| store.read_error(hash, error);
    let mut chunks = store.open_complete(hash)?.chunks(offset, 0).map_err(unreadable)?;
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next_chunk().map_err(unreadable)? {
        bytes.extend(chunk);
    }
    Ok(bytes)
}

#[test]
fn blob_round_trips() {
    let (_folder, store) = store();
    for length in [0, 1, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX * 2 + 17] {
        let (bytes, hash) = blob(length);
        put(&store, &bytes, hash).unwrap();
        assert_eq!(store.stat(hash).unwrap(), Presence::Complete { bytes: length as u64 });
        assert_eq!(get(&store, hash, 0).unwrap(), bytes);
        assert_eq!(get(&store, hash, length as u64 / 2).unwrap(), bytes[length / 2..]);
        // Storing it again changes nothing.
        put(&store, &bytes, hash).unwrap();
    }
}

#[test]
fn a_cut_upload_is_continued_and_never_visible_early() {
    let (folder, store) = store();
    let (bytes, hash) = blob(100_000);
    let mut upload = store.upload(hash, 100_000, 0).unwrap().unwrap();
    upload.append(&bytes[..60_000]).unwrap();
    assert!(matches!(store.upload(hash, 100_000, 60_000), Err(BlobError::Contended(_))));
    assert!(matches!(upload.finish(), Err(BlobError::Truncated { present: 60_000, .. })));

    // As after a restart.
    let store = BlobStore::open(folder.path()).unwrap();
    assert_eq!(store.stat(hash).unwrap(), Presence::Partial { bytes: 60_000 });
    assert!(matches!(get(&store, hash, 0), Err(BlobError::Missing(_))));
    for wrong in [0, 59_999, 60_001, u64::MAX] {
        let refused = store.upload(hash, 100_000, wrong).unwrap_err();
        assert!(matches!(refused, BlobError::Offset { present: 60_000, .. }), "{refused}");
    }
    let mut upload = store.upload(hash, 100_000, 60_000).unwrap().unwrap();
    upload.append(&bytes[60_000..]).unwrap();
    upload.finish().unwrap();
    assert_eq!(get(&store, hash, 0).unwrap(), bytes);
    assert!(fs::read_dir(folder.path().join("partial")).unwrap().next().is_none());
}

#[test]
fn small_blob_replaces_a_partial_upload() {
    let (folder, store) = store();
    let (bytes, hash) = blob(5_000);
    let mut upload = store.upload(hash, 5_000, 0).unwrap().unwrap();
    upload.append(&bytes[..3_000]).unwrap();
    assert!(matches!(store.put(hash, &bytes), Err(BlobError::Contended(_))));
    drop(upload);
    assert!(matches!(store.put(hash, &bytes[1..]), Err(BlobError::Mismatch { .. })));
    assert_eq!(store.stat(hash).unwrap(), Presence::Partial { bytes: 3_000 });
    // Storing it again changes nothing.
    for _ in 0..2 {
        store.put(hash, &bytes).unwrap();
        assert_eq!(get(&store, hash, 0).unwrap(), bytes);
    }
    assert!(fs::read_dir(folder.path().join("partial")).unwrap().next().is_none());
}

#[test]
fn upload_with_wrong_content_is_discarded() {
    let (_folder, store) = store();
    let (bytes, hash) = blob(5_000);
    let mut other = bytes.clone();
    other[2_500] ^= 1;
    assert!(matches!(put(&store, &other, hash), Err(BlobError::Mismatch { .. })));
    assert_eq!(store.stat(hash).unwrap(), Presence::Absent);

    let mut upload = store.upload(hash, 4_999, 0).unwrap().unwrap();
    assert!(matches!(upload.append(&bytes), Err(BlobError::Length { sent: 5_000, .. })));
    let big = vec![0; CHUNK_BYTES_MAX + 1];
    assert!(matches!(upload.append(&big), Err(BlobError::Chunk(_))));
    drop(upload);
    put(&store, &bytes, hash).unwrap();
    assert!(matches!(store.upload(hash, 4_999, 0), Err(BlobError::Length { .. })));
}

#[test]
fn a_blob_damaged_at_rest_is_not_served_and_can_be_replaced() {
    let (folder, store) = store();
    let (bytes, hash) = blob(3 * CHUNK_BYTES_MAX);
    put(&store, &bytes, hash).unwrap();
    let mut damaged = bytes.clone();
    damaged[7] ^= 1;
    fs::write(store.complete_path(hash), &damaged).unwrap();

    // Undamaged chunks can still be read.
    let after = CHUNK_BYTES_MAX as u64;
    assert!(get(&store, hash, after).unwrap() == bytes[CHUNK_BYTES_MAX..]);
    assert!(matches!(get(&store, hash, 0), Err(BlobError::Damaged(_))));
    assert!(matches!(get(&store, hash, after), Err(BlobError::Missing(_))));
    assert!(folder.path().join("quarantine").join(hash.to_string()).exists());
    put(&store, &bytes, hash).unwrap();
    assert_eq!(get(&store, hash, 0).unwrap(), bytes);
}

const KEEP_FOR: Duration = Duration::from_secs(600);

#[test]
fn sweep_keeps_referenced_and_requested_blobs() {
    let (_folder, store) = store();
    let hashes: Vec<_> = (1..=3)
        .map(|length| {
            let (bytes, hash) = blob(length);
            put(&store, &bytes, hash).unwrap();
            hash
        })
        .collect();
    let kept = HashSet::from([hashes[0]]);
    assert_eq!(store.sweep(kept.clone(), KEEP_FOR, Instant::now()).unwrap(), 0);
    assert_eq!(store.sweep(kept.clone(), KEEP_FOR, Instant::now() + KEEP_FOR).unwrap(), 2);
    let here: Vec<_> = hashes.iter().map(|h| store.complete_path(*h).exists()).collect();
    assert_eq!(here, [true, false, false]);

    // The outboard of a large blob is removed as well.
    let (bytes, hash) = blob(CHUNK_BYTES_MAX + 1);
    put(&store, &bytes, hash).unwrap();
    let shard = store.complete_path(hash).parent().unwrap().to_owned();
    assert_eq!(fs::read_dir(&shard).unwrap().count(), 2);
    assert_eq!(store.sweep(kept, KEEP_FOR, Instant::now() + KEEP_FOR).unwrap(), 1);
    assert_eq!(fs::read_dir(&shard).unwrap().count(), 0);
}

/// Simulates a system clock that jumps ahead by two days during an upload.
#[test]
fn the_clock_of_the_machine_removes_nothing() {
    let (_folder, store) = store();
    let (bytes, whole) = blob(10);
    put(&store, &bytes, whole).unwrap();
    let (bytes, partial) = blob(20);
    store.upload(partial, 20, 0).unwrap().unwrap().append(&bytes[..5]).unwrap();
    let paths = [store.complete_path(whole), store.partial_path(partial)];
    for path in &paths {
        let file = fs::File::options().append(true).open(path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(48 * 3600)).unwrap();
    }
    assert_eq!(store.sweep(HashSet::new(), KEEP_FOR, Instant::now()).unwrap(), 0);
    assert!(paths.iter().all(|path| path.exists()));
    assert_eq!(store.sweep(HashSet::new(), KEEP_FOR, Instant::now() + KEEP_FOR).unwrap(), 1);
    assert!(!paths.iter().any(|path| path.exists()));
}

#[test]
fn archived_blobs_survive_sweeps_and_stay_readable() {
    let (_folder, store) = store();
    let [own, other] = [3, CHUNK_BYTES_MAX + 1].map(|length| {
        let (bytes, hash) = blob(length);
        put(&store, &bytes, hash).unwrap();
        hash
    });
    let kept = HashSet::from([own]);
    let (destination, moved) = store.archive_orphans(&kept, "lab").unwrap();
    assert_eq!(moved, 1);
    assert!(!store.complete_path(other).exists());
    let (bytes, _) = blob(CHUNK_BYTES_MAX + 1);
    for _ in 0..2 {
        assert_eq!(get(&store, other, 0).unwrap(), bytes);
        assert_eq!(store.sweep(kept.clone(), KEEP_FOR, Instant::now() + KEEP_FOR).unwrap(), 1);
    }
    assert_eq!(store.stat(other).unwrap(), Presence::Complete { bytes: bytes.len() as u64 });

    // A damaged blob is not linked back.
    fs::write(destination.join(other.to_string()), [0; CHUNK_BYTES_MAX + 1]).unwrap();
    assert!(matches!(get(&store, other, 0), Err(BlobError::Damaged(_))));
    assert_eq!(store.stat(other).unwrap(), Presence::Absent);
}

#[test]
fn a_scrub_continues_at_its_position_and_quarantines_each_kind_of_damage() {
    let (_folder, store) = store();
    let blobs = [0, 10, 20, 3 * CHUNK_BYTES_MAX, 3 * CHUNK_BYTES_MAX + 1].map(blob);
    blobs.iter().for_each(|(bytes, hash)| put(&store, bytes, *hash).unwrap());
    let (mut position, mut verified) = (None, 0);
    loop {
        let mut scrub = store.scrub(position).unwrap();
        verified += scrub.next().unwrap().1.unwrap();
        position = scrub.position();
        if position.is_none() {
            break;
        }
    }
    assert_eq!((5, verified), store.scrub(None).unwrap().remaining(), "each byte is read once");

    let [_, _, (_, emptied), (flipped_bytes, flipped), (cut_bytes, cut)] = blobs;
    let mut damaged = flipped_bytes.clone();
    damaged[2 * CHUNK_BYTES_MAX] ^= 1;
    for (hash, bytes) in [(emptied, &[][..]), (flipped, &damaged), (cut, &cut_bytes[..99])] {
        fs::write(store.complete_path(hash), bytes).unwrap();
    }
    let mut slow_reader = store.open_complete(flipped).unwrap().chunks(2 << 20, 0).unwrap();
    let found = store.scrub(None).unwrap().filter(|it| matches!(it.1, Err(BlobError::Damaged(_))));
    assert_eq!(found.map(|it| it.0).collect::<HashSet<_>>(), [emptied, flipped, cut].into());
    assert_eq!((store.removals(), store.scrub(None).unwrap().remaining()), (3, (2, 10)));

    put(&store, &flipped_bytes, flipped).unwrap();
    store.read_error(flipped, slow_reader.next_chunk().unwrap_err());
    assert_eq!(get(&store, flipped, 0).unwrap(), flipped_bytes, "the good copy stays");
}

#[test]
fn a_released_blob_stays_if_it_was_requested_since_the_sweep_began() {
    let (_folder, store) = store();
    let blobs = [1, 2, 3].map(blob);
    blobs.iter().for_each(|(bytes, hash)| put(&store, bytes, *hash).unwrap());
    let [released, requested, other] = blobs.map(|(_, hash)| hash);
    let began = Instant::now();
    store.stat(requested).unwrap();
    store.sweep_released(&[released, requested], HashSet::new(), Duration::ZERO, began).unwrap();
    let sizes = [released, requested, other].map(|hash| store.size(hash).unwrap());
    assert_eq!(sizes, [None, Some(2), Some(3)]);
}

#[test]
fn an_upload_is_read_while_it_grows_and_resumed_at_any_length() {
    let (_folder, store) = store();
    let (bytes, hash) = blob(100);
    store.resume_upload(hash, 200).unwrap().unwrap().append(&[7; 150]).unwrap();
    store.resume_upload(hash, 100).unwrap().unwrap().append(&bytes[..60]).unwrap();
    assert_eq!(store.read_partial(hash, 10).unwrap(), bytes[10..60]);
    let mut upload = store.resume_upload(hash, 100).unwrap().unwrap();
    upload.append(&bytes[upload.present() as usize..]).unwrap();
    upload.finish().unwrap();
    assert!(store.has(hash, 100).unwrap() && store.read_partial(hash, 0).unwrap().is_empty());
}
