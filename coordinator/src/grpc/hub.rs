//! Requests for files of the coordinator's hub.

use std::sync::Arc;
use std::time::Duration;

use fleetune_hub::{Digest, Kind, RemoteFile, RepoId};
use fleetune_proto::routes;
use fleetune_proto::routes::messages::{HubFileState, HubRequest};
use tokio::time::timeout;

use super::json_routes::JsonRoutes;
use super::service::{Call, Reply};
use crate::coordinator::Coordinator;
use crate::copies::CopiedFile;
use crate::error::Error;
use crate::hub::HubFile;
use crate::tasks::spawn_blocking;

/// Time that the hub has for a check, less than a client waits for a reply.
const CHECK_WITHIN: Duration = Duration::from_secs(15);
/// Time that a request waits for the copies of a downloaded file.
const COPIES_WAIT: Duration = Duration::from_secs(5);

pub(super) fn add(server: JsonRoutes) -> JsonRoutes {
    server.unary(routes::CHECK_HUB, check).unary(routes::FETCH_FROM_HUB, fetch)
}

fn file_of(request: &HubRequest) -> Result<RemoteFile, Error> {
    let read = || {
        let (commit, name) = (request.commit.clone(), request.file.clone());
        let repo = RepoId::parse(Kind::Model, &request.repository)?;
        let digest = Digest::parse(&request.digest)?;
        Some(RemoteFile { repo, commit, name, bytes: request.bytes, digest })
    };
    let expected = "expected ORG/NAME, a commit, a path within the repository and its hash";
    read().filter(RemoteFile::is_valid).ok_or_else(|| Error::Invalid(expected.into()))
}

fn state_of(file: HubFile) -> HubFileState {
    match file {
        HubFile::Refused(why) => HubFileState::Refused(why),
        HubFile::Coming { bytes_done } => HubFileState::Coming { bytes_done },
        HubFile::Stored(blob) => HubFileState::Stored(blob),
    }
}

async fn check(coordinator: Arc<Coordinator>, call: Call<HubRequest>) -> Reply<HubFileState> {
    let Some(hub) = coordinator.hub.clone() else { return Ok(HubFileState::NoHub) };
    let file = file_of(&call.request)?;
    let store = coordinator.blobs.clone();
    let state = match timeout(CHECK_WITHIN, spawn_blocking(move || hub.check(&file, &store))).await
    {
        Ok(state) => state??,
        Err(_) => HubFile::Refused("its hub does not answer".into()),
    };
    Ok(state_of(state))
}

async fn fetch(coordinator: Arc<Coordinator>, call: Call<HubRequest>) -> Reply<HubFileState> {
    let Some(hub) = coordinator.hub.clone() else { return Ok(HubFileState::NoHub) };
    let file = file_of(&call.request)?;
    let user = call.caller.user().cloned();
    let (note, bytes) = (CopiedFile::Hub(file.digest.as_str().into()), file.bytes);
    let store = coordinator.blobs.for_upload(&call.request.upload)?;
    let (counter, weak) = (Arc::clone(&coordinator), Arc::downgrade(&coordinator));
    let guard = move |bytes| match weak.upgrade() {
        Some(it) if !it.stopping.is_cancelled() => it.require_disk_space(bytes),
        _ => Err(Error::Stopping),
    };
    let fetch = move || {
        let state = hub.fetch(file, store, Box::new(guard))?;
        if let HubFile::Stored(blob) = state {
            counter.count_uploads(user.as_ref(), &[(blob, bytes)])?;
        }
        Ok::<_, Error>(state)
    };
    let state = spawn_blocking(fetch).await??;
    if let HubFile::Stored(blob) = state {
        coordinator.copies.changes.mark(&note);
        // The client asks again for as long as it takes, but not for a submission.
        let copied = coordinator.await_copies(&[(blob, bytes)], COPIES_WAIT).await;
        if matches!(copied, Err(Error::Unavailable(_))) {
            return Ok(HubFileState::Coming { bytes_done: bytes });
        }
    }
    Ok(state_of(state))
}
