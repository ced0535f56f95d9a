//! Sessions of agents. An agent sends a hello and then reports. The coordinator tells it which
//! attempts to start and stop.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use fleetune_proto::peak;
use fleetune_proto::v1::{
    self, agent_message::Message as Incoming, agents_server, coordinator_message::Message,
    report::Change,
};
use fleetune_scheduler::state::{ActiveAttempt, Command, Refusal, Report};
use fleetune_shared::{AgentName, Artifact, Attempt, FailureKind, JobId, Offer};
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status, Streaming};

use super::Stream;
use super::resent::ResentLines;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;
use crate::raft::ProposeError;
use crate::requests::Caller;
use crate::sessions::Session;

const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which an agent that reads no replies is unresponsive.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const KEY_BYTES_MAX: usize = 256;
const ACTIVE_ATTEMPTS_MAX: usize = 1000;
const MESSAGE_CHARS_MAX: usize = 16 << 10;
/// Minimum change of the memory used by others that is written to the log.
const FOREIGN_BYTES_CHANGE_MIN: u64 = 32 << 20;

pub(super) struct Agents {
    coordinator: Arc<Coordinator>,
}

impl Agents {
    pub(super) fn new(coordinator: Arc<Coordinator>) -> Self {
        Self { coordinator }
    }

    async fn welcome(
        &self,
        caller: &Caller,
        mut stream: Streaming<v1::AgentMessage>,
    ) -> Result<Stream<v1::CoordinatorMessage>, Error> {
        let first = tokio::time::timeout(HELLO_TIMEOUT, stream.message()).await;
        let first = match first {
            Ok(Ok(Some(v1::AgentMessage { message: Some(Incoming::Hello(hello)) }))) => Ok(hello),
            Ok(Ok(_)) => Err(Error::Invalid("a session begins with a hello".into())),
            Ok(Err(status)) => Err(Error::Invalid(format!("no hello arrived: {status}"))),
            Err(_) => Err(Error::TooSlow("no hello arrived in time".into())),
        };
        let coordinator = &self.coordinator;
        let offset = ClockOffset::default();
        let hello = Hello::read(first?, &offset, coordinator.clock.now_ms())?;
        coordinator.node.read_barrier().await?;
        coordinator.state(|state| caller.require_agent(state, &hello.name, &hello.key_hash))?;
        if !coordinator.state(|state| state.may_join(&hello.name, &hello.key_hash)) {
            return Err(Refusal::NameTaken(hello.name).into());
        }
        self.wait_for_name(&hello).await?;
        // The session must be open before the join is in the log, because effects of the join are
        // sent to it.
        let (session, receiver) = coordinator.sessions.open(&hello.name, &coordinator.clock);
        coordinator.sessions.send(
            &hello.name,
            Message::Welcome(v1::Welcome {
                heartbeat_ms: coordinator.heartbeat.as_millis() as u64,
                lease_ms: coordinator.lease.as_millis() as u64,
            }),
        );
        tracing::info!(agent = %hello.name, version = %hello.version, active = hello.active.len(), "joins");
        let join = Command::Join {
            agent: hello.name,
            key_hash: hello.key_hash,
            instance: hello.instance,
            offer: hello.offer,
            active: hello.active,
            version: hello.version.clone(),
            now_ms: coordinator.clock.now_ms(),
        };
        if let Err(error) = coordinator.propose(&join).await {
            coordinator.sessions.close(&session);
            return Err(error);
        }
        let (coordinator, version) = (Arc::clone(coordinator), hello.version);
        let task =
            SessionTask { coordinator, session, version, offset, resent: Default::default() };
        tokio::spawn(task.run(stream));
        Ok(Stream::new(receiver))
    }

    /// Waits while another process with this agent's name and key may be running. Refuses the new
    /// process when a message from the other one arrives. Admits it when the other one was silent
    /// for a lease, for example after a power failure.
    async fn wait_for_name(&self, hello: &Hello) -> Result<(), Error> {
        let Coordinator { sessions, clock, heartbeat, lease, stopping, .. } = &*self.coordinator;
        let lease_ms = lease.as_millis() as u64;
        // Messages that the other process sent before it ended may arrive late.
        let proof_at = Instant::now() + 2 * *heartbeat;
        loop {
            let agent = self.coordinator.state(|state| state.agent(&hello.name).cloned());
            let Some(agent) = agent.filter(|agent| agent.key_hash == hello.key_hash) else {
                return Ok(());
            };
            let now_ms = clock.now_ms();
            let (admitted, silence_ms) = sessions.with_liveness(|liveness| {
                let admitted = liveness.admits(&agent, hello.instance, lease_ms, now_ms);
                (admitted, now_ms.saturating_sub(liveness.last_contact_ms(&agent.name)))
            });
            if admitted {
                return Ok(());
            }
            if Duration::from_millis(silence_ms) < proof_at.elapsed() {
                return Err(Error::NameInUse(agent.name));
            }
            tokio::select! {
                () = tokio::time::sleep(*heartbeat) => {}
                () = stopping.cancelled() => return Err(Error::Stopping),
            }
        }
    }
}

