//! Tests of downloads from a coordinator and agents that are correct, faulty or malicious.

mod turns;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fleetune_shared::download_turn::{Turn, TurnRequest};
use fleetune_shared::{BlobHash, ByteSize};
use tokio::net::TcpListener;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

use super::{BlobSources, Peer, partial};
use crate::client::{Client, ClientError, ErrorCode};
use crate::convert::json::{from_json, to_json};
use crate::protocol::Greeter;
use crate::v1;
use crate::v1::blobs_server::{Blobs, BlobsServer};
use crate::v1::downloads_server::{Downloads, DownloadsServer};
use fleetune_blobs::{Outboard, OutboardHasher};

const MIB: usize = 1 << 20;
const CHUNKS: u64 = 21;

/// Behaviour of a server that has or had the blob.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum PeerBehaviour {
    #[default]
    Honest,
    /// One byte of this chunk is wrong.
    Flips(u64),
    /// The outboard belongs to another blob.
    LiesInOutboard,
    /// The connection fails after this number of chunks.
    Vanishes(u64),
    /// The server sends nothing after this number of chunks.
    Stalls(u64),
    /// The server pauses before each chunk.
    Dawdles,
    /// The blob was evicted from the cache.
    Evicted,
    /// The server is busy for this number of requests.
    Busy(u32),
    /// The server sends more than requested.
    Overflows,
    /// The server does not answer.
    Away,
}

#[derive(Clone, Default)]
struct Holder {
    manner: Arc<Mutex<PeerBehaviour>>,
    blob: Arc<Vec<u8>>,
    /// Requested chunks, in order and with repetitions.
    asked: Arc<Mutex<Vec<u64>>>,
    /// Answer to questions for a turn; `None` until a test gives one.
    turn: Arc<Mutex<Option<Result<Turn, Status>>>>,
    /// Whether such questions stay open, as at a frozen leader.
    is_frozen: Arc<AtomicBool>,
    questions: Arc<Mutex<Vec<TurnRequest>>>,
}

#[tonic::async_trait]
impl Downloads for Holder {
    async fn turn(&self, request: Request<v1::Json>) -> Result<Response<v1::Json>, Status> {
        let turn = self.turn.lock().unwrap().clone();
        self.questions.lock().unwrap().push(from_json(request.get_ref()).unwrap());
        if self.is_frozen.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        Ok(Response::new(to_json(&turn.unwrap_or_else(|| Ok(Turn::default()))?)))
    }
}

