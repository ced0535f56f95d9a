//! Storage of uploaded files that arrive whole, over gRPC or HTTP.

use std::sync::Arc;

use fleetune_shared::{BlobHash, UserName};

use crate::coordinator::Coordinator;
use crate::error::Error;

impl Coordinator {
    /// Stores files that are in memory, unless the disk is nearly full or `user` exceeds the limit.
    /// `upload` is empty if the client sent no id.
    pub(crate) async fn store_uploads(
        self: &Arc<Self>,
        user: Option<UserName>,
        upload: &str,
        blobs: Vec<(BlobHash, Vec<u8>)>,
    ) -> Result<(), Error> {
        self.require_disk_space(0)?;
        let store = self.blobs.for_upload(upload)?;
        let put = move |it: &Self| -> Result<Vec<(BlobHash, u64)>, Error> {
            let sizes =
                Vec::from_iter(blobs.iter().map(|(hash, bytes)| (*hash, bytes.len() as u64)));
            it.count_uploads(user.as_ref(), &sizes)?;
            for (hash, bytes) in &blobs {
                store.put(*hash, bytes)?;
            }
            Ok(sizes)
        };
        let sizes = self.read_local(put).await??;
        self.copy_upload(&sizes).await
    }
}
