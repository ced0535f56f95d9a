//! Notification of written files. It costs nothing without a subscriber.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::file::CopiedFile;

/// Files that were written since their subscriber last emptied the set.
pub(crate) type ChangedFiles = Mutex<BTreeSet<CopiedFile>>;

/// Subscribers of a writer.
#[derive(Debug, Default)]
pub(crate) struct Changes(Mutex<Vec<Weak<ChangedFiles>>>);

impl Changes {
    /// Adds later changes to `files`, until that is dropped.
    pub(crate) fn subscribe(&self, files: &Arc<ChangedFiles>) {
        let mut subscribers = self.0.lock();
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(files));
    }

    pub(crate) fn mark(&self, file: &CopiedFile) {
        for files in self.0.lock().iter().filter_map(Weak::upgrade) {
            files.lock().insert(file.clone());
        }
    }
}