impl Holder {
    fn asked(&self) -> Vec<u64> {
        self.asked.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Blobs for Holder {
    async fn stat(&self, _: Request<v1::StatRequest>) -> Result<Response<v1::StatReply>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn put(
        &self,
        _: Request<Streaming<v1::PutPart>>,
    ) -> Result<Response<v1::PutReply>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn put_small(
        &self,
        _: Request<v1::PutSmallRequest>,
    ) -> Result<Response<v1::PutReply>, Status> {
        Err(Status::unimplemented("not asked here"))
    }

    async fn outboard(
        &self,
        _: Request<v1::OutboardRequest>,
    ) -> Result<Response<v1::OutboardReply>, Status> {
        let mut values = outboard(&self.blob).to_bytes();
        match *self.manner.lock().unwrap() {
            PeerBehaviour::Away => return Err(Status::unavailable("being restarted")),
            PeerBehaviour::Evicted => return Err(Status::not_found("no such blob")),
            PeerBehaviour::LiesInOutboard => values[40] ^= 1,
            _ => {}
        }
        Ok(Response::new(v1::OutboardReply { values }))
    }

    type GetStream = ReceiverStream<Result<v1::Chunk, Status>>;

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<Self::GetStream>, Status> {
        let manner = {
            let mut manner = self.manner.lock().unwrap();
            match *manner {
                PeerBehaviour::Away => return Err(Status::unavailable("being restarted")),
                PeerBehaviour::Evicted => return Err(Status::not_found("no such blob")),
                PeerBehaviour::Busy(0) => *manner = PeerBehaviour::Honest,
                PeerBehaviour::Busy(times) => {
                    *manner = PeerBehaviour::Busy(times - 1);
                    return Err(Status::resource_exhausted("others are served"));
                }
                _ => {}
            }
            *manner
        };
        let v1::GetRequest { offset, length, .. } = request.into_inner();
        let end = self.blob.len().min((offset + length) as usize);
        let bytes = self.blob[offset as usize..end].to_vec();
        let (sender, receiver) = tokio::sync::mpsc::channel(64);
        let first = offset / MIB as u64;
        self.asked.lock().unwrap().extend(first..(end.div_ceil(MIB)) as u64);
        tokio::spawn(async move {
            for (chunk, bytes) in (first..).zip(bytes.chunks(MIB)) {
                let (sent, mut bytes) = (chunk - first, bytes.to_vec());
                match manner {
                    PeerBehaviour::Flips(wrong) if wrong == chunk => bytes[77] ^= 1,
                    PeerBehaviour::Vanishes(after) if after == sent => {
                        let _ = sender.send(Err(Status::unavailable("gone"))).await;
                        return;
                    }
                    PeerBehaviour::Stalls(after) if after == sent => {
                        tokio::time::sleep(Duration::from_secs(60)).await;
                    }
                    PeerBehaviour::Dawdles => tokio::time::sleep(Duration::from_millis(300)).await,
                    PeerBehaviour::Overflows => bytes.push(0),
                    _ => {}
                }
                // Servers may split chunks into several messages.
                let rest = bytes.split_off(bytes.len() / 3);
                for bytes in [bytes, rest] {
                    if sender.send(Ok(v1::Chunk { bytes })).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

fn outboard(bytes: &[u8]) -> Outboard {
    let mut hasher = OutboardHasher::default();
    hasher.update(bytes);
    hasher.finish()
}

/// A coordinator and agents that have one blob.
struct Scenario {
    folder: tempfile::TempDir,
    blob: Arc<Vec<u8>>,
    coordinator: Holder,
    client: Client,
    holders: Vec<Holder>,
    blob_sources: BlobSources,
}

impl Scenario {
    async fn with(coordinator: PeerBehaviour, peers: &[PeerBehaviour]) -> Self {
        let length = CHUNKS as usize * MIB - 1000;
        let blob: Arc<Vec<u8>> =
            Arc::new((0..length).map(|i| (i % 251) as u8 ^ (i >> 16) as u8).collect());
        let (coordinator, address) = serve(&blob, coordinator).await;
        let mut scenario = Self {
            folder: tempfile::tempdir().unwrap(),
            blob,
            coordinator,
            client: Client::connect(&address).unwrap(),
            holders: Vec::new(),
            blob_sources: BlobSources::default(),
        };
        for (name, manner) in ["one", "two", "three"].iter().zip(peers) {
            let (holder, address) = serve(&scenario.blob, *manner).await;
            scenario.holders.push(holder);
            scenario.recommend(name, &address);
        }
        scenario
    }

    fn recommend(&mut self, name: &str, address: &str) {
        self.blob_sources.peers.push(Peer { name: name.into(), address: address.into() });
    }

    fn name(&self) -> BlobHash {
        outboard(&self.blob).blob()
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("model.safetensors")
    }

    async fn try_download(&mut self) -> Result<Outboard, ClientError> {
        let (name, path) = (self.name(), self.path());
        let bytes = ByteSize(self.blob.len() as u64);
        self.client.download_from(&mut self.blob_sources, name, bytes, &path, |_, _| {}).await
    }

    /// Downloads the blob and checks that no other file is left.
    async fn arrives(&mut self) -> String {
        assert_eq!(self.try_download().await.unwrap(), outboard(&self.blob));
        assert!(std::fs::read(self.path()).unwrap() == *self.blob);
        assert_eq!(count(self.folder.path()), 1);
        self.blob_sources.to_string()
    }

    /// Returns the failures of peers without their addresses.
    fn failures(&self) -> Vec<String> {
        let short = |text: &String| {
            let (who, why) = text.split_once(" at ").unwrap();
            format!("{who}: {}", why.split_once(": ").unwrap().1)
        };
        self.blob_sources.failures.iter().map(short).collect()
    }
}

async fn serve(blob: &Arc<Vec<u8>>, manner: PeerBehaviour) -> (Holder, String) {
    let holder = Holder {
        manner: Arc::new(Mutex::new(manner)),
        blob: Arc::clone(blob),
        ..Holder::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let service = BlobsServer::new(holder.clone());
    let incoming = TcpListenerStream::new(listener);
    let server = tonic::transport::Server::builder().add_service(Greeter).add_service(service);
    tokio::spawn(
        server.add_service(DownloadsServer::new(holder.clone())).serve_with_incoming(incoming),
    );
    (holder, address)
}

fn count(folder: &Path) -> usize {
    std::fs::read_dir(folder).unwrap().count()
}

fn all() -> BTreeSet<u64> {
    (0..CHUNKS).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn peers_share_the_work_and_the_coordinator_has_none() {
    let mut scenario =
        Scenario::with(PeerBehaviour::Honest, &[PeerBehaviour::Honest, PeerBehaviour::Honest])
            .await;
    let origin = scenario.arrives().await;
    assert!(origin.contains("from agent one") && origin.contains("from agent two"), "{origin}");
    assert!(!origin.contains("coordinator"), "{origin}");
    let (one, two) = (scenario.holders[0].asked(), scenario.holders[1].asked());
    let both: Vec<u64> = [&one[..], &two[..]].concat();
    assert_eq!(both.len() as u64, CHUNKS, "nothing twice");
    assert_eq!(both.into_iter().collect::<BTreeSet<_>>(), all());
    assert_eq!(scenario.coordinator.asked(), [0; 0]);
    assert_eq!(scenario.failures(), [""; 0]);
}

#[tokio::test]
async fn a_peer_with_wrong_data_costs_one_chunk_and_is_not_asked_again() {
    let mut scenario = Scenario::with(PeerBehaviour::Honest, &[PeerBehaviour::Flips(3)]).await;
    let origin = scenario.arrives().await;
    assert_eq!(origin, "3.0 MiB from agent one, 18.0 MiB from the coordinator");
    let short = scenario.name().short();
    let lie = format!("agent one: it sent a damaged chunk, 4 of 21, of blob {short}");
    assert_eq!(scenario.failures(), [lie]);
    assert_eq!(scenario.holders[0].asked(), (0..8).collect::<Vec<_>>());
    assert_eq!(scenario.coordinator.asked(), (3..CHUNKS).collect::<Vec<_>>());
    assert!(scenario.blob_sources.peers.is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn second_peer_completes_a_download() {
    let bad = [
        PeerBehaviour::Vanishes(2),
        PeerBehaviour::Stalls(1),
        PeerBehaviour::Evicted,
        PeerBehaviour::Overflows,
    ];
    let because = [
        "gone",
        "it sent no whole chunk within 2 s",
        "it does not have the blob any more",
        "it sent a damaged chunk",
    ];
    for (manner, why) in bad.into_iter().zip(because) {
        let mut scenario =
            Scenario::with(PeerBehaviour::Honest, &[manner, PeerBehaviour::Honest]).await;
        let origin = scenario.arrives().await;
        assert!(origin.contains("from agent two"), "{origin}");
        assert_eq!(scenario.coordinator.asked(), [0; 0], "{manner:?}");
        let failures = scenario.failures();
        assert!(failures[0].starts_with(&format!("agent one: {why}")), "{failures:?}");
        assert_eq!((failures.len(), scenario.blob_sources.peers.len()), (1, 1), "{manner:?}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn peers_that_cannot_be_reached_leave_all_to_the_coordinator() {
    let mut scenario = Scenario::with(PeerBehaviour::Honest, &[]).await;
    scenario.recommend("closed", "127.0.0.1:1");
    scenario.recommend("nonsense", "no such place");
    assert_eq!(scenario.arrives().await, "21.0 MiB from the coordinator");
    let failures = scenario.failures().join("\n");
    assert!(failures.contains("agent closed: no response"), "{failures}");
    assert!(failures.contains("agent nonsense: `http://no such place` is not"), "{failures}");
}

#[tokio::test]
async fn a_busy_peer_is_asked_again() {
    let mut scenario = Scenario::with(PeerBehaviour::Honest, &[PeerBehaviour::Busy(3)]).await;
    assert_eq!(scenario.arrives().await, "21.0 MiB from agent one");
    assert_eq!(scenario.failures(), [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn peers_have_outboards_too_and_a_false_one_is_refused() {
    let mut scenario = Scenario::with(
        PeerBehaviour::Away,
        &[PeerBehaviour::LiesInOutboard, PeerBehaviour::Honest],
    )
    .await;
    assert_eq!(scenario.arrives().await, "21.0 MiB from agent two");
    let failures = scenario.failures();
    let short = scenario.name().short();
    let lie = format!("agent one: it sent blob {short} with chunk hashes whose root is ");
    assert!(failures[0].starts_with(&lie), "{failures:?}");
    assert_eq!(scenario.holders[0].asked(), [0; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_false_outboard_of_the_coordinators_is_an_error_and_leaves_nothing() {
    let mut scenario = Scenario::with(PeerBehaviour::LiesInOutboard, &[]).await;
    let error = scenario.try_download().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
    let mut scenario = Scenario::with(PeerBehaviour::Flips(20), &[]).await;
    let error = scenario.try_download().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
    assert!(error.message.contains("a damaged chunk, 21 of 21"), "{error}");
    assert_eq!(count(scenario.folder.path()), 0);
}

#[tokio::test]
async fn partial_file_resumes_from_verified_chunks() {
    let mut scenario = Scenario::with(PeerBehaviour::Honest, &[PeerBehaviour::Honest]).await;
    let partial = partial(&scenario.path(), scenario.name());
    let mut rest = scenario.blob[..12 * MIB].to_vec();
    rest[5 * MIB] ^= 1;
    rest.truncate(11 * MIB + 9);
    std::fs::write(&partial, rest).unwrap();
    assert_eq!(scenario.arrives().await, "11.0 MiB from agent one, 10.0 MiB were here");
    let lacked: Vec<u64> = [5].into_iter().chain(11..CHUNKS).collect();
    assert_eq!(scenario.holders[0].asked(), lacked);
}

#[tokio::test]
#[ignore = "slow"]
async fn chunks_survive_a_coordinator_outage() {
    let mut scenario = Scenario::with(PeerBehaviour::Away, &[PeerBehaviour::Vanishes(6)]).await;
    let error = scenario.try_download().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::Unavailable, "{error}");
    *scenario.coordinator.manner.lock().unwrap() = PeerBehaviour::Honest;
    assert_eq!(scenario.arrives().await, "6.0 MiB from agent one, 15.0 MiB from the coordinator");
    assert_eq!(scenario.coordinator.asked(), (6..CHUNKS).collect::<Vec<_>>());
    assert_eq!(scenario.failures(), ["agent one: gone"], "it is not asked again");
}
