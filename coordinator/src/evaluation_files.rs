//! Options, scorers and marks of evaluations, which are files in the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleetune_blobs::BlobStore;
use fleetune_scheduler::state::{Job, Phase};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::score_marks::ScoreMarks;
use fleetune_shared::{BlobHash, ByteSize};
use parking_lot::Mutex;

/// Most parsed files of one kind that are kept.
const FILES_MAX: usize = 64;
/// Most lists of judges that are kept.
const JUDGE_LISTS_MAX: usize = 4096;

/// Parsed files by their hashes, so that a list of jobs does not read one for each job.
struct ParsedFiles<T>(Mutex<BTreeMap<BlobHash, Arc<T>>>);

impl<T> Default for ParsedFiles<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> ParsedFiles<T> {
    /// Returns a file; `None` if this member cannot read or understand it.
    fn get(
        &self,
        blobs: &BlobStore,
        file: BlobHash,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Option<Arc<T>> {
        let known = self.0.lock().get(&file).cloned();
        if known.is_some() {
            return known;
        }
        let parsed = Arc::new(parse(&content_of(blobs, file)?)?);
        let mut all = self.0.lock();
        if all.len() >= FILES_MAX {
            all.pop_first();
        }
        all.insert(file, Arc::clone(&parsed));
        Some(parsed)
    }
}

/// Scorers of evaluations, and the marks of scores.
#[derive(Default)]
pub(crate) struct ScorerCache {
    scorers: ParsedFiles<ScorerList>,
    marks: ParsedFiles<ScoreMarks>,
}

impl ScorerCache {
    /// Returns the scorers in a file; `None` if this member cannot read or understand it.
    pub(crate) fn get(&self, blobs: &BlobStore, file: BlobHash) -> Option<Arc<ScorerList>> {
        self.scorers.get(blobs, file, |it| ScorerList::read(serde_json::from_slice(it).ok()?).ok())
    }

    /// Returns the mark of the scores of a job's result, if it has spoiled or trained rows.
    pub(crate) fn mark_of(&self, blobs: &BlobStore, job: &Job) -> Option<String> {
        let Phase::Succeeded { artifact, .. } = &job.phase else { return None };
        let file = artifact.file(ScoreMarks::FILE)?.blob;
        let read = || self.marks.get(blobs, file, |it| serde_json::from_slice(it).ok());
        match job.has_result().then(read).flatten() {
            Some(marks) => marks.result.clone().or_else(|| marks.validation.clone()),
            None => Some(format!("the log of job {} warns about the rows", job.id)),
        }
    }
}

/// Names of judges by the hash of their file, which may be one of another member. A malformed file
/// has `None`: its content never changes, so it is not read again.
#[derive(Default)]
pub(crate) struct JudgeCache(Mutex<BTreeMap<BlobHash, Option<Vec<String>>>>);

impl JudgeCache {
    /// Returns the judges in a file; `None` if it is malformed, or new and `read` gives no content.
    pub(crate) fn get(
        &self,
        file: BlobHash,
        read: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Vec<String>> {
        let known = self.0.lock().get(&file).cloned();
        known.unwrap_or_else(|| {
            let parsed = parse_judges(&read()?).map_err(|why| why.to_string());
            self.insert(file, parsed.clone());
            parsed.ok()
        })
    }

    /// Returns whether a file has been read, even if it is malformed.
    pub(crate) fn has_read(&self, file: BlobHash) -> bool {
        self.0.lock().contains_key(&file)
    }

    /// Keeps the judges of a file, or logs why it is malformed.
    pub(crate) fn insert(&self, file: BlobHash, parsed: Result<Vec<String>, String>) {
        if let Err(why) = &parsed {
            tracing::warn!(%file, %why, "a list of judges is malformed");
        }
        let mut lists = self.0.lock();
        if lists.len() >= JUDGE_LISTS_MAX {
            lists.pop_first();
        }
        lists.insert(file, parsed.ok());
    }
}

/// Returns the judges in an evaluation's list of scorers, or in the recipe of its options.
pub(crate) fn parse_judges(content: &[u8]) -> serde_json::Result<Vec<String>> {
    serde_json::from_slice(content).map(JobEvaluation::judges_in)
}

/// Returns at most [`JobEvaluation::FILE_BYTES_MAX`] of a file; `None` if this member cannot read it.
pub(crate) fn content_of(blobs: &BlobStore, blob: BlobHash) -> Option<Vec<u8>> {
    beginning_of(blobs, blob, JobEvaluation::FILE_BYTES_MAX)
}

/// Does the same with another limit.
pub(crate) fn beginning_of(blobs: &BlobStore, blob: BlobHash, limit: ByteSize) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    let mut chunks = blobs.open_complete(blob).ok()?.chunks(0, limit.0).ok()?;
    while let Some(chunk) = chunks.next_chunk().ok()? {
        content.extend(chunk);
    }
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_is_read_again_and_a_malformed_one_is_not() {
        let (cache, file) = (JudgeCache::default(), BlobHash([1; 32]));
        assert_eq!((cache.get(file, || None), cache.has_read(file)), (None, false));
        assert_eq!((cache.get(file, || Some(b"[".to_vec())), cache.has_read(file)), (None, true));
        assert_eq!(cache.get(file, || panic!("it is read again")), None);
    }

    #[test]
    fn bad_json_is_not_a_list_without_judges() {
        assert!(parse_judges(b"[]").unwrap().is_empty());
        assert!(parse_judges(b"[").unwrap_err().is_eof());
    }
}
