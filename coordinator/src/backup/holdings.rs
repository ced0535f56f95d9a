//! The leader's knowledge of what a backup's folder has already.

use std::collections::HashMap;

use fleetune_proto::blob::read_hash;
use fleetune_proto::v1;
use fleetune_scheduler::state::HistoryPoint;
use fleetune_shared::BlobHash;

use crate::error::Error;
use crate::history;

/// Reason why a fleet may not replace a backup of its own cluster.
pub(super) const ROLLED_BACK: &str = "the folder's backup has changes that the fleet has lost, as after \
    a data folder was put back to an older copy; restore this backup, or keep it and give an empty folder";

/// Maximum number of contents and stamps together.
const ENTRIES_MAX: usize = 10_000_000;

#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// Number of held bytes, and whether they are all.
    contents: HashMap<BlobHash, (u64, bool)>,
    stamps: HashMap<u64, BlobHash>,
    /// State of the folder's backup.
    pub(super) point: Option<HistoryPoint>,
}

impl Holdings {
    /// Adds a message. Returns an error unless it is of a new folder or of the cluster `own`.
    pub(crate) fn add(&mut self, message: v1::BackupHoldings, own: &str) -> Result<(), Error> {
        if !message.cluster.is_empty() && message.cluster != own {
            return Err(Error::Invalid(
                "the folder has the backup of another fleet, or of this one before it was restored or \
                 recovered, and may have jobs that this fleet lacks; keep it, and give an empty folder"
                    .into(),
            ));
        }
        self.point = message.point.map(history::from_wire).or(self.point);
        for v1::HeldContent { hash, bytes, complete } in message.contents {
            self.contents.insert(read_hash(&hash).map_err(Error::Invalid)?, (bytes, complete));
        }
        for v1::StampedContent { stamp, hash } in message.stamps {
            self.stamps.insert(stamp, read_hash(&hash).map_err(Error::Invalid)?);
        }
        if self.contents.len() + self.stamps.len() > ENTRIES_MAX {
            let why = format!("the backup's folder has more than {ENTRIES_MAX} entries");
            return Err(Error::LimitExceeded(why));
        }
        Ok(())
    }

    /// Returns the offset from which a content must be sent; `None` if the folder has all of it.
    pub(super) fn offset(&self, hash: BlobHash, bytes: u64) -> Option<u64> {
        match self.contents.get(&hash) {
            Some(&(held, true)) if held == bytes => None,
            Some(&(held, false)) if held < bytes => Some(held),
            _ => Some(0),
        }
    }

    /// Returns the hash of the file with this stamp, if the folder has its content.
    pub(super) fn unchanged(&self, stamp: u64, bytes: u64) -> Option<BlobHash> {
        self.stamps.get(&stamp).copied().filter(|hash| self.offset(*hash, bytes).is_none())
    }

    /// Records that a content was sent.
    pub(super) fn insert(&mut self, hash: BlobHash, bytes: u64) {
        self.contents.insert(hash, (bytes, true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shorter_part_is_continued() {
        let hash = BlobHash([1; 32]);
        let offset = |held| {
            Holdings { contents: HashMap::from([(hash, held)]), ..Holdings::default() }
                .offset(hash, 10)
        };
        assert_eq!(offset((10, true)), None);
        assert_eq!(offset((4, false)), Some(4));
        for damaged in [(4, true), (10, false), (11, false)] {
            assert_eq!(offset(damaged), Some(0), "{damaged:?}");
        }
    }
}
