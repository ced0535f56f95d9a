//! Results of the model before its first step, which the runs on a machine share: reference
//! log-probabilities, the metrics of `eval_on_start`, and the answers to the tasks. Evaluation jobs share
//! the results of their base in the same way.
//!
//! The files are in the token cache, and count towards its limit. The references of a data set are
//! one sparse file with a record at each sequence's index, so runs fill it together without a lock
//! or an index in memory. The metrics or the answers of an evaluation are a file with a single record.
//!
//! ```text
//!   record = checksum (16 bytes) | hash of the passes and kernels (32) | values
//! ```
//!
//! The checksum is keyed by the hash of the run's model, which is stored nowhere. A failure of the
//! cache is a warning, and the run computes the values.

mod claim;
mod key;
mod known_hashes;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};

use fleetune_compute::ops::Backend;
use fleetune_data::encoding::cache::{touch as touch_cached, trim as trim_cache};
use fleetune_model::generate::Likelihood;
use fleetune_shared::Notice;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::NamedTempFile;

use self::claim::Claim;
pub(crate) use self::key::{CacheKey, RunKeys};
pub use self::known_hashes::KnownHashes;
use crate::Observer;
use crate::step_source::Metrics;

const CHECKSUM_BYTES: usize = 16;
/// Size of a sequence's record. It divides a page, so a killed process leaves no half record.
const RECORD_BYTES: usize = 64;

/// Cached results of one initial model.
pub(crate) struct ResultCache {
    folder: PathBuf,
    keys: RunKeys,
    ops: Arc<dyn Backend>,
    /// Sequences and answers that were read since [`Self::take_hits`].
    hits: AtomicUsize,
    /// First failure. Later ones would repeat it for each pass.
    failure: OnceLock<String>,
    is_reported: AtomicBool,
    takes_turns: bool,
}

impl ResultCache {
    pub(crate) fn new(folder: PathBuf, keys: RunKeys, ops: Arc<dyn Backend>) -> Self {
        let (hits, failure, is_reported) = Default::default();
        Self { folder, keys, ops, hits, failure, is_reported, takes_turns: false }
    }

    /// Makes runs that begin together wait for each other's results. That suits small parts of work.
    pub(crate) fn taking_turns(self) -> Self {
        Self { takes_turns: true, ..self }
    }

    /// Returns the entry for the references of a `pass` over the data set with the hash `data`.
    pub(crate) fn references(&self, data: &[u8; 32], pass: CacheKey) -> Entry<'_> {
        self.entry(self.keys.passes, data, "references", pass)
    }

    /// Returns the entry for the metrics of an evaluation with these `passes`.
    pub(crate) fn metrics(&self, passes: CacheKey) -> Entry<'_> {
        self.entry(self.keys.passes, &passes.hash(), "metrics", passes)
    }

    /// Returns the entry for the answers to these `requests`.
    pub(crate) fn answers(&self, requests: CacheKey) -> Entry<'_> {
        self.entry(self.keys.answers, &requests.hash(), "answers", requests)
    }

    fn entry(
        &self,
        key: [u8; 32],
        name: &[u8; 32],
        extension: &str,
        mut passes: CacheKey,
    ) -> Entry<'_> {
        let path = self.folder.join(format!("{}.{extension}", blake3::keyed_hash(&key, name)));
        let kernels = self.kernels();
        passes.add((name, kernels));
        Entry { cache: self, key, path, kernels, passes: passes.hash() }
    }

    fn kernels(&self) -> [u8; 32] {
        let mut key = CacheKey::default();
        key.add_kernels(&*self.ops);
        key.hash()
    }

    /// Returns the number of sequences and answers that were read since the last call.
    pub(crate) fn take_hits(&self) -> usize {
        self.hits.swap(0, Relaxed)
    }

    /// Warns of the first failure, once.
    pub(crate) fn report(&self, observer: &mut dyn Observer) {
        if let Some(text) = self.failure.get()
            && !self.is_reported.swap(true, Relaxed)
        {
            observer.notice(Notice::warning(text));
        }
    }
}

