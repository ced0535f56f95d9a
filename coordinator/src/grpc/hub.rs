//! Requests for files of the coordinator's hub.

use std::sync::Arc;
use std::time::Duration;

use fleetune_hub::{Digest, Kind, RemoteFile, RepoId};
use fleetune_proto::v1::{self, hub_reply::State, hub_server};
use tokio::time::timeout;

use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::copies::CopiedFile;
use crate::error::Error;
use crate::hub::HubFile;
use crate::tasks::spawn_blocking;

/// Time that the hub has for a check, less than a client waits for a reply.
const CHECK_WITHIN: Duration = Duration::from_secs(15);
/// Time that a request waits for the copies of a downloaded file.
const COPIES_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Hub(pub(super) Arc<Coordinator>);

fn file_of(request: &v1::HubRequest) -> Result<RemoteFile, Error> {
    let read = || {
        let (commit, name) = (request.commit.clone(), request.file.clone());
        let repo = RepoId::parse(Kind::Model, &request.repository)?;
        let digest = Digest::parse(&request.digest)?;
        Some(RemoteFile { repo, commit, name, bytes: request.bytes, digest })
    };
    let expected = "expected ORG/NAME, a commit, a path within the repository and its hash";
    read().filter(RemoteFile::is_valid).ok_or_else(|| Error::Invalid(expected.into()))
}

/// Builds the reply; `None` stands for a coordinator without a hub.
fn reply(file: Option<HubFile>) -> v1::HubReply {
    let state = match file {
        None => State::NoHub(v1::NoHub {}),
        Some(HubFile::Refused(why)) => State::Refusal(why),
        Some(HubFile::Coming { bytes_done }) => State::BytesDone(bytes_done),
        Some(HubFile::Stored(blob)) => State::Blob(blob.0.to_vec()),
    };
    v1::HubReply { state: Some(state) }
}

service!(hub_server::Hub for Hub {
    check(v1::HubRequest) -> v1::HubReply;
    fetch(v1::HubRequest) -> v1::HubReply;
});

impl Hub {
    async fn check(&self, call: Call<v1::HubRequest>) -> Reply<v1::HubReply> {
        let Some(hub) = self.0.hub.clone() else { return Ok(reply(None)) };
        let file = file_of(&call.request)?;
        let store = self.0.blobs.clone();
        let state =
            match timeout(CHECK_WITHIN, spawn_blocking(move || hub.check(&file, &store))).await {
                Ok(state) => state??,
                Err(_) => HubFile::Refused("its hub does not answer".into()),
            };
        Ok(reply(Some(state)))
    }

    async fn fetch(&self, call: Call<v1::HubRequest>) -> Reply<v1::HubReply> {
        let Some(hub) = self.0.hub.clone() else { return Ok(reply(None)) };
        let file = file_of(&call.request)?;
        let user = call.caller.user().cloned();
        let (note, bytes) = (CopiedFile::Hub(file.digest.as_str().into()), file.bytes);
        let store = self.0.blobs.for_upload(&call.request.upload)?;
        let (coordinator, weak) = (Arc::clone(&self.0), Arc::downgrade(&self.0));
        let guard = move |bytes| match weak.upgrade() {
            Some(it) if !it.stopping.is_cancelled() => it.require_disk_space(bytes),
            _ => Err(Error::Stopping),
        };
        let fetch = move || {
            let state = hub.fetch(file, store, Box::new(guard))?;
            if let HubFile::Stored(blob) = state {
                coordinator.count_uploads(user.as_ref(), &[(blob, bytes)])?;
            }
            Ok::<_, Error>(state)
        };
        let state = spawn_blocking(fetch).await??;
        if let HubFile::Stored(blob) = state {
            self.0.copies.changes.mark(&note);
            // The client asks again for as long as it takes, but not for a submission.
            let copied = self.0.await_copies(&[(blob, bytes)], COPIES_WAIT).await;
            if matches!(copied, Err(Error::Unavailable(_))) {
                return Ok(reply(Some(HubFile::Coming { bytes_done: bytes })));
            }
        }
        Ok(reply(Some(state)))
    }
}