#[tonic::async_trait]
impl agents_server::Agents for Agents {
    type SessionStream = Stream<v1::CoordinatorMessage>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (caller, stream) = Caller::of(request)?;
        Ok(Response::new(self.welcome(&caller, stream).await?))
    }
}

struct Hello {
    name: AgentName,
    key_hash: [u8; 32],
    instance: u64,
    version: String,
    offer: Offer,
    active: Vec<ActiveAttempt>,
}

impl Hello {
    fn read(hello: v1::Hello, offset: &ClockOffset, now_ms: u64) -> Result<Self, Error> {
        let v1::Hello { name, key, version, offer, active, instance, now_ms: agent_ms } = hello;
        offset.measure(agent_ms, now_ms);
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            let found = key.len();
            let message = format!("a key of {found} bytes, expected 1 to {KEY_BYTES_MAX}");
            return Err(Error::Invalid(message));
        }
        if active.len() > ACTIVE_ATTEMPTS_MAX {
            return Err(Error::LimitExceeded(format!(
                "{} active attempts on one agent",
                active.len()
            )));
        }
        let active = active
            .into_iter()
            .map(|h| ActiveAttempt { job: JobId(h.job), attempt: Attempt(h.attempt) })
            .collect();
        Ok(Self {
            name: AgentName::try_from(name).map_err(|error| Error::Invalid(error.to_string()))?,
            key_hash: *blake3::hash(key.as_bytes()).as_bytes(),
            instance,
            version: version.chars().filter(|c| !c.is_control()).take(40).collect(),
            offer: read_offer(offer, offset)?,
            active,
        })
    }
}

fn read_offer(offer: Option<v1::Offer>, offset: &ClockOffset) -> Result<Offer, Error> {
    let offer = offer.ok_or_else(|| Error::Invalid("the offer is missing".into()))?;
    let offer = Offer::try_from(offer)?;
    let availability = offer.availability.clone().by_clock(offset.ahead_ms());
    Ok(Offer { availability, ..offer })
}

/// Difference between the coordinator's clock and an agent's clock. It changes only if one of the
/// clocks was set, not with the latency of messages, because every change of an offer is an entry
/// in the log.
#[derive(Debug, Default)]
struct ClockOffset(AtomicI64);

impl ClockOffset {
    /// Minimum change of the difference that is adopted.
    const CHANGE_MS_MIN: u64 = 10_000;

    fn ahead_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Updates the difference from the agent's time in a message that has just arrived. `agent_ms`
    /// is 0 if the message has no time.
    fn measure(&self, agent_ms: u64, now_ms: u64) {
        let ahead_ms = now_ms.wrapping_sub(agent_ms).cast_signed();
        if agent_ms > 0 && ahead_ms.abs_diff(self.ahead_ms()) >= Self::CHANGE_MS_MIN {
            self.0.store(ahead_ms, Ordering::Relaxed);
        }
    }
}

/// Open session after the hello.
struct SessionTask {
    coordinator: Arc<Coordinator>,
    session: Session,
    /// The agent's version of Fleetune.
    version: String,
    offset: ClockOffset,
    resent: ResentLines,
}

impl SessionTask {
    async fn run(self, mut stream: Streaming<v1::AgentMessage>) {
        let agent = &self.session.agent;
        let ended = loop {
            let message = tokio::select! {
                () = self.session.ended.cancelled() => {
                    break Err(Error::Superseded("the session was ended by the coordinator".into()));
                }
                () = self.coordinator.stopping.cancelled() => break Err(Error::Stopping),
                message = stream.message() => message,
            };
            match message {
                Ok(Some(v1::AgentMessage { message: Some(message) })) => {
                    if let Err(error) = self.on_message(message).await {
                        break Err(error);
                    }
                }
                // A message of a newer agent version.
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => break Ok(()),
            }
        };
        self.coordinator.sessions.close(&self.session);
        match ended {
            Ok(()) => tracing::info!(%agent, "the agent closed its session"),
            Err(error) => {
                tracing::info!(%agent, %error, "the coordinator closes the session");
                // The agent may have stopped reading.
                let _ = self.session.sender.try_send(Err(error.into()));
            }
        }
    }

