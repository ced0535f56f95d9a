//! Fake agent that uses the real protocol and trains nothing.

use std::time::Duration;

use fleetune_proto::Client;
use fleetune_proto::allocation::set_allocation;
use fleetune_proto::protocol::set_own_version;
use fleetune_proto::v1::{
    self, agent_message, agents_client::AgentsClient, coordinator_message::Message, report::Change,
};
use fleetune_shared::{Artifact, ByteSize, Device, Gpu, Offer, StepMetrics, TrainSummary};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::MetadataMap;
use tonic::{Status, Streaming};

use crate::rig::{GIB, Rig};

pub(crate) struct FakeAgent {
    sender: mpsc::Sender<v1::AgentMessage>,
    stream: Streaming<v1::CoordinatorMessage>,
    sequence: u64,
    pub(crate) welcome: v1::Welcome,
}

pub(crate) fn offer(vram: ByteSize) -> Offer {
    let gpu = Gpu {
        name: "Declared".into(),
        vram_bytes_total: vram,
        compute_capability: None,
        device: Device::Cpu,
    };
    Offer::of(gpu)
}

impl FakeAgent {
    pub(crate) async fn join(rig: &Rig, name: &str, vram: ByteSize) -> Self {
        Self::join_with(rig, name, "secret", vram, &[]).await.unwrap()
    }

    pub(crate) async fn join_with(
        rig: &Rig,
        name: &str,
        key: &str,
        vram: ByteSize,
        active: &[(u64, u32)],
    ) -> Result<Self, Status> {
        Self::join_as(rig, name, (key, 0), vram, active).await
    }

    /// Joins with the key and instance of a data folder.
    pub(crate) async fn join_as(
        rig: &Rig,
        name: &str,
        folder: (&str, u64),
        vram: ByteSize,
        active: &[(u64, u32)],
    ) -> Result<Self, Status> {
        Self::join_by(&rig.client(), name, folder, offer(vram), active).await
    }

    /// Joins over the connection of a client, which may have a certificate.
    pub(crate) async fn join_by(
        client: &Client,
        name: &str,
        (key, instance): (&str, u64),
        offer: Offer,
        active: &[(u64, u32)],
    ) -> Result<Self, Status> {
        let hello = v1::Hello {
            name: name.into(),
            key: key.into(),
            version: "test".into(),
            offer: Some(offer.into()),
            active: active
                .iter()
                .map(|&(job, attempt)| v1::ActiveAttempt { job, attempt })
                .collect(),
            instance,
            ..v1::Hello::default()
        };
        Self::greet(client, hello).await
    }

    /// Joins as an agent of version 0.8.0, which sends no protocol number.
    pub(crate) async fn unnumbered(rig: &Rig, name: &str, active: &[(u64, u32)]) -> Self {
        let (name, key, version) = (name.into(), "secret".into(), "0.8.0".into());
        let active =
            active.iter().map(|&(job, attempt)| v1::ActiveAttempt { job, attempt }).collect();
        let offer = Some(offer(GIB).into());
        let hello = v1::Hello { name, key, version, offer, active, ..v1::Hello::default() };
        Self::open(MetadataMap::new(), &rig.client(), hello).await.unwrap()
    }

    /// Joins with an offer of its own.
    pub(crate) async fn offering(rig: &Rig, offer: Offer) -> Self {
        let (name, key, offer) = ("desk".into(), "secret".into(), Some(offer.into()));
        Self::greet(&rig.client(), v1::Hello { name, key, offer, ..Default::default() })
            .await
            .unwrap()
    }

    pub(crate) async fn greet(client: &Client, hello: v1::Hello) -> Result<Self, Status> {
        Self::greet_in(None, client, hello).await
    }

    /// Joins as a temporary agent if there is an `allocation`.
    pub(crate) async fn greet_in(
        allocation: Option<u64>,
        client: &Client,
        hello: v1::Hello,
    ) -> Result<Self, Status> {
        let mut headers = MetadataMap::new();
        set_own_version(headers.as_mut());
        if let Some(allocation) = allocation {
            set_allocation(&mut headers, allocation);
        }
        Self::open(headers, client, hello).await
    }

