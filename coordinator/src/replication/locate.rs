//! Search for members that have a blob.

use std::collections::HashMap;

use fleetune_proto::blob::read_hash;
use fleetune_proto::v1;
use fleetune_shared::BlobHash;
use tokio::task::JoinSet;

use super::member::{ANSWER_WITHIN, blob_list, sized_blob};
use crate::coordinator::Coordinator;
use crate::error::Error;

/// Member that can send a blob.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) member: u64,
    pub(super) bytes: u64,
    /// `true` if a client is still uploading the blob to the member.
    pub(super) is_uploading: bool,
}

pub(super) struct Located {
    pub(super) sources: HashMap<BlobHash, Source>,
    /// `true` if a member that has not answered may have more.
    pub(super) is_uncertain: bool,
}

impl Located {
    /// Returns a member that has all of a blob.
    pub(super) fn complete(&self, blob: BlobHash) -> Option<Source> {
        self.sources.get(&blob).copied().filter(|source| !source.is_uploading)
    }
}

impl Coordinator {
    /// Asks the other members, except those in `failed`, for blobs. The first that has a blob is
    /// its source, so that a slow member delays only the search for blobs that the others lack.
    pub(super) async fn locate(&self, blobs: &[BlobHash], failed: &[u64]) -> Located {
        let mut asked = JoinSet::new();
        for id in self.others().into_iter().filter(|id| !failed.contains(id)) {
            let (member, list) = (self.member(id), blob_list(blobs));
            asked.spawn(async move {
                let member = member.ok()?;
                Some((id, member.reply(ANSWER_WITHIN, member.client().find(list)).await.ok()?))
            });
        }
        let mut located = Located { sources: HashMap::new(), is_uncertain: false };
        while blobs.iter().any(|blob| located.complete(*blob).is_none())
            && let Some(answer) = asked.join_next().await
        {
            let Ok(Some((member, v1::FindReply { complete, uploading }))) = answer else {
                located.is_uncertain = true;
                continue;
            };
            let complete = complete.into_iter().map(|blob| (blob, false));
            let found = complete.chain(uploading.into_iter().map(|blob| (blob, true)));
            for (v1::SizedBlob { hash, bytes }, is_uploading) in found {
                if let Ok(blob) = read_hash(&hash)
                    && located.complete(blob).is_none()
                {
                    located.sources.insert(blob, Source { member, bytes, is_uploading });
                }
            }
        }
        located
    }

    /// Returns which of the blobs this member can send. Blocks on the disk.
    pub(crate) fn find_own(&self, blobs: &[BlobHash]) -> Result<v1::FindReply, Error> {
        let mut reply = v1::FindReply::default();
        for &blob in blobs {
            // Read first, so that an upload that ends meanwhile is found as one or the other.
            let declared = self.copies.uploading.lock().get(&blob).copied();
            match (self.blobs.size(blob)?, declared) {
                (Some(bytes), _) => reply.complete.push(sized_blob((blob, bytes))),
                (None, Some(bytes)) => reply.uploading.push(sized_blob((blob, bytes))),
                (None, None) => {}
            }
        }
        Ok(reply)
    }
}

/// Returns the error for a needed blob that no member that answers has.
pub(super) fn unreachable_copies(blob: BlobHash) -> Error {
    Error::Unavailable(format!(
        "no reachable coordinator has blob {}; start those that `fleetune coordinator members` \
         shows as unreachable",
        blob.short()
    ))
}