    async fn on_message(&self, message: Incoming) -> Result<(), Error> {
        let Coordinator { sessions, clock, journal, .. } = &*self.coordinator;
        if !sessions.record_contact(&self.session, clock) {
            return Err(Error::Superseded("a newer session of this agent is open".into()));
        }
        match message {
            Incoming::Hello(_) => Err(Error::Invalid("a second hello within a session".into())),
            Incoming::Heartbeat(v1::Heartbeat { offer, telemetry, now_ms }) => {
                self.offset.measure(now_ms, clock.now_ms());
                if let Some(telemetry) = telemetry {
                    sessions.record_telemetry(&self.session, telemetry.try_into()?);
                }
                self.renew_offer(offer).await
            }
            Incoming::Report(report) => {
                self.report(report).await?;
                // Writing to the log can take long. That time does not count as silence.
                sessions.record_contact(&self.session, clock);
                Ok(())
            }
            Incoming::Metrics(v1::Metrics { job, attempt, metrics }) => {
                if let Some(metrics) = metrics
                    && self.owns_attempt(JobId(job), Attempt(attempt))
                {
                    journal.metrics(JobId(job), &metrics.try_into()?);
                }
                Ok(())
            }
            Incoming::Samples(v1::AttemptSamples { job, attempt, samples }) => {
                let job = JobId(job);
                if let Some(samples) = samples.filter(|_| self.owns_attempt(job, Attempt(attempt)))
                {
                    journal.write_samples(job, &samples.into());
                }
                Ok(())
            }
            Incoming::Log(line) => self.log(line, false).await,
            Incoming::ResentLog(line) => self.log(line, true).await,
        }
    }

    async fn log(&self, line: v1::Log, is_resent: bool) -> Result<(), Error> {
        let (job, attempt) = (JobId(line.job), Attempt(line.attempt));
        let at_ms = line.at_ms.saturating_add_signed(self.offset.ahead_ms());
        let line = LogLine { attempt, at_ms, text: line.text };
        if self.owns_attempt(job, attempt)
            && (!is_resent || self.resent.is_missing(&self.coordinator, job, &line).await?)
        {
            self.coordinator.journal.log(job, &line);
        }
        Ok(())
    }

    /// Returns whether `attempt` is the job's current or last attempt and ran on this agent.
    fn owns_attempt(&self, job: JobId, attempt: Attempt) -> bool {
        self.coordinator.state(|state| {
            state.job(job).is_some_and(|job| {
                job.attempt == attempt && job.agent() == Some(&self.session.agent)
            })
        })
    }

