//! Downloads of a base model's files, for which agents take turns on the coordinator's link.
//!
//! ```text
//!   ask, twice a second ──▶ Turn ──▶ its turn:  chunks from the coordinator
//!                                    otherwise: chunks from agents that have the file by now
//! ```
//!
//! A turn is only advice. Without an answer the download goes on, so it never fails for one.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use fleetune_shared::download_turn::{Turn, TurnRequest};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::interruption::Interruption;
use super::partial_file::PartialFile;
use super::sources::BaseFile;
use super::{BlobSources, OnProgress};
use crate::client::{Client, ClientError};
use crate::convert::json::{from_json, to_json};
use crate::v1::downloads_client::DownloadsClient;

/// Pause between two questions. The link is idle for about half of it when a turn passes on.
const ASK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 500 });
/// Time limit for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Asks once whether an agent may read from the coordinator.
///
/// # Errors
/// The status of the only attempt.
pub async fn ask_for_turn(client: &Client, request: &TurnRequest) -> Result<Turn, Status> {
    let mut downloads = DownloadsClient::new(client.transport());
    let reply = timeout(ANSWER_WITHIN, downloads.turn(to_json(request))).await;
    let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("it does not answer")))?;
    from_json(reply.get_ref()).map_err(|error| Status::internal(error.to_string()))
}

/// Source of the turns of one file.
struct Asker<'a> {
    /// Has its own connection, on which no answer waits behind chunks.
    client: Client,
    base: BaseFile,
    partial_file: &'a PartialFile,
}

impl Asker<'_> {
    /// Returns the turn.
    async fn ask(&self) -> Turn {
        let (BaseFile { job, other_bytes }, outboard) = (self.base, self.partial_file.outboard());
        let bytes_left = outboard.bytes() - self.partial_file.verified_bytes() + other_bytes;
        let request = TurnRequest { job, blob: outboard.blob(), bytes_left };
        match ask_for_turn(&self.client, &request).await {
            Ok(turn) => turn,
            // The download itself reports a coordinator that is away, or refuses this agent.
            Err(status) => {
                tracing::debug!("downloading without a turn: {status}");
                self.client.note_failure(&status);
                Turn::default()
            }
        }
    }

    /// Keeps asking, and sends each turn that differs from the last.
    async fn repeat(&self, turns: &watch::Sender<Turn>) -> Infallible {
        loop {
            sleep(ASK_EVERY).await;
            let turn = self.ask().await;
            if *turns.borrow() != turn {
                turns.send_replace(turn);
            }
        }
    }
}

impl Client {
    /// Downloads the remaining chunks of a file of a base.
    pub(super) async fn fetch_in_turns(
        &self,
        base: BaseFile,
        blob_sources: &mut BlobSources,
        partial_file: &Arc<PartialFile>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(), ClientError> {
        let asker = Asker { client: self.with_own_connection()?, base, partial_file };
        let (sender, turns) = watch::channel(asker.ask().await);
        tokio::select! {
            fetched = self.follow_turns(turns, blob_sources, partial_file, on_progress) => fetched?,
            never = asker.repeat(&sender) => match never {},
            // Otherwise the link would be idle while gigabytes are synced at the end of the file.
            error = partial_file.keep_synced() => return Err(error),
        }
        // After the last file, this passes the turn on.
        asker.ask().await;
        Ok(())
    }

    async fn follow_turns(
        &self,
        mut turns: watch::Receiver<Turn>,
        blob_sources: &mut BlobSources,
        partial_file: &Arc<PartialFile>,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<(), ClientError> {
        let mut waiting = self.waiting_for("its turn to download the base");
        while partial_file.is_incomplete() {
            let Turn { ahead, peers } = turns.borrow_and_update().clone();
            let change = Interruption::by_change_of(&turns);
            blob_sources.replace_peers(peers);
            if ahead == 0 {
                waiting.end();
                self.fetch_from_coordinator(blob_sources, partial_file, on_progress, &change)
                    .await?;
            } else if blob_sources.peers.is_empty() {
                waiting.failed(&why_waiting(ahead));
                // The sender outlives this loop.
                let _ = waiting.during(pin!(turns.changed())).await;
            } else {
                waiting.end();
                self.fetch_from_peers(blob_sources, partial_file, on_progress, &change).await?;
            }
        }
        Ok(())
    }
}

fn why_waiting(ahead: usize) -> String {
    let others =
        if ahead == 1 { "1 download goes".into() } else { format!("{ahead} downloads go") };
    format!("the coordinator's link is full, and {others} first")
}
