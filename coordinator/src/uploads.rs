//! Limit on the files that a user uploads without submitting a job that needs them.
//!
//! Such files are removed after a while. Until then they could fill the disk.

use std::collections::HashMap;

use fleetune_shared::{BlobHash, ByteSize, UserName};
use parking_lot::Mutex;

use crate::error::Error;

/// Sizes in bytes of the files that each user uploaded, until a job needs them or they are removed.
#[derive(Debug, Default)]
pub(crate) struct PendingUploads(Mutex<HashMap<UserName, HashMap<BlobHash, u64>>>);

impl PendingUploads {
    /// Records the upload of a file of `bytes` bytes. Returns an error if the user's pending uploads
    /// would exceed `limit`.
    ///
    /// `remove_settled` removes the files that a job needs or that are gone. It is called only if
    /// the limit is reached, because it reads the whole state.
    pub(crate) fn add(
        &self,
        user: &UserName,
        (blob, bytes): (BlobHash, u64),
        limit: u64,
        remove_settled: impl FnOnce(&mut HashMap<BlobHash, u64>),
    ) -> Result<(), Error> {
        let mut all = self.0.lock();
        let pending = all.entry(user.clone()).or_default();
        pending.insert(blob, bytes);
        let sum = |pending: &HashMap<BlobHash, u64>| {
            pending.values().copied().fold(0, u64::saturating_add)
        };
        if sum(pending) <= limit {
            return Ok(());
        }
        remove_settled(pending);
        // The new file is not stored yet, so it counted as gone.
        pending.insert(blob, bytes);
        let found = sum(pending);
        if found <= limit {
            return Ok(());
        }
        pending.remove(&blob);
        let (found, limit) = (ByteSize(found), ByteSize(limit));
        Err(Error::LimitExceeded(format!(
            "`{user}` would have uploaded {found} that no job needs, expected at most {limit}; submit \
             the jobs, or wait until the coordinator has removed the files"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(byte: u8) -> BlobHash {
        BlobHash([byte; 32])
    }

    #[test]
    fn files_without_a_job_are_limited_for_each_user() {
        let uploads = PendingUploads::default();
        let [ann, bob] = ["ann", "bob"].map(|name| name.parse::<UserName>().unwrap());
        let add = |user: &UserName, byte, bytes, needed: &[u8]| {
            uploads.add(user, (blob(byte), bytes), 100, |pending| {
                pending.retain(|blob, _| !needed.contains(&blob.0[0]));
            })
        };
        add(&ann, 1, 60, &[]).unwrap();
        add(&ann, 1, 60, &[]).unwrap();
        let refused = add(&ann, 2, 41, &[]).unwrap_err().to_string();
        assert!(refused.contains("`ann` would have uploaded 101 B"), "{refused}");
        add(&bob, 2, 100, &[]).unwrap();
        // A job needs the first file.
        add(&ann, 3, 100, &[1]).unwrap();
    }
}