    async fn renew_offer(&self, offer: Option<v1::Offer>) -> Result<(), Error> {
        if offer.is_none() {
            return Ok(());
        }
        let (agent, offer) = (&self.session.agent, read_offer(offer, &self.offset)?);
        let known = self.coordinator.state(|state| state.agent(agent).map(|a| a.offer.clone()));
        let changed = known.is_none_or(|known| {
            let (before, now) = (known.vram_bytes_foreign, offer.vram_bytes_foreign);
            before.0.abs_diff(now.0) >= FOREIGN_BYTES_CHANGE_MIN
                || Offer { vram_bytes_foreign: now, ..known } != offer
        });
        if !changed {
            return Ok(());
        }
        let command = Command::Offer { agent: agent.clone(), offer };
        match self.coordinator.propose(&command).await {
            // The next heartbeat contains the offer again.
            Ok(_) | Err(Error::Propose(ProposeError::DiskFull)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn report(&self, report: v1::Report) -> Result<(), Error> {
        let v1::Report { sequence, job, attempt, change } = report;
        let (job, attempt) = (JobId(job), Attempt(attempt));
        let outcome = self.apply_report(job, attempt, change).await;
        let (refusal, reason) = match outcome {
            Ok(()) => (v1::AckRefusal::Unspecified, String::new()),
            // The report is valid. The agent sends it again in its next session.
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => {
                tracing::warn!(agent = %self.session.agent, %job, %attempt, %error, "report refused");
                (refusal_of(&error), error.to_string())
            }
        };
        let (accepted, refusal) = (reason.is_empty(), refusal.into());
        let ack = v1::Ack { sequence, accepted, reason, refusal };
        let message = v1::CoordinatorMessage { message: Some(Message::Ack(ack)) };
        self.session
            .sender
            .send_timeout(Ok(message), REPLY_TIMEOUT)
            .await
            .map_err(|_| Error::TooSlow("replies were not read in time".into()))
    }

    /// Returns the message for a job that the agent's version cannot read.
    fn too_old(&self, why: &str) -> String {
        let (agent, version) = (&self.session.agent, &self.version);
        let own = env!("CARGO_PKG_VERSION");
        format!(
            "agent `{agent}` runs Fleetune {version}, which cannot read this job; upgrade it to {own} ({why})"
        )
    }

    async fn apply_report(
        &self,
        job: JobId,
        attempt: Attempt,
        change: Option<Change>,
    ) -> Result<(), Error> {
        let mut report = match read_report(change)? {
            Report::Unreadable { message } => {
                Report::Unreadable { message: self.too_old(&message) }
            }
            report => report,
        };
        let mut blobs = HashSet::new();
        if let Report::Checkpoint { artifact } | Report::Finished { artifact, .. } = &report {
            blobs.extend(artifact.files.iter().map(|file| file.blob));
            let (coordinator, files) = (Arc::clone(&self.coordinator), artifact.files.clone());
            spawn_blocking(move || coordinator.require_blobs(&files)).await??;
        }
        if let Report::Finished { summary, .. } = &mut report {
            // Only the journal has the steps of all attempts.
            let coordinator = Arc::clone(&self.coordinator);
            let rewards = move || coordinator.journal.evaluations(job).rewards;
            summary.rewards = spawn_blocking(rewards).await?;
        }
        let agent = self.session.agent.clone();
        let now_ms = self.coordinator.clock.now_ms();
        let command = Command::Report { agent, job, attempt, report, now_ms };
        self.coordinator.propose(&command).await?;
        self.coordinator.blobs.mark_referenced(&blobs);
        Ok(())
    }
}

/// Converts the error of a refused report to a code that tells the agent what to do.
fn refusal_of(error: &Error) -> v1::AckRefusal {
    match error {
        // The state refuses a report only if its attempt is not the current one.
        Error::Refused(_) => v1::AckRefusal::Stale,
        Error::Unready(_) => v1::AckRefusal::NotUploaded,
        _ => v1::AckRefusal::Invalid,
    }
}

/// Start of the error message with which agents up to version 0.1.0 report a job that they cannot
/// read. They report it as an input error, which would end the job.
const UNREADABLE: &str = "the job as it reached agent ";

fn read_report(change: Option<Change>) -> Result<Report, Error> {
    let missing = |name: &str| Error::Invalid(format!("the report's {name} is missing"));
    let artifact = |artifact: v1::Artifact| Artifact::try_from(artifact).map_err(Error::from);
    // The text may contain a trainer's log, and is shown in terminals.
    let plain = |c: &char| !c.is_control() || matches!(c, '\n' | '\t');
    let short = |text: String| text.chars().filter(plain).take(MESSAGE_CHARS_MAX).collect();
    Ok(match change.ok_or_else(|| missing("subject"))? {
        Change::Started(started) => Report::Started { steps_total: started.steps_total },
        Change::Checkpoint(checkpoint) => Report::Checkpoint { artifact: artifact(checkpoint)? },
        Change::Finished(finished) => Report::Finished {
            artifact: artifact(finished.artifact.ok_or_else(|| missing("artifact"))?)?,
            summary: Box::new(finished.summary.ok_or_else(|| missing("summary"))?.try_into()?),
        },
        Change::Failed(failed) => {
            let kind = v1::FailureKind::try_from(failed.kind)
                .map_err(|_| Error::Invalid(format!("failure kind {} is unknown", failed.kind)))
                .and_then(|kind| Ok(FailureKind::try_from(kind)?))?;
            let message = short(failed.message);
            let vram_bytes_peak = peak(failed.memory_bytes_peak, failed.peak_source)?;
            match kind {
                FailureKind::OutOfMemory => Report::OutOfMemory { message, vram_bytes_peak },
                FailureKind::Input if message.starts_with(UNREADABLE) => {
                    Report::Unreadable { message }
                }
                kind => Report::Failed { kind, message, vram_bytes_peak },
            }
        }
        Change::Unreadable(unreadable) => Report::Unreadable { message: short(unreadable.message) },
        Change::Released(released) => Report::Released {
            message: short(released.message),
            vram_bytes_peak: peak(released.memory_bytes_peak, released.peak_source)?,
        },
    })
}
