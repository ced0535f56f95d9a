//! The links of one trainer.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use fleetune_proto::Client;
use fleetune_proto::v1::to_trainer::Message;
use fleetune_proto::v1::workers_client::WorkersClient;
use fleetune_proto::v1::{LinkEnd, Packet, PeerTrainers, ToTrainer};
use fleetune_shared::{AgentName, LinkServer};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use crate::attempt::AttemptId;
use crate::frames::{MESSAGE_BYTES_MAX, Outbox};
use crate::link::{describe, describe_end};

/// One direction of a link.
pub(crate) type Packets = Pin<Box<dyn Stream<Item = Result<Packet, Status>> + Send>>;

/// Returns the refusal for a trainer that has not started, has ended, or does not know the caller yet.
pub(super) fn not_running() -> Status {
    Status::not_found("no trainer here has the caller as its peer")
}

pub(crate) struct Endpoint {
    id: AttemptId,
    client: Client,
    to_trainer: Outbox<ToTrainer>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    peers: PeerTrainers,
    /// By the ID of the other trainer.
    links: HashMap<u64, Link>,
    /// Number of links so far.
    opened: u64,
}

/// Dropping it ends both directions.
struct Link {
    number: u64,
    /// A trainer sends at most one round to a peer that does not answer, which limits this queue.
    outgoing: UnboundedSender<Packet>,
    _reader: AbortOnDropHandle<()>,
}

impl Endpoint {
    pub(super) fn new(id: AttemptId, client: Client, to_trainer: Outbox<ToTrainer>) -> Self {
        Self { id, client, to_trainer, state: Mutex::default() }
    }

    pub(super) fn id(&self) -> AttemptId {
        self.id
    }

    /// Takes a new list of peers, and ends the links to all others.
    pub(super) fn set_peers(&self, peers: PeerTrainers) {
        let mut state = self.state.lock();
        if state.peers == peers {
            return;
        }
        for (peer, _) in state.links.extract_if(|id, _| peers.peers.iter().all(|it| it.job != *id))
        {
            self.tell(Message::End(LinkEnd { peer, error: String::new() }));
        }
        self.tell(Message::Peers(peers.clone()));
        state.peers = peers;
    }

    /// Sends a packet of its trainer, over a new link if there is none. `local` is the receiver's endpoint if
    /// this process has it.
    pub(super) fn send(self: &Arc<Self>, packet: Packet, local: Option<Arc<Self>>) {
        let (from, to, attempt) = (self.id.job.0, packet.to, self.id.attempt.0);
        let mut state = self.state.lock();
        if !state.links.contains_key(&to) {
            let Some(peer) = state.peers.peers.iter().find(|it| it.job == to && from < to) else {
                return self.tell(Message::End(LinkEnd { peer: to, error: String::new() }));
            };
            let (outgoing, packets) = unbounded_channel();
            let packets = UnboundedReceiverStream::new(packets);
            let (client, server) = (self.client.clone(), peer.server.clone());
            let connecting = async move {
                if let Some(local) = local {
                    return local.accept(from, None, Box::pin(packets.map(Ok)));
                }
                let server = LinkServer::try_from(server.ok_or_else(not_running)?);
                let server = server.map_err(|error| Status::invalid_argument(error.to_string()))?;
                let client = client.connect_agent(&server.address, server.agent);
                let client = client.map_err(|error| Status::invalid_argument(error.message))?;
                let opening = tokio_stream::once(Packet { from, to, attempt, data: Vec::new() });
                let mut workers = WorkersClient::new(client.transport())
                    .max_decoding_message_size(MESSAGE_BYTES_MAX);
                let incoming = workers.link(opening.chain(packets)).await?.into_inner();
                Ok(Box::pin(incoming) as Packets)
            };
            self.attach(&mut state, to, outgoing, connecting);
        }
        // The reader of a link reports its end.
        let _ = state.links[&to].outgoing.send(packet);
    }

