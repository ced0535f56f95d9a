//! Sessions of agents. An agent sends a hello and then reports. The coordinator tells it which
//! attempts to start and stop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use fleetune_proto::allocation::{Departure, allocation_of};
use fleetune_proto::convert::gpu_location::gpu_location_of;
use fleetune_proto::health::clock_difference;
use fleetune_proto::protocol::version_in;
use fleetune_proto::v1::{
    self, agent_message::Message as Incoming, agents_server, coordinator_message::Message,
};
use fleetune_scheduler::state::training_workers::Trainer;
use fleetune_scheduler::state::transitions::temporary::after_join;
use fleetune_scheduler::state::{ActiveAttempt, Command, HistoryPoint, Refusal, State};
use fleetune_shared::{AgentName, Attempt, JobId, Offer, Samples};
use tonic::Streaming;

use super::Stream;
use super::reports::Reports;
use super::resent::ResentLines;
use super::service::{Call, Reply, service};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::LogLine;
use crate::raft::ProposeError;
use crate::sessions::Session;
use crate::tasks::spawn;
use crate::{history, unconfined};

const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
const KEY_BYTES_MAX: usize = 256;
const ACTIVE_ATTEMPTS_MAX: usize = 1000;
/// Minimum change of the memory used by others that is written to the log.
const FOREIGN_BYTES_CHANGE_MIN: u64 = 32 << 20;

pub(super) struct Agents(pub(super) Arc<Coordinator>);

service!(agents_server::Agents for Agents {
    session(Streaming<v1::AgentMessage>) -> Stream<v1::CoordinatorMessage> as SessionStream;
});

impl Agents {
    async fn session(
        &self,
        call: Call<Streaming<v1::AgentMessage>>,
    ) -> Reply<Stream<v1::CoordinatorMessage>> {
        let Call { caller, request: mut stream, metadata } = call;
        let allocation = allocation_of(&metadata).map_err(Error::Invalid)?;
        let protocol = version_in(metadata.as_ref()).map_err(Error::Invalid)?.protocol;
        let first = tokio::time::timeout(HELLO_TIMEOUT, stream.message()).await;
        let first = match first {
            Ok(Ok(Some(v1::AgentMessage { message: Some(Incoming::Hello(hello)) }))) => Ok(hello),
            Ok(Ok(_)) => Err(Error::Invalid("a session begins with a hello".into())),
            Ok(Err(status)) => Err(Error::Invalid(format!("no hello arrived: {status}"))),
            Err(_) => Err(Error::TooSlow("no hello arrived in time".into())),
        };
        let coordinator = &self.0;
        coordinator.refuse_if_isolated()?;
        let offset = ClockOffset::default();
        let hello = Hello::read(first?, &offset, coordinator.clock.now_ms())?;
        coordinator.node.read_barrier().await?;
        coordinator.state(|state| caller.require_agent(state, &hello.name, &hello.key_hash))?;
        let site = coordinator.sessions.take_site(&hello.name);
        if !coordinator.state(|state| state.may_join(&hello.name, &hello.key_hash))
            && !coordinator.replace_temporary(&hello.name, hello.key_hash, None).await?
        {
            return Err(Refusal::NameTaken(hello.name).into());
        }
        self.wait_for_name(&hello).await?;
        let is_other_history = self.is_other_history(&hello).await?;
        if let Some(difference) = clock_difference(offset.ahead_ms().saturating_neg()) {
            tracing::warn!(agent = %hello.name, "its clock is {difference} this coordinator's");
        }
        let silent_ms = coordinator.sessions.silence_ms(&hello.name, &coordinator.clock);
        let location = gpu_location_of(&metadata).map_err(Error::Invalid)?;
        // The session must be open before the join is in the log, because effects of the join are
        // sent to it.
        let (session, receiver) =
            coordinator.sessions.open(&hello.name, location, site, &coordinator.clock);
        if hello.lacks_sandbox {
            // In this order, either this check sees a new submitter, or its admission sees this session.
            coordinator.sessions.record_lack_of_sandbox(&session);
            let admitted = coordinator.state(|state| unconfined::admit_agent(state, &hello.name));
            admitted.inspect_err(|_| coordinator.sessions.close(&session))?;
        }
        coordinator.sessions.send(
            &hello.name,
            Message::Welcome(v1::Welcome {
                heartbeat_ms: coordinator.heartbeat.as_millis() as u64,
                lease_ms: coordinator.lease.as_millis() as u64,
                point: Some(history::to_wire(coordinator.state(State::point))),
                cluster_hash: coordinator.cluster_hash(),
                is_other_history,
            }),
        );
        tracing::info!(agent = %hello.name, version = %hello.version, active = hello.active.len(), "joins");
        let join = Command::Join {
            agent: hello.name,
            key_hash: hello.key_hash,
            instance: hello.instance,
            offer: hello.offer,
            active: hello.active,
            version: hello.version,
            protocol,
            now_ms: coordinator.clock.now_ms(),
        };
        let reading = coordinator.reading().of_agent(silent_ms, hello.ran_ms);
        let next = coordinator.state(|state| after_join(state, &session.agent, allocation));
        let next = next.map(|next| coordinator.with_machine(&session.agent, next));
        let join =
            coordinator.state(|state| state.decide(join.followed_by(next))).timed(Some(reading));
        if let Err(error) = coordinator.propose_entry(&join).await {
            coordinator.sessions.close(&session);
            return Err(error);
        }
        let reports = Reports::new(Arc::clone(coordinator), &session);
        let temporary_since_ms = coordinator.state(|state| {
            let agent = state.agent(&session.agent)?;
            state.is_temporary(&agent.name).then_some(agent.joined_ms)
        });
        let task = SessionTask {
            coordinator: Arc::clone(coordinator),
            session,
            reports,
            offset,
            resent: Default::default(),
            temporary_since_ms,
            reported_at: Instant::now(),
        };
        spawn(task.run(stream));
        Ok(Stream::new(receiver))
    }

