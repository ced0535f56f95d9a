//! Files that this member writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::access::{list, own_audit_files};
use crate::coordinator::Coordinator;
use crate::copies::{ChangedFiles, CopiedFile};
use crate::error::Error;

/// Time in which the changes of a file are collected for one transfer.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Feed {
    coordinator: Arc<Coordinator>,
    changed: Arc<ChangedFiles>,
    /// Last known counts of the lines written to the audit log, and of recorded notifications.
    counts: (u64, u64),
}

impl Feed {
    /// Subscribes to changes, and returns all files that exist.
    pub(super) async fn open(
        coordinator: &Arc<Coordinator>,
    ) -> Result<(Self, BTreeSet<CopiedFile>), Error> {
        let changed = Arc::default();
        coordinator.journal.written.subscribe(&changed);
        coordinator.copies.changes.subscribe(&changed);
        let feed =
            Self { coordinator: Arc::clone(coordinator), changed, counts: counts(coordinator) };
        let files = coordinator.read_local(list).await?;
        Ok((feed, files.map_err(unlisted)?))
    }

    /// Returns the files that were written since the last call.
    pub(super) async fn take(&mut self) -> Result<BTreeSet<CopiedFile>, Error> {
        let mut files = std::mem::take(&mut *self.changed.lock());
        let (audited, notified) = std::mem::replace(&mut self.counts, counts(&self.coordinator));
        if audited != self.counts.0 {
            let own = self.coordinator.read_local(own_audit_files).await?;
            files.extend(own.map_err(unlisted)?);
        }
        files.extend((notified != self.counts.1).then_some(CopiedFile::Notified));
        Ok(files)
    }
}

fn counts(coordinator: &Coordinator) -> (u64, u64) {
    (coordinator.security.audit.lines_written(), crate::notify::records_written())
}

fn unlisted(error: std::io::Error) -> Error {
    Error::Unavailable(format!("cannot list the files of the data folder: {error}"))
}