    /// Accepts a link from the trainer `from`, which replaces an earlier one. `caller` is the agent that has
    /// opened it, if a certificate tells. Returns the packets for that trainer.
    pub(super) fn accept(
        self: &Arc<Self>,
        from: u64,
        caller: Option<&AgentName>,
        incoming: Packets,
    ) -> Result<Packets, Status> {
        let mut state = self.state.lock();
        let peer = state.peers.peers.iter().find(|it| it.job == from).ok_or_else(not_running)?;
        if caller.is_some_and(|caller| caller.as_str() != peer.agent) {
            return Err(Status::permission_denied("that trainer runs on another agent"));
        }
        let (outgoing, packets) = unbounded_channel();
        self.attach(&mut state, from, outgoing, async { Ok(incoming) });
        Ok(Box::pin(UnboundedReceiverStream::new(packets).map(Ok)))
    }

    /// Adds a link, whose packets go to the trainer until it ends.
    fn attach(
        self: &Arc<Self>,
        state: &mut State,
        peer: u64,
        outgoing: UnboundedSender<Packet>,
        connecting: impl Future<Output = Result<Packets, Status>> + Send + 'static,
    ) {
        state.opened += 1;
        let (number, endpoint, to_trainer) =
            (state.opened, Arc::downgrade(self), self.to_trainer.clone());
        let reader = tokio::spawn(async move {
            let read = async {
                let mut incoming = connecting.await?;
                let broken = |status: Status| {
                    Status::new(status.code(), describe_end(&status, "the connection has ended"))
                };
                while let Some(Packet { data, .. }) = incoming.try_next().await.map_err(broken)? {
                    let permit = to_trainer.reserve(data.len()).await;
                    let packet = Packet { from: peer, data, ..Packet::default() };
                    to_trainer.send(ToTrainer { message: Some(Message::Packet(packet)) }, permit);
                }
                Ok::<_, Status>(())
            };
            let failure = read.await.err().filter(|status| status.code() != Code::NotFound);
            Self::detach(
                &endpoint,
                (peer, number),
                failure.as_ref().map(describe).unwrap_or_default(),
            );
        });
        state
            .links
            .insert(peer, Link { number, outgoing, _reader: AbortOnDropHandle::new(reader) });
    }

    /// Removes a link that has ended, unless another has replaced it.
    fn detach(endpoint: &Weak<Self>, (peer, number): (u64, u64), error: String) {
        let Some(endpoint) = endpoint.upgrade() else { return };
        let mut state = endpoint.state.lock();
        if state.links.get(&peer).is_some_and(|it| it.number == number) {
            endpoint.tell(Message::End(LinkEnd { peer, error }));
            state.links.remove(&peer);
        }
    }

    fn tell(&self, message: Message) {
        self.to_trainer.send(ToTrainer { message: Some(message) }, None);
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "links of attempt {}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use fleetune_proto::v1::PeerTrainer;

    use super::*;

    #[tokio::test]
    async fn only_the_agent_of_a_peer_gets_a_link_and_only_while_it_is_one() {
        let (to_trainer, _unwritten) = Outbox::new();
        let client = Client::connect("127.0.0.1:1").unwrap();
        let endpoint = Arc::new(Endpoint::new(AttemptId::from_proto(9, 1), client, to_trainer));
        let link = |from, caller: &str| {
            let caller = AgentName::try_from(caller.to_owned()).unwrap();
            endpoint.accept(from, Some(&caller), Box::pin(tokio_stream::pending()))
        };
        let refusal = |from, caller| link(from, caller).err().map(|status| status.code());
        assert_eq!(refusal(7, "one"), Some(Code::NotFound));
        let peers = vec![PeerTrainer { job: 7, agent: "one".into(), server: None }];
        endpoint.set_peers(PeerTrainers { job: 9, attempt: 1, peers });
        assert_eq!(refusal(7, "two"), Some(Code::PermissionDenied));
        assert_eq!(refusal(8, "one"), Some(Code::NotFound));
        let mut packets = link(7, "one").unwrap();
        endpoint.send(Packet { to: 7, data: vec![1], ..Packet::default() }, None);
        assert_eq!(packets.next().await.unwrap().unwrap().data, [1]);
        endpoint.set_peers(PeerTrainers { job: 9, attempt: 1, peers: Vec::new() });
        assert!(packets.next().await.is_none());
    }
}
