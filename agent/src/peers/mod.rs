//! Links between the trainers of one training on several GPUs, which have no network themselves.
//!
//! ```text
//!   trainer ◀─ pipes ─▶ Endpoint ◀══ gRPC to the other agent's `--share` ══▶ Endpoint ◀─ pipes ─▶ trainer
//!                          └────── channels, if the Switch of this process has both ──────┘
//! ```
//!
//! An endpoint has links only to the trainers that the coordinator names as its peers.

mod endpoint;
pub(crate) mod pipes;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use fleetune_proto::Client;
use fleetune_proto::v1::{Packet, PeerTrainers, ToTrainer};
use fleetune_shared::{AgentName, LinkServer, WorkerLinks};
use parking_lot::Mutex;
use tonic::Status;

use self::endpoint::not_running;
pub(crate) use self::endpoint::{Endpoint, Packets};
use crate::attempt::AttemptId;
use crate::frames::Outbox;

/// The endpoints of all agents of one process.
#[derive(Debug)]
pub(crate) struct Switch {
    /// Tells this process from others.
    id: u64,
    /// Empty unless the owner has enabled it.
    server: OnceLock<LinkServer>,
    endpoints: Mutex<HashMap<AttemptId, Weak<Endpoint>>>,
}

impl Switch {
    pub(crate) fn new() -> Arc<Self> {
        // The number stays exact as a number of JavaScript.
        let id = uuid::Uuid::new_v4().as_u64_pair().1 & ((1 << 53) - 1);
        Arc::new(Self { id, server: OnceLock::new(), endpoints: Mutex::default() })
    }

    pub(crate) fn set_server(&self, server: LinkServer) {
        self.server.get_or_init(|| server);
    }

    /// Returns how other trainers reach those of this process.
    pub(crate) fn offer(&self) -> WorkerLinks {
        WorkerLinks { process: self.id, server: self.server.get().cloned() }
    }

    /// Creates the endpoint of an attempt. Its links end when it is dropped.
    pub(crate) fn open(
        &self,
        id: AttemptId,
        client: Client,
        to_trainer: Outbox<ToTrainer>,
    ) -> Arc<Endpoint> {
        let endpoint = Arc::new(Endpoint::new(id, client, to_trainer));
        let mut endpoints = self.endpoints.lock();
        endpoints.retain(|_, it| it.strong_count() > 0);
        endpoints.insert(id, Arc::downgrade(&endpoint));
        endpoint
    }

    /// Passes the coordinator's list on to its attempt, if that has a trainer.
    pub(crate) fn set_peers(&self, peers: PeerTrainers) {
        if let Some(endpoint) = self.endpoint(AttemptId::from_proto(peers.job, peers.attempt)) {
            endpoint.set_peers(peers);
        }
    }

    /// Sends a packet of the trainer behind `from`.
    pub(crate) fn send(&self, from: &Arc<Endpoint>, packet: Packet) {
        let local = self.endpoint(AttemptId::from_proto(packet.to, from.id().attempt.0));
        from.send(packet, local);
    }

    /// Accepts the link that `opening` asks for, from the agent that its certificate names, if the fleet
    /// has certificates. Returns the packets for that agent.
    pub(crate) fn accept(
        &self,
        opening: &Packet,
        caller: Option<&AgentName>,
        incoming: Packets,
    ) -> Result<Packets, Status> {
        let endpoint = self.endpoint(AttemptId::from_proto(opening.to, opening.attempt));
        endpoint.ok_or_else(not_running)?.accept(opening.from, caller, incoming)
    }

    fn endpoint(&self, id: AttemptId) -> Option<Arc<Endpoint>> {
        self.endpoints.lock().get(&id)?.upgrade()
    }
}