/// Place of a result. Create it before the result is computed.
pub(crate) struct Entry<'a> {
    cache: &'a ResultCache,
    /// Hash of the run's model.
    key: [u8; 32],
    path: PathBuf,
    kernels: [u8; 32],
    passes: [u8; 32],
}

impl Entry<'_> {
    /// Waits for any other process that computes this result, if the cache takes turns. See [`Claim::take`].
    pub(crate) fn claim<E>(&self, is_wanted: impl FnMut() -> Result<(), E>) -> Result<Claim, E> {
        if !self.cache.takes_turns {
            return Ok(Claim::default());
        }
        Claim::take(self.path.with_extension("claim"), is_wanted)
    }

    /// Returns the two log-probabilities of each of `sequences`, if this very pass has stored them.
    pub(crate) fn read_references(&self, sequences: &[usize]) -> Option<Vec<[f64; 2]>> {
        self.read(|path| {
            let (file, mut found) = (File::open(path)?, Vec::new());
            for at in sequences {
                let mut record = [0; RECORD_BYTES];
                let count = file.read_at(&mut record, offset(*at))?;
                if record == [0; RECORD_BYTES] {
                    return Ok(None);
                }
                let Some(values) = self.decode(*at, &record[..count])? else { return Ok(None) };
                let ([first, second], []) = values.as_chunks::<8>() else { return Err(damaged()) };
                found.push([*first, *second].map(f64::from_le_bytes));
            }
            self.cache.hits.fetch_add(found.len(), Relaxed);
            Ok(Some(found))
        })
    }

    /// Stores the `values` of `sequences`, which are among `total` of their data set.
    pub(crate) fn write_references(&self, sequences: &[usize], values: &[[f64; 2]], total: usize) {
        self.write(values.as_flattened(), |path| {
            let file =
                File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
            if file.metadata()?.len() != offset(total) {
                file.set_len(offset(total))?;
                trim_cache(&self.cache.folder, path);
            }
            sequences.iter().zip(values).try_for_each(|(at, logps)| {
                let record = self.encode(*at, logps.map(f64::to_le_bytes).as_flattened());
                file.write_all_at(&record, offset(*at))
            })
        });
    }

    pub(crate) fn read_metrics(&self) -> Option<Metrics> {
        let bits: BTreeMap<String, u64> = self.read_json()?;
        Some(bits.into_iter().map(|(name, it)| (name, f64::from_bits(it))).collect())
    }

    pub(crate) fn write_metrics(&self, metrics: &Metrics) {
        let bits = BTreeMap::from_iter(metrics.iter().map(|(name, it)| (name, it.to_bits())));
        self.write_json(metrics.values(), &bits);
    }

    pub(crate) fn read_answers<T: DeserializeOwned>(&self) -> Option<Vec<T>> {
        let answers: Vec<T> = self.read_json()?;
        self.cache.hits.fetch_add(answers.len(), Relaxed);
        Some(answers)
    }

    pub(crate) fn write_answers(&self, answers: &[impl Serialize]) {
        // The decoder refuses logits that are not finite.
        self.write_json([], &answers);
    }

    pub(crate) fn read_likelihoods(&self) -> Option<Vec<Vec<Likelihood>>> {
        let all: Vec<Vec<(u64, usize)>> = self.read_json()?;
        let of_bits = |(bits, tokens)| Likelihood { sum: f64::from_bits(bits), tokens };
        Some(all.into_iter().map(|group| group.into_iter().map(of_bits).collect()).collect())
    }

    pub(crate) fn write_likelihoods(&self, all: &[Vec<Likelihood>]) {
        let bits = |group: &Vec<Likelihood>| {
            Vec::from_iter(group.iter().map(|it| (it.sum.to_bits(), it.tokens)))
        };
        let sums = all.iter().flatten().map(|it| &it.sum);
        self.write_json(sums, &Vec::from_iter(all.iter().map(bits)));
    }

    fn read_json<T: DeserializeOwned>(&self) -> Option<T> {
        self.read(|path| {
            let record = fs::read(path)?;
            Ok(self.decode(0, &record)?.map(serde_json::from_slice).transpose()?)
        })
    }

    /// Stores `json` as the only record, under the rule of [`Self::write`] for its `values`.
    fn write_json<'v>(&self, values: impl IntoIterator<Item = &'v f64>, json: &impl Serialize) {
        self.write(values, |path| {
            let mut file = NamedTempFile::new_in(&self.cache.folder)?;
            file.write_all(&self.encode(0, &serde_json::to_vec(json)?))?;
            file.persist(path)?;
            trim_cache(&self.cache.folder, path);
            Ok(())
        });
    }

    fn read<T>(&self, read: impl FnOnce(&Path) -> io::Result<Option<T>>) -> Option<T> {
        match read(&self.path) {
            Ok(found) => found.inspect(|_| touch_cached(&self.path)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                self.fail(&error, "its values are computed again");
                None
            }
        }
    }

    /// Calls `write`, unless the `values` may come from a fault of the device.
    fn write<'v>(
        &self,
        values: impl IntoIterator<Item = &'v f64>,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) {
        if values.into_iter().all(|value| value.is_finite())
            && self.kernels == self.cache.kernels()
            && let Err(error) =
                fs::create_dir_all(&self.cache.folder).and_then(|()| write(&self.path))
        {
            self.fail(&error, "later runs compute its values again");
        }
    }

    fn fail(&self, error: &io::Error, effect: &str) {
        self.cache.failure.get_or_init(|| format!("{}: {error}; {effect}", self.path.display()));
    }

    fn encode(&self, index: usize, values: &[u8]) -> Vec<u8> {
        let body = [self.passes.as_slice(), values].concat();
        [self.checksum(index, &body).as_slice(), body.as_slice()].concat()
    }

    /// Returns the values of a record, or `None` if they are those of other passes.
    fn decode<'r>(&self, index: usize, record: &'r [u8]) -> io::Result<Option<&'r [u8]>> {
        let (checksum, body) = record.split_first_chunk::<CHECKSUM_BYTES>().ok_or_else(damaged)?;
        if *checksum != self.checksum(index, body) {
            return Err(damaged());
        }
        Ok(body.strip_prefix(self.passes.as_slice()))
    }

    fn checksum(&self, index: usize, body: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut checksum = [0; CHECKSUM_BYTES];
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&index.to_le_bytes()).update(body).finalize_xof().fill(&mut checksum);
        checksum
    }
}

