//! Indexes of the files of answers that were read last, so that a page does not parse them again.

use std::sync::Arc;

use fleetune_analysis::Answers;
use fleetune_shared::BlobHash;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

const FILES_MAX: usize = 32;
/// Rows of all indexes, at 48 bytes each.
const ROWS_MAX: usize = 1_000_000;
const READERS_MAX: usize = 2;

pub(crate) struct AnswerCache {
    /// Last used first.
    indexes: Mutex<Vec<(BlobHash, Arc<Answers>)>>,
    /// Permits of the requests that read answers, which bound their memory and their threads.
    pub(crate) permits: Arc<Semaphore>,
}

impl Default for AnswerCache {
    fn default() -> Self {
        Self { indexes: Mutex::default(), permits: Arc::new(Semaphore::new(READERS_MAX)) }
    }
}

impl AnswerCache {
    /// Returns the index of `blob`, which `read` makes unless it is known.
    pub(crate) fn get<E>(
        &self,
        blob: BlobHash,
        read: impl FnOnce() -> Result<Answers, E>,
    ) -> Result<Arc<Answers>, E> {
        let known = self.indexes.lock().iter().find(|it| it.0 == blob).map(|it| it.1.clone());
        let answers = known.map_or_else(|| read().map(Arc::new), Ok)?;
        let (mut indexes, mut rows) = (self.indexes.lock(), 0);
        indexes.retain(|it| it.0 != blob);
        indexes.insert(0, (blob, answers.clone()));
        indexes.truncate(FILES_MAX);
        indexes.retain(|(_, answers)| {
            rows += answers.analysis().rows;
            rows <= ROWS_MAX
        });
        Ok(answers)
    }
}