    async fn open(headers: MetadataMap, client: &Client, hello: v1::Hello) -> Result<Self, Status> {
        let (sender, receiver) = mpsc::channel(64);
        let message = Some(agent_message::Message::Hello(hello));
        sender.send(v1::AgentMessage { message }).await.unwrap();
        let mut client = AgentsClient::new(client.channel());
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        *request.metadata_mut() = headers;
        let stream = client.session(request).await?.into_inner();
        let mut agent = Self { sender, stream, sequence: 0, welcome: v1::Welcome::default() };
        match agent.next().await {
            Some(Message::Welcome(welcome)) => Ok(Self { welcome, ..agent }),
            other => panic!("not welcomed but {other:?}"),
        }
    }

    /// Returns the next message, or `None` after the session has ended.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        let message = tokio::time::timeout(Duration::from_secs(60), self.stream.message());
        match message.await.expect("the coordinator sends a message") {
            Ok(Some(message)) => message.message,
            Ok(None) | Err(_) => None,
        }
    }

    /// Asserts that no message arrives for 300 ms.
    pub(crate) async fn hears_nothing(&mut self) {
        let message = tokio::time::timeout(Duration::from_millis(300), self.stream.message()).await;
        assert!(message.is_err(), "{message:?}");
    }

    pub(crate) async fn started(&mut self) -> v1::Start {
        match self.next().await {
            Some(Message::Start(start)) => start,
            other => panic!("not started but {other:?}"),
        }
    }

    pub(crate) async fn stopped(&mut self) -> v1::Stop {
        match self.next().await {
            Some(Message::Stop(stop)) => stop,
            other => panic!("not stopped but {other:?}"),
        }
    }

    pub(crate) async fn say(&self, message: agent_message::Message) {
        self.sender.send(v1::AgentMessage { message: Some(message) }).await.unwrap();
    }

    /// Sends heartbeats until the result is dropped or the session ends.
    pub(crate) fn keep_alive(&self, vram: ByteSize) -> AbortOnDropHandle<()> {
        let heartbeat =
            v1::Heartbeat { offer: Some(offer(vram).into()), telemetry: None, now_ms: 0 };
        let message = Some(agent_message::Message::Heartbeat(heartbeat));
        let sender = self.sender.clone();
        AbortOnDropHandle::new(tokio::spawn(async move {
            while sender.send(v1::AgentMessage { message: message.clone() }).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }))
    }

    /// Sends a report and returns its acknowledgement.
    pub(crate) async fn report(&mut self, job: u64, attempt: u32, change: Change) -> v1::Ack {
        self.sequence += 1;
        let report = v1::Report { sequence: self.sequence, job, attempt, change: Some(change) };
        self.say(agent_message::Message::Report(report)).await;
        match self.next().await {
            Some(Message::Ack(ack)) => {
                assert_eq!(ack.sequence, self.sequence);
                ack
            }
            other => panic!("not answered but {other:?}"),
        }
    }

    pub(crate) async fn step(&self, job: u64, attempt: u32, step: u64, loss: f64) {
        let metrics = StepMetrics {
            step,
            loss,
            grad_norm: 1.0,
            learning_rate: 1e-4,
            supervised_tokens: 7,
            tokens_per_second: 100.0,
            epoch: 0.1,
            extra: Default::default(),
        };
        let metrics = v1::Metrics { job, attempt, metrics: Some(metrics.into()) };
        self.say(agent_message::Message::Metrics(metrics)).await;
    }

    pub(crate) async fn log(&self, job: u64, attempt: u32, text: &str) {
        let log = v1::Log { job, attempt, at_ms: 1, text: text.into() };
        self.say(agent_message::Message::Log(log)).await;
    }
}

pub(crate) fn started(steps_total: u64) -> Change {
    Change::Started(v1::Started { step: 0, steps_total })
}

pub(crate) fn checkpoint(artifact: Artifact) -> Change {
    Change::Checkpoint(artifact.into())
}

pub(crate) fn finished(artifact: Artifact) -> Change {
    let summary = TrainSummary { steps: artifact.step, ..TrainSummary::default() };
    Change::Finished(v1::Finished {
        artifact: Some(artifact.into()),
        summary: Some(summary.into()),
    })
}

pub(crate) fn released(message: &str) -> Change {
    Change::Released(v1::Released {
        message: message.into(),
        memory_bytes_peak: None,
        peak_source: 0,
    })
}
