//! Search for members that have moved, at the addresses of `--join`.
//!
//! A member takes the address of any peer that opens a link to it, and links back with its own. So one
//! call is enough for both. The gate refuses a call that is meant for another member or fleet.

use std::sync::Arc;
use std::time::Duration;

use fleetune_proto::client::host_and_port;
use fleetune_proto::v1::peers_client::PeersClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::coordinator::Coordinator;

/// Pause before each round of calls.
const PAUSE: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// Runs until the coordinator stops. `hints` has addresses with commas.
pub(crate) async fn follow_hints(coordinator: Arc<Coordinator>, hints: String) {
    let search = async {
        loop {
            sleep(PAUSE).await;
            // A leader's log has all addresses.
            if coordinator.node.status().leader.is_none() {
                call_missing(&coordinator, &hints).join_all().await;
            }
        }
    };
    coordinator.stopping.run_until_cancelled(search).await;
}

/// Calls each member without a link at each hint at which no member is known to answer.
fn call_missing(Coordinator { node, peers, .. }: &Coordinator, hints: &str) -> JoinSet<()> {
    let (members, mut calls) = (node.status().members, JoinSet::new());
    let own = peers.address(&members);
    let (linked, missing): (Vec<_>, Vec<_>) =
        peers.addresses(&members).into_iter().partition(|(id, _)| peers.link(*id).is_some());
    let urls = hints.split(',').map(|it| format!("{}{}", peers.scheme(), host_and_port(it.trim())));
    for url in urls.filter(|url| *url != own && linked.iter().all(|(_, taken)| taken != url)) {
        for (id, _) in missing.iter().filter(|(_, known)| *known != url) {
            match peers.connect(*id, &url, &own).map(PeersClient::new) {
                // Most calls reach nobody, or another member.
                Ok(mut client) => drop(calls.spawn(async move {
                    let _ = timeout(ANSWER_WITHIN, client.link(tokio_stream::empty())).await;
                })),
                Err(error) => tracing::warn!(%error, "--join has an invalid address"),
            }
        }
    }
    calls
}
