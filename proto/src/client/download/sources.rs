//! Sources of a download other than the coordinator, and statistics about them.

use std::fmt;

use fleetune_shared::download_turn::SharingAgent;
use fleetune_shared::{ByteSize, JobId};

/// Another agent that may have a blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Name for messages.
    pub name: String,
    /// Address of its blob service, as `HOST:PORT`.
    pub address: String,
}

/// Place of a file in the base model of a job.
#[derive(Clone, Copy, Debug)]
pub struct BaseFile {
    /// Job that waits for the base.
    pub job: JobId,
    /// Size of the other files that the agent lacks of it.
    pub other_bytes: u64,
}

impl BaseFile {
    /// Returns `sources` for a download that reads from the coordinator only in its turn.
    #[must_use]
    pub fn in_turns(self, sources: BlobSources) -> BlobSources {
        BlobSources { base: Some(self), ..sources }
    }
}

/// Peers of a download. After the download, it also has the source of all bytes.
#[derive(Clone, Debug, Default)]
pub struct BlobSources {
    /// Peers that are used in parallel before the coordinator. Failed ones are removed.
    pub peers: Vec<Peer>,
    /// Error messages of the removed peers.
    pub failures: Vec<String>,
    /// The removed peers.
    failed: Vec<Peer>,
    /// Present if the download takes turns.
    pub(super) base: Option<BaseFile>,
    /// Verified bytes of an earlier, interrupted download.
    bytes_kept: u64,
    bytes_from_coordinator: u64,
    /// Bytes received from each peer, by name.
    bytes_from_peers: Vec<(String, u64)>,
}

impl BlobSources {
    /// Creates sources from the given peers.
    #[must_use]
    pub fn of(peers: Vec<Peer>) -> Self {
        Self { peers, ..Self::default() }
    }

    /// Returns whether no bytes were received or already present.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.to_string().is_empty()
    }

    /// Takes those of `agents` as the peers that have not failed before.
    pub(super) fn replace_peers(&mut self, agents: Vec<SharingAgent>) {
        let peers =
            agents.into_iter().map(|it| Peer { name: it.agent.to_string(), address: it.address });
        self.peers = peers.filter(|peer| !self.failed.contains(peer)).collect();
    }

    pub(super) fn record_failure(&mut self, peer: &Peer, why: &str) {
        self.failed.push(peer.clone());
        self.peers.retain(|other| other != peer);
        self.failures.push(format!("agent {} at {}: {why}", peer.name, peer.address));
    }

    /// Records the verified bytes of the partial file. In a retry, bytes received in earlier
    /// attempts are subtracted.
    pub(super) fn record_resumed(&mut self, bytes: u64) {
        let from_peers = self.bytes_from_peers.iter().map(|(_, bytes)| bytes).sum::<u64>();
        self.bytes_kept = bytes.saturating_sub(from_peers + self.bytes_from_coordinator);
    }

    pub(super) fn record_peer_bytes(&mut self, peer: &Peer, bytes: u64) {
        match self.bytes_from_peers.iter_mut().find(|(name, _)| *name == peer.name) {
            Some((_, sum)) => *sum += bytes,
            None => self.bytes_from_peers.push((peer.name.clone(), bytes)),
        }
    }

    pub(super) fn record_coordinator_bytes(&mut self, bytes: u64) {
        self.bytes_from_coordinator += bytes;
    }
}

/// Formats the sources as `8.0 MiB from agent one, 4.0 MiB from the coordinator, 3.0 MiB were
/// here`. Empty without any bytes.
impl fmt::Display for BlobSources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> = Vec::new();
        let mut add = |bytes: u64, origin: String| {
            if bytes > 0 {
                parts.push(format!("{} {origin}", ByteSize(bytes)));
            }
        };
        for (name, bytes) in &self.bytes_from_peers {
            add(*bytes, format!("from agent {name}"));
        }
        add(self.bytes_from_coordinator, "from the coordinator".into());
        add(self.bytes_kept, "were here".into());
        f.write_str(&parts.join(", "))
    }
}
