//! Connection to the leader, with automatic reconnects. The client chooses the member.
//!
//! This module does not depend on attempts. `crate::session` sends and receives all messages.

use std::pin::pin;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use fleetune_proto::allocation::{Departure, set_allocation};
use fleetune_proto::client::agent_sites::report_site;
use fleetune_proto::client::{Client, is_other_account, why_unreachable};
use fleetune_proto::v1::agents_client::AgentsClient;
use fleetune_proto::v1::coordinator_message::Message;
use fleetune_proto::v1::{AgentMessage, CoordinatorMessage};
use fleetune_shared::agent_site::AgentSite;
use fleetune_shared::booking::GpuLocation;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Status};

use crate::used_memory::{renew, with_used_memory};

/// Event of the connection.
#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// A connection is being opened. The first message must be a `Hello`. Nothing else may be sent
    /// before `Welcome`.
    Opened(mpsc::Sender<AgentMessage>),
    Received(Box<Message>),
    /// The connection was opened, but nothing came back so far.
    Silent,
    /// The connection broke. A new one will be opened.
    Lost(String),
    /// The coordinator refused this agent permanently.
    Refused(String),
    /// The coordinator ended the session of a temporary agent. A new one will be opened.
    Ended(Departure),
}

/// Maximum size of a message. A job specification with its inputs can exceed tonic's default.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Reason for a missing connection if nothing comes back.
pub(crate) const NO_REPLY: &str = "it accepts connections but does not answer";
/// Time without an answer after which a warning is logged.
const WARN_AFTER: Duration = Duration::from_millis(2500);
/// Pauses between connections. They are random, so that the agents of a fleet do not reconnect at
/// the same time.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times()
    .with_jitter();

/// Keeps a connection open until the receiver of `events` is dropped. A temporary agent has an
/// `allocation`.
pub(crate) async fn maintain(
    client: Client,
    allocation: Option<u64>,
    location: Option<GpuLocation>,
    site: AgentSite,
    events: mpsc::Sender<LinkEvent>,
) {
    let mut pauses = BACKOFF.build();
    loop {
        let mut welcomed = false;
        let Err(status) =
            run_connection(&client, allocation, location.as_ref(), &site, &events, &mut welcomed)
                .await
        else {
            return;
        };
        client.note_failure(&status);
        if welcomed {
            pauses = BACKOFF.build();
        }
        let event = if let Some(departure) = Departure::of(&status) {
            LinkEvent::Ended(departure)
        } else if !welcomed && is_final(&status) {
            LinkEvent::Refused(status.message().to_owned())
        } else if welcomed {
            LinkEvent::Lost(describe_end(
                &status,
                "the coordinator has ended, or the network failed",
            ))
        } else {
            LinkEvent::Lost(describe(&status))
        };
        if events.send(event).await.is_err() {
            return;
        }
        sleep(pauses.next().unwrap_or_default()).await;
    }
}

/// Waits a short time for the end of a connection whose sender was dropped. The coordinator ends it
/// after it has read all messages.
pub(crate) async fn closed(mut events: mpsc::Receiver<LinkEvent>) {
    let lost = async { while let Some(LinkEvent::Received(_)) = events.recv().await {} };
    let _ = timeout(CLOSE_TIMEOUT, lost).await;
}

/// Runs one connection until it ends. Returns `Ok` if the receiver of `events` was dropped.
async fn run_connection(
    client: &Client,
    allocation: Option<u64>,
    location: Option<&GpuLocation>,
    site: &AgentSite,
    events: &mpsc::Sender<LinkEvent>,
    welcomed: &mut bool,
) -> Result<(), Status> {
    let (sender, outbound) = mpsc::channel(64);
    if events.send(LinkEvent::Opened(sender)).await.is_err() {
        return Ok(());
    }
    let site = with_used_memory(site);
    match answered(events, Box::pin(report_site(client, &site))).await {
        Err(status) if status.code() == Code::InvalidArgument => tracing::warn!(
            "the coordinator plans without this machine's name, hours and bus: {}",
            status.message()
        ),
        reported => reported?,
    }
    let mut agents =
        AgentsClient::new(client.transport()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut request = Request::new(ReceiverStream::new(outbound));
    if let Some(allocation) = allocation {
        set_allocation(request.metadata_mut(), allocation);
    }
    if let Some(location) = location {
        fleetune_proto::convert::gpu_location::set_gpu_location(request.metadata_mut(), location);
    }
    let call = agents.session(request);
    let mut inbound = answered(events, call).await?.into_inner();
    let mut next = answered(events, inbound.message()).await?;
    let _renewal = AbortOnDropHandle::new(tokio::spawn(renew(client.clone(), site)));
    loop {
        let Some(CoordinatorMessage { message }) = next else {
            return Err(Status::unavailable("the coordinator closed the session"));
        };
        // Message types that this version does not know are ignored.
        if let Some(message) = message {
            *welcomed |= matches!(message, Message::Welcome(_));
            if events.send(LinkEvent::Received(Box::new(message))).await.is_err() {
                return Ok(());
            }
        }
        next = inbound.message().await?;
    }
}

/// Waits for an answer of the coordinator.
async fn answered<T>(
    events: &mpsc::Sender<LinkEvent>,
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let mut answer = pin!(answer);
    if let Ok(answer) = timeout(WARN_AFTER, &mut answer).await {
        return answer;
    }
    let _ = events.send(LinkEvent::Silent).await;
    let late = |_| Status::deadline_exceeded(NO_REPLY);
    timeout(REPLY_TIMEOUT, answer).await.map_err(late)?
}

/// Returns whether the status comes from the other side and not from the transport.
fn is_answer(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// Returns why a stream has failed, in words for users.
pub(crate) fn describe(status: &Status) -> String {
    let why = why_unreachable(status).unwrap_or_else(|| status.message().to_owned());
    if is_other_account(status) {
        return format!("{why}; its owner admits this agent with `fleetune token create --agent`");
    }
    why
}

/// Returns why a stream that has worked has ended, or `broken` if its transport has failed. The reasons that
/// [`describe`] gives then are those of a wrong address.
pub(crate) fn describe_end(status: &Status, broken: &str) -> String {
    if is_answer(status) { describe(status) } else { broken.into() }
}

/// Returns whether a retry is useless, because the coordinator refused the agent.
fn is_final(status: &Status) -> bool {
    let refusal = matches!(
        status.code(),
        Code::AlreadyExists
            | Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
    );
    is_answer(status) && refusal
}
