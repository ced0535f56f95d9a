//! Tests of downloads that take turns, at a coordinator whose answers the test sets.

use fleetune_shared::JobId;
use fleetune_shared::download_turn::SharingAgent;
use tokio::time::{sleep, timeout};

use super::super::sources::BaseFile;
use super::*;
use crate::waiting::Notices;

const OTHER_BYTES: u64 = 5 << 30;

/// Returns a download of a file of a base, whose coordinator gives `turn`.
async fn in_turns(manner: PeerBehaviour, turn: Option<Result<Turn, Status>>) -> Scenario {
    let mut scenario = Scenario::with(manner, &[]).await;
    *scenario.coordinator.turn.lock().unwrap() = turn;
    let base = BaseFile { job: JobId(7), other_bytes: OTHER_BYTES };
    scenario.blob_sources = base.in_turns(BlobSources::default());
    scenario
}

/// Returns a turn behind two other downloads, with the address of an agent that shares the file.
fn behind(peer: Option<String>) -> Turn {
    let peer = peer.map(|address| SharingAgent { agent: "one".parse().unwrap(), address });
    Turn { ahead: 2, peers: Vec::from_iter(peer) }
}

async fn until(holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.unwrap();
}

impl Holder {
    fn answer(&self, turn: Turn) {
        *self.turn.lock().unwrap() = Some(Ok(turn));
    }

    fn bytes_left(&self) -> Vec<u64> {
        self.questions.lock().unwrap().iter().map(|question| question.bytes_left).collect()
    }

    /// Waits until the client has had the current answer for a while.
    async fn is_asked_again(&self) {
        let before = self.bytes_left().len();
        until(|| self.bytes_left().len() > before + 5).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_download_reads_nothing_before_its_turn_and_says_why() {
    let mut scenario = in_turns(PeerBehaviour::Honest, Some(Ok(behind(None)))).await;
    let (coordinator, lines) = (scenario.coordinator.clone(), Arc::<Mutex<String>>::default());
    let told = Arc::clone(&lines);
    scenario.client =
        scenario.client.telling(Notices::lines(move |line| *told.lock().unwrap() += line));
    let steer = async {
        until(|| lines.lock().unwrap().contains("link is full, and 2 downloads go first")).await;
        assert!(coordinator.asked().is_empty());
        coordinator.answer(Turn::default());
    };
    let (origin, ()) = tokio::join!(Box::pin(scenario.arrives()), steer);
    assert_eq!(origin, "21.0 MiB from the coordinator");
    let left = coordinator.bytes_left();
    assert_eq!(left[0], OTHER_BYTES + scenario.blob.len() as u64);
    assert!(left.contains(&OTHER_BYTES), "{left:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_download_that_loses_its_turn_goes_on_at_an_agent_that_has_finished() {
    let mut scenario = in_turns(PeerBehaviour::Dawdles, Some(Ok(Turn::default()))).await;
    let (coordinator, bytes) = (scenario.coordinator.clone(), scenario.blob.len() as u64);
    let (peer, address) = serve(&scenario.blob, PeerBehaviour::Honest).await;
    let steer = async {
        until(|| coordinator.bytes_left().iter().any(|left| *left < OTHER_BYTES + bytes)).await;
        coordinator.answer(behind(None));
        coordinator.is_asked_again().await;
        coordinator.answer(behind(Some(address)));
    };
    let (origin, ()) = tokio::join!(Box::pin(scenario.arrives()), steer);
    assert!(
        origin.contains("from agent one") && origin.contains("from the coordinator"),
        "{origin}"
    );
    let passed_on = peer.asked();
    assert_eq!(passed_on, Vec::from_iter(passed_on[0]..CHUNKS));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_download_leaves_a_slow_agent_when_its_turn_comes() {
    let mut scenario = in_turns(PeerBehaviour::Honest, None).await;
    let coordinator = scenario.coordinator.clone();
    let (peer, address) = serve(&scenario.blob, PeerBehaviour::Dawdles).await;
    coordinator.answer(behind(Some(address)));
    let steer = async {
        until(|| !peer.asked().is_empty()).await;
        coordinator.answer(Turn::default());
    };
    tokio::join!(Box::pin(scenario.arrives()), steer);
    let rest = coordinator.asked();
    assert_eq!(rest, Vec::from_iter(rest[0]..CHUNKS));
    assert!(scenario.failures().is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn an_agent_that_fails_is_not_asked_again_however_often_it_is_named() {
    let mut scenario = in_turns(PeerBehaviour::Honest, None).await;
    let coordinator = scenario.coordinator.clone();
    let (peer, address) = serve(&scenario.blob, PeerBehaviour::Flips(0)).await;
    coordinator.answer(behind(Some(address.clone())));
    let steer = async {
        until(|| !peer.asked().is_empty()).await;
        for ahead in [3, 1, 0] {
            coordinator.is_asked_again().await;
            coordinator.answer(Turn { ahead, ..behind(Some(address.clone())) });
        }
    };
    tokio::join!(Box::pin(scenario.arrives()), steer);
    assert_eq!(peer.asked().iter().filter(|chunk| **chunk == 0).count(), 1);
    assert_eq!(scenario.failures().len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_coordinator_that_gives_no_turns_holds_no_download_up() {
    for turn in [None, Some(Err(Status::unavailable("no leader")))] {
        let mut scenario = in_turns(PeerBehaviour::Honest, turn).await;
        assert_eq!(scenario.arrives().await, "21.0 MiB from the coordinator");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_waiting_download_goes_on_if_its_leader_is_lost_or_frozen() {
    for is_frozen in [false, true] {
        let mut scenario = in_turns(PeerBehaviour::Honest, Some(Ok(behind(None)))).await;
        let coordinator = scenario.coordinator.clone();
        let steer = async {
            coordinator.is_asked_again().await;
            assert!(coordinator.asked().is_empty());
            if is_frozen {
                coordinator.is_frozen.store(true, Ordering::Relaxed);
            } else {
                *coordinator.turn.lock().unwrap() = Some(Err(Status::unavailable("no leader")));
            }
        };
        let arrives = timeout(Duration::from_secs(120), Box::pin(scenario.arrives()));
        let (origin, ()) = tokio::join!(arrives, steer);
        assert_eq!(origin.unwrap(), "21.0 MiB from the coordinator");
    }
}