fn offset(index: usize) -> u64 {
    (index * RECORD_BYTES) as u64
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a cached result is damaged")
}

#[cfg(test)]
mod tests {
    use fleetune_compute::ops::F32Cpu;

    use super::*;

    #[test]
    fn only_the_same_pass_finds_its_references() {
        let folder = tempfile::tempdir().unwrap();
        let keys = RunKeys { passes: [1; 32], answers: [3; 32] };
        let cache = ResultCache::new(folder.path().into(), keys, Arc::new(F32Cpu));
        let entry = |pass: u8| {
            let mut key = CacheKey::default();
            key.add(pass);
            cache.references(&[2; 32], key)
        };
        let values = [[-0.1 - 0.2, -1e-300], [-3.5, 0.0]];
        entry(0).write_references(&[2, 0], &values, 4);
        entry(1).write_references(&[1], &[[f64::NAN, 0.0]], 4);
        assert_eq!(entry(0).read_references(&[2, 0]).unwrap(), values);
        assert_eq!(entry(1).read_references(&[2, 0]), None);
        assert_eq!(entry(1).read_references(&[1]), None);
        assert_eq!((cache.take_hits(), cache.failure.get()), (2, None));

        File::options().write(true).open(entry(0).path).unwrap().set_len(offset(3) - 1).unwrap();
        assert_eq!(entry(0).read_references(&[2, 0]), None);
        assert!(cache.failure.get().unwrap().contains("is damaged"));
    }
}
