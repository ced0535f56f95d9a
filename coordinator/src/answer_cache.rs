//! Indexes of the files of answers that were read last, so that a page does not parse them again.

use std::sync::Arc;

use fleetune_analysis::Answers;
use fleetune_analysis::contrast::Contrast;
use fleetune_shared::BlobHash;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

const FILES_MAX: usize = 32;
/// Size of all indexes.
const BYTES_MAX: usize = 128 << 20;
const CONTRASTS_MAX: usize = 256;
const READERS_MAX: usize = 2;

/// Two files, and the name of the score by which they are compared.
type ContrastKey = ([BlobHash; 2], String);

pub(crate) struct AnswerCache {
    /// Last used first.
    indexes: Mutex<Vec<(BlobHash, Arc<Answers>)>>,
    /// Newest first. A page of a comparison asks for its tests again and again.
    contrasts: Mutex<Vec<(ContrastKey, Option<Contrast>)>>,
    /// Permits of the requests that read answers, which bound their memory and their threads.
    pub(crate) permits: Arc<Semaphore>,
}

impl Default for AnswerCache {
    fn default() -> Self {
        Self {
            indexes: Mutex::default(),
            contrasts: Mutex::default(),
            permits: Arc::new(Semaphore::new(READERS_MAX)),
        }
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
        let (mut indexes, mut bytes) = (self.indexes.lock(), 0);
        indexes.retain(|it| it.0 != blob);
        indexes.insert(0, (blob, answers.clone()));
        indexes.truncate(FILES_MAX);
        indexes.retain(|(_, answers)| {
            bytes += answers.index_bytes();
            bytes <= BYTES_MAX
        });
        Ok(answers)
    }

    /// Returns the test of `key`, which `test` makes unless it is known.
    pub(crate) fn contrast<E>(
        &self,
        key: ContrastKey,
        test: impl FnOnce() -> Result<Option<Contrast>, E>,
    ) -> Result<Option<Contrast>, E> {
        let known = self.contrasts.lock().iter().find(|it| it.0 == key).map(|it| it.1.clone());
        if let Some(known) = known {
            return Ok(known);
        }
        let found = test()?;
        let mut contrasts = self.contrasts.lock();
        contrasts.insert(0, (key, found.clone()));
        contrasts.truncate(CONTRASTS_MAX);
        Ok(found)
    }
}