    /// Returns whether an agent comes from another cluster, or from a state that this one has lost.
    async fn is_other_history(&self, hello: &Hello) -> Result<bool, Error> {
        let coordinator = &self.0;
        let is_same_cluster = hello.cluster_hash == coordinator.cluster_hash();
        match hello.point {
            Some(point) if is_same_cluster => {
                coordinator.detect_rollback(&format!("agent {}", hello.name), point).await
            }
            Some(_) => Ok(true),
            // The folder of the agent has no point, so only its attempts show a history.
            None => Ok(coordinator.state(|state| {
                let is_unknown = |active: &ActiveAttempt| {
                    state.job(active.job).is_none_or(|job| job.attempt < active.attempt)
                };
                hello.active.iter().any(is_unknown)
            })),
        }
    }

    /// Waits while another process with this agent's name and key may be running. Refuses the new
    /// process when a message from the other one arrives. Admits it when the other one was silent
    /// for a lease, for example after a power failure.
    async fn wait_for_name(&self, hello: &Hello) -> Result<(), Error> {
        let Coordinator { sessions, clock, heartbeat, lease, stopping, .. } = &*self.0;
        let lease_ms = lease.as_millis() as u64;
        // Messages that the other process sent before it ended may arrive late.
        let proof_at = Instant::now() + 2 * *heartbeat;
        loop {
            let agent = self.0.state(|state| state.agent(&hello.name).cloned());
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

struct Hello {
    name: AgentName,
    key_hash: [u8; 32],
    instance: u64,
    version: String,
    offer: Offer,
    active: Vec<ActiveAttempt>,
    point: Option<HistoryPoint>,
    cluster_hash: u64,
    ran_ms: BTreeMap<JobId, u64>,
    lacks_sandbox: bool,
}

impl Hello {
    fn read(hello: v1::Hello, offset: &ClockOffset, now_ms: u64) -> Result<Self, Error> {
        let v1::Hello {
            name, key, version, offer, active, instance, now_ms: agent_ms, ran_ms, ..
        } = hello;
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
        let ran_ms = active.iter().map(|it| JobId(it.job)).zip(ran_ms).collect();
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
            point: hello.point.map(history::from_wire),
            cluster_hash: hello.cluster_hash,
            lacks_sandbox: hello.lacks_sandbox,
            active,
            ran_ms,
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
    reports: Reports,
    offset: ClockOffset,
    resent: ResentLines,
    /// Time at which the agent has joined, if it is temporary.
    temporary_since_ms: Option<u64>,
    /// Time of its hello or its last report.
    reported_at: Instant,
}

impl SessionTask {
    async fn run(mut self, mut stream: Streaming<v1::AgentMessage>) {
        let ended = loop {
            let message = tokio::select! {
                () = self.session.ended.cancelled() => {
                    break Err(Error::Superseded("the session was ended by the coordinator".into()));
                }
                () = self.coordinator.stopping.cancelled() => break Err(Error::Stopping),
                error = self.reports.failure() => break Err(error),
                message = stream.message() => message,
            };
            match message {
                Ok(Some(v1::AgentMessage { message: Some(message) })) => {
                    if let Err(error) = self.on_message(message).await {
                        break Err(error);
                    }
                    if self.is_unwanted() {
                        match self.depart().await {
                            Ok(Some(Departure::Refused)) => {}
                            ended => break ended,
                        }
                    }
                }
                // An agent of a higher protocol number may send an unknown message.
                Ok(Some(_)) => {}
                Ok(None) => break self.depart().await,
                Err(_) => break Ok(None),
            }
        };
        self.coordinator.sessions.close(&self.session);
        let agent = &self.session.agent;
        match ended {
            Ok(None) => tracing::info!(%agent, "the agent closed its session"),
            Ok(Some(departure)) => {
                tracing::info!(%agent, ?departure, "the session of a temporary agent ends");
                let _ = self.session.sender.try_send(Err(departure.status()));
            }
            Err(error) => {
                tracing::info!(%agent, %error, "the coordinator closes the session");
                // The agent may have stopped reading.
                let _ = self.session.sender.try_send(Err(error.into()));
            }
        }
    }

    /// Returns whether the agent is temporary, drained or paused, and has no job. It first gets
    /// time to repeat a report whose acknowledgement was lost.
    fn is_unwanted(&self) -> bool {
        self.temporary_since_ms.is_some()
            && self.reported_at.elapsed() >= 2 * self.coordinator.heartbeat
            && self.coordinator.state(|state| {
                let agent = state.agent(&self.session.agent);
                agent.is_some_and(|it| (it.draining || it.paused) && it.allocations.jobs() == 0)
            })
    }

    /// Decides whether the agent leaves; `None` for a permanent one.
    async fn depart(&self) -> Result<Option<Departure>, Error> {
        let Some(joined_ms) = self.temporary_since_ms else { return Ok(None) };
        self.coordinator.depart(&self.session.agent, joined_ms).await.map(Some)
    }

    async fn on_message(&mut self, message: Incoming) -> Result<(), Error> {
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
                self.send_peers();
                self.renew_offer(offer).await
            }
            Incoming::Report(report) => {
                self.reports.take(report).await?;
                self.reported_at = Instant::now();
                // Writing to the log can take long. That time does not count as silence.
                sessions.record_contact(&self.session, clock);
                Ok(())
            }
            Incoming::Metrics(v1::Metrics { job, attempt, metrics }) => {
                if let Some(metrics) = metrics
                    && self.owns_attempt(JobId(job), Attempt(attempt))
                {
                    let (job, metrics) = (JobId(job), metrics.try_into()?);
                    journal.metrics(job, &metrics);
                    // The journal may read a file, so the state is not locked meanwhile.
                    let of_worker = |state: &State| state.job_of_worker(job).map(|_| state.clone());
                    if let Some(state) = self.coordinator.state(of_worker) {
                        journal.add_worker_step(&state, job, metrics);
                    }
                }
                Ok(())
            }
            Incoming::Samples(v1::AttemptSamples { job, attempt, samples }) => {
                let job = JobId(job);
                if let Some(samples) = samples.filter(|_| self.owns_attempt(job, Attempt(attempt)))
                {
                    // A refusal of long samples would end the session, so they are shortened.
                    journal.write_samples(job, &Samples::try_from(samples)?.bounded());
                }
                Ok(())
            }
            Incoming::Waiting(v1::Log { job, attempt, text, .. }) => {
                let (job, attempt) = (JobId(job), Attempt(attempt));
                if self.owns_attempt(job, attempt) {
                    self.coordinator.note_wait((job, attempt), &text);
                }
                Ok(())
            }
            Incoming::Log(line) => self.log(line, false).await,
            Incoming::ResentLog(line) => self.log(line, true).await,
        }
    }

    /// Tells each trainer of a training on several GPUs which others it may have links to.
    fn send_peers(&self) {
        let agent = &self.session.agent;
        let peer = |Trainer { job, agent }: Trainer<'_>| v1::PeerTrainer {
            job: job.0,
            agent: agent.name.to_string(),
            server: agent.offer.worker_links.clone().and_then(|it| it.server).map(Into::into),
        };
        let lists = self.coordinator.state(|state| {
            Vec::from_iter(state.peers_on(agent).map(|(job, peers)| v1::PeerTrainers {
                job: job.id.0,
                attempt: job.attempt.0,
                peers: peers.into_iter().map(peer).collect(),
            }))
        });
        for peers in lists {
            self.coordinator.sessions.send(agent, v1::coordinator_message::Message::Peers(peers));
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
            // A worker's own log only shows which lines have arrived.
            let whole = self.coordinator.state(|state| state.whole_job(job));
            if whole != job {
                // Readers know a warning or a phase by the start of its line.
                let text = format!("{} (on `{}`)", line.text.trim_end(), self.session.agent);
                self.coordinator.journal.log(whole, &LogLine { text, ..line });
            }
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
}
