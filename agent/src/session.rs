//! Session of the agent with the coordinator. It offers the GPU, starts and stops attempts, and
//! delivers their messages.
//!
//! ```text
//!        probe ──offer──▶ ┌─────────┐ ◀──events── link ◀──▶ coordinator
//!   attempts ──messages─▶ │ session │ ──outbox──▶
//!            ◀──control── └─────────┘
//! ```
//!
//! One task owns all the state. Other tasks send messages to it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use fleetune_compute::isa::check_isa_limit;
use fleetune_proto::ConvertError;
use fleetune_proto::allocation::Departure;
use fleetune_proto::convert::json::from_json;
use fleetune_proto::routes::checks;
use fleetune_proto::v1::agent_message::Message as Up;
use fleetune_proto::v1::coordinator_message::Message as Down;
use fleetune_proto::v1::report::Change;
use fleetune_proto::v1::{self, AckRefusal, AgentMessage, StopReason};
use fleetune_proto::waiting::Waiting;
use fleetune_shared::host_link::HostLink;
use fleetune_shared::reward_permissions::without_commands;
use fleetune_shared::{
    Availability, ByteSize, Device, FailureKind, LinkServer, Offer, RewardPermissions,
};
use fleetune_train::host_memory;
use fleetune_train::locked_memory::has_whole_machine;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info, warn};

use crate::allocation::{Allocation, over};
use crate::attempt::AttemptId;
use crate::cache::Cache;
use crate::compile_cache::CompileCache;
use crate::folder::DataFolder;
use crate::history::History;
use crate::isolation::sandbox;
use crate::link::{self, LinkEvent};
use crate::location::location_of;
use crate::membership::{Membership, connect};
use crate::outbox::Outbox;
use crate::owner::{self, GpuStatus, HostPressure};
use crate::peers::Switch;
use crate::probe::Probe;
use crate::reservations::Reservations;
use crate::roster::Roster;
use crate::runner::{
    self, AttemptMessage, Bans, Control, Refused, Release, RunnerContext, Start, StartMode, failed,
    working_sandbox,
};
use crate::share::Share;
use crate::{AgentError, Settings};

/// Time for which an idle temporary agent waits for the coordinator to let it leave.
const DEPARTURE_WITHIN: Duration = Duration::from_secs(10);

/// Multiple of [`Settings::stop_grace`] that a trainer gets while it makes progress, if only the
/// coordinator waits.
const YIELD_GRACES: u32 = 15;

/// Everything that one agent needs to start.
pub(crate) struct Member {
    pub(crate) settings: Settings,
    pub(crate) folder: DataFolder,
    /// Data folder of the process, which the agents of a workstation share.
    pub(crate) root: PathBuf,
    pub(crate) probe: Probe,
    pub(crate) key: String,
    /// Whether an agent of this machine has joined the coordinator with a token before.
    pub(crate) has_joined: bool,
    pub(crate) cache: Arc<Cache>,
    pub(crate) host_pressure: HostPressure,
    pub(crate) switch: Arc<Switch>,
    /// Absent for a permanent agent.
    pub(crate) allocation: Option<Arc<Allocation>>,
}

/// Lends one GPU until `shutdown` resolves; see [`crate::run`].
pub(crate) async fn run(
    member: Member,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), AgentError> {
    let Member {
        settings,
        folder,
        root,
        probe,
        key,
        has_joined,
        cache,
        host_pressure,
        switch,
        allocation,
    } = member;
    if let Some(allocation) = &allocation {
        // The check of the GPU can take minutes.
        allocation.restart(StdInstant::now());
    }
    // Checked first, because a join token works only once.
    let zone = owner::time_zone(&settings.owner)?;
    let declared =
        host_memory::declared().map_err(AgentError::io(host_memory::VARIABLE.as_ref()))?;
    // Only a GPU streams blocks.
    let whole_machine = probe.device() == Device::Cuda && has_whole_machine(declared);
    let host_link = HostLink { whole_machine, ..probe.host_link };
    let site =
        crate::site::site_of(&settings.name, settings.owner.hours.as_ref(), &zone, host_link);
    // Trainers inherit the environment, so an invalid setting of the kernels would fail every job.
    check_isa_limit()
        .map_err(io::Error::other)
        .map_err(AgentError::io("the environment".as_ref()))?;
    let mut shutdown = std::pin::pin!(shutdown);
    let allocation_id = allocation.as_ref().map(|it| it.id);
    let membership = tokio::select! {
        membership = Membership::open(&settings, folder.root(), &key, has_joined, allocation_id) => membership?,
        () = &mut shutdown => return Ok(()),
        () = over(allocation.as_deref()) => {
            warn!("agent {} ends: it was not admitted within --exit-after-idle", settings.name);
            return Ok(());
        }
    };
    let credentials = membership.as_ref().map(Membership::credentials);
    let proof = credentials.as_ref().map(|credentials| credentials.borrow().clone());
    let client = connect(&settings.join, proof, folder.root())?;
    // Uploads and the answers of servers use separate connections. Otherwise heartbeats would wait
    // for them on a slow network.
    let (transfers, tunnels) = (client.with_own_connection()?, client.with_own_connection()?);
    let (events, link_events) = mpsc::channel(64);
    let _renewal = membership.map(|membership| {
        let (clients, events) =
            ([client.clone(), transfers.clone(), tunnels.clone()], events.clone());
        AbortOnDropHandle::new(tokio::spawn(async move {
            events.send(LinkEvent::Refused(membership.renew_periodically(clients).await)).await
        }))
    });
    let instance = folder.instance()?;
    let leftovers = folder.sweep()?;
    let reservations = Reservations::default();
    let share = match &settings.share {
        Some(share) => Some(
            Share::open(share, &client, (Arc::clone(&cache), Arc::clone(&switch)), credentials)
                .await?,
        ),
        None => None,
    };
    if let Some(share) = &share {
        switch.set_server(LinkServer {
            address: share.address().into(),
            agent: settings.name.clone(),
        });
    }
    let reward_python = working_sandbox(settings.reward_python, folder.root().into()).await;
    let compile_cache = CompileCache::of(&root);
    let name = settings.name.clone();
    let publish_bans =
        move |kernels| Roster::add_bans(&root, name.clone(), kernels).map_err(io::Error::other);
    let context = Arc::new(RunnerContext {
        program: settings.program,
        silence_max: settings.silence_max,
        cache,
        client: transfers,
        tunnels,
        switch,
        device: probe.device(),
        gpu_uuid: probe.gpu_uuid().map(str::to_owned),
        compile_cache,
        bans: Bans::new(Arc::new(publish_bans)),
        crashed_kernels: probe.crashed_kernels.clone(),
        reservations: reservations.clone(),
        declared_host_memory: declared,
        allowed_rewards: RewardPermissions {
            python: reward_python.is_some(),
            ..settings.allowed_rewards
        },
        reward_python,
        reward_folder: settings.reward_folder,
    });
    let yield_within = settings.owner.yield_within;
    let location = location_of(&probe);
    let (gpu, _watch) =
        owner::watch(probe, settings.owner, zone, reservations, host_pressure, declared).await;
    let availability = gpu.borrow().offer.availability.clone();
    let (to_session, inbox) = mpsc::channel(1024);
    let mut session = Session {
        name: settings.name.to_string(),
        key,
        instance,
        host_memory: declared.or_else(host_memory::total),
        host_id: host_memory::id(),
        history: History::open(folder.root()),
        folder,
        context,
        share,
        stop_grace: settings.stop_grace,
        yield_within,
        gpu,
        availability,
        to_session,
        outbox: Outbox::new(runner::now_ms() * 1000),
        attempts: BTreeMap::new(),
        tasks: JoinSet::new(),
        ids: HashMap::new(),
        run_times: HashMap::new(),
        link: None,
        unreachable: Waiting::logged("a connection").at_once(),
        heartbeat: Duration::from_secs(1),
        closing: None,
        allocation: allocation.clone(),
        servers: BTreeSet::new(),
        leaving: None,
    };
    for id in leftovers {
        session.spawn_attempt(id, StartMode::Result);
    }
    let address = client.addresses().join(", ");
    info!("agent {} joins {address}", session.name);
    let link = link::maintain(client, allocation_id, location, site, events);
    let _link = AbortOnDropHandle::new(tokio::spawn(link));
    let ended = Box::pin(session.event_loop(inbox, link_events, shutdown)).await;
    if let Some(allocation) = &allocation {
        allocation.record(settings.name.as_str(), false, StdInstant::now());
    }
    ended.map_err(|why| AgentError::Refused { address, why })
}

/// Open connection to the coordinator.
struct Link {
    sender: mpsc::Sender<AgentMessage>,
    /// `true` after `Welcome`. Before that, only `Hello` may be sent.
    welcomed: bool,
}

struct Session {
    name: String,
    key: String,
    instance: u64,
    /// Memory of the machine that jobs may use, and the number of all agents that share it.
    host_memory: Option<ByteSize>,
    host_id: Option<u64>,
    history: History,
    folder: DataFolder,
    context: Arc<RunnerContext>,
    share: Option<Share>,
    /// Time limits for a trainer to stop: on request, and when the owner needs the GPU.
    stop_grace: Duration,
    yield_within: Duration,
    /// State of the GPU. Receivers are notified when its availability changes.
    gpu: watch::Receiver<GpuStatus>,
    /// Last availability that was handled.
    availability: Availability,
    to_session: mpsc::Sender<AttemptMessage>,
    outbox: Outbox,
    /// Running attempts with their control channels. A channel is closed after its attempt has
    /// ended.
    attempts: BTreeMap<AttemptId, Arc<watch::Sender<Control>>>,
    tasks: JoinSet<()>,
    ids: HashMap<task::Id, AttemptId>,
    /// Start of each attempt, and the milliseconds from then to its last step or report.
    run_times: HashMap<AttemptId, (StdInstant, u64)>,
    link: Option<Link>,
    unreachable: Waiting,
    heartbeat: Duration,
    /// Time at which the agent ends, even if attempts are still running.
    closing: Option<Instant>,
    /// Absent for a permanent agent.
    allocation: Option<Arc<Allocation>>,
    /// Attempts that are servers.
    servers: BTreeSet<AttemptId>,
    /// After it has asked to leave: the time at which it does so without an answer.
    leaving: Option<StdInstant>,
}

impl Session {
    async fn event_loop(
        mut self,
        mut inbox: mpsc::Receiver<AttemptMessage>,
        mut link_events: mpsc::Receiver<LinkEvent>,
        mut shutdown: Pin<&mut (impl Future<Output = ()> + Send)>,
    ) -> Result<(), String> {
        let mut next_heartbeat = Instant::now();
        while !self.is_done() {
            tokio::select! {
                Some(event) = link_events.recv() => match event {
                    LinkEvent::Opened(sender) => self.on_connected(sender),
                    LinkEvent::Received(message) => self.on_message(*message),
                    LinkEvent::Silent => self.warn_unreachable(link::NO_REPLY),
                    LinkEvent::Lost(_) if self.leaving.is_some() => self.shut_down(),
                    LinkEvent::Ended(departure) => self.on_departure(departure),
                    LinkEvent::Lost(why) => self.on_disconnected(&why),
                    LinkEvent::Refused(why) => return Err(why),
                },
                Some(message) = inbox.recv() => self.forward(message),
                Some(ended) = self.tasks.join_next_with_id() => self.on_attempt_exited(ended),
                true = wait_for_capacity(self.link.as_ref()), if !self.outbox.is_empty() => self.send_next(),
                () = sleep_until(next_heartbeat) => {
                    next_heartbeat = Instant::now() + self.heartbeat;
                    self.send_heartbeat();
                }
                Ok(()) = self.gpu.changed() => self.on_availability_changed(),
                () = &mut shutdown, if self.closing.is_none() => self.shut_down(),
                () = sleep_until(self.closing.unwrap_or_else(Instant::now)), if self.closing.is_some() => break,
            }
            self.leave_if_idle();
        }
        // The last heartbeat tells the coordinator that this agent was stopped and has not failed.
        if self.link.take().is_some_and(|link| link.welcomed) {
            link::closed(link_events).await;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        // Without a connection, jobs cannot be returned. Finished results stay on disk.
        let reachable = self.is_connected();
        let working = !self.context.reservations.trainers().is_empty();
        self.closing.is_some() && (self.attempts.is_empty() || (!reachable && !working))
    }

    fn offer(&self) -> Offer {
        let mut offer = self.gpu.borrow().offer.clone();
        offer.blobs_cached = self.context.cache.large_blobs();
        offer.host_memory_bytes = self.host_memory;
        offer.host_id = self.host_id;
        offer.serves = true;
        offer.trains_online = true;
        offer.allowed_rewards = self.context.allowed_rewards.clone();
        offer.share = self.share.as_ref().map(|share| share.address().to_owned());
        offer.worker_links = Some(self.context.switch.offer());
        if self.closing.is_some() {
            offer.vram_bytes_foreign = offer.gpu.vram_bytes_total;
        }
        offer
    }

    // ── the connection ──

    fn is_connected(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.welcomed)
    }

    fn on_connected(&mut self, sender: mpsc::Sender<AgentMessage>) {
        let active = self.attempts.iter().filter(|(_, control)| *control.borrow() != Control::Kill);
        let hello = v1::Hello {
            name: self.name.clone(),
            key: self.key.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            offer: Some(self.offer().into()),
            ran_ms: active
                .clone()
                .map(|(id, _)| self.run_times.get(id).map_or(0, |(_, ms)| *ms))
                .collect(),
            active: active
                .map(|(id, _)| v1::ActiveAttempt { job: id.job.0, attempt: id.attempt.0 })
                .collect(),
            instance: self.instance,
            now_ms: runner::now_ms(),
            lacks_sandbox: sandbox().is_err(),
            ..self.history.hello()
        };
        // A new channel has free capacity.
        let _ = sender.try_send(AgentMessage { message: Some(Up::Hello(hello)) });
        self.link = Some(Link { sender, welcomed: false });
    }

    fn on_disconnected(&mut self, why: &str) {
        match self.link.take() {
            Some(link) if link.welcomed => {
                self.outbox.on_disconnected(StdInstant::now());
                warn!("connection lost: {why}; trainers continue");
            }
            _ => self.warn_unreachable(why),
        }
    }

    /// Tells the user why there is no connection.
    fn warn_unreachable(&mut self, why: &str) {
        if !self.is_connected() {
            let addresses = self.context.client.addresses().join(", ");
            self.unreachable.failed(&format!("cannot reach the coordinator at {addresses}: {why}"));
        }
    }

    fn send_heartbeat(&mut self) {
        let telemetry = self.gpu.borrow().telemetry.clone().map(Into::into);
        let (offer, now_ms) = (Some(self.offer().into()), runner::now_ms());
        let heartbeat = v1::Heartbeat { offer, telemetry, now_ms };
        self.send_or_drop(Up::Heartbeat(heartbeat));
    }

    /// Sends a message that the next one of its kind replaces.
    fn send_or_drop(&self, message: Up) {
        if let Some(link) = self.link.as_ref().filter(|link| link.welcomed) {
            // A connection with a full queue is as bad as a silent one.
            let _ = link.sender.try_send(AgentMessage { message: Some(message) });
        }
    }

    fn send_next(&mut self) {
        if let (Some(link), Some(message)) = (&self.link, self.outbox.next(StdInstant::now())) {
            // The channel had free capacity before this call. A lost report is sent again over the
            // next connection.
            let _ = link.sender.try_send(AgentMessage { message: Some(message) });
        }
    }

    fn on_message(&mut self, message: Down) {
        match message {
            Down::Welcome(welcome) => {
                self.unreachable.end();
                if let Some(allocation) = &self.allocation {
                    allocation.connect(StdInstant::now());
                }
                info!("agent {} is connected", self.name);
                self.heartbeat = Duration::from_millis(welcome.heartbeat_ms.clamp(50, 60_000));
                self.history.on_welcome(&welcome, self.attempts.keys().copied().collect());
                self.outbox.resend();
                if let Some(link) = &mut self.link {
                    link.welcomed = true;
                }
                self.send_heartbeat();
            }
            Down::Start(start) => self.start(start),
            Down::Stop(stop) => {
                let id = AttemptId::from_proto(stop.job, stop.attempt);
                match stop.reason() {
                    StopReason::Yield if stop.for_owner => {
                        self.release(
                            id,
                            Release::within("its agent was paused", self.yield_within),
                        );
                    }
                    StopReason::Yield => {
                        let within = self.stop_grace.saturating_mul(YIELD_GRACES);
                        let release =
                            Release::within("the coordinator has asked it to stop", within);
                        self.release(id, Release { silence_max: self.stop_grace, ..release });
                    }
                    StopReason::Cancelled | StopReason::Fenced | StopReason::Unspecified => {
                        self.kill(id, stop.reason().as_str_name());
                    }
                }
            }
            Down::Ack(ack) => self.on_ack(ack),
            Down::Peers(peers) => self.context.switch.set_peers(peers),
        }
    }

    /// Passes an answer to its attempt, which handles a refusal. Ends an attempt that is no longer
    /// the live one.
    fn on_ack(&mut self, ack: v1::Ack) {
        let refusal = ack.refusal();
        if refusal == AckRefusal::Stale {
            if let Some(id) = self.outbox.attempt_of(ack.sequence) {
                self.kill(id, &ack.reason);
            }
            return;
        }
        let answer = if ack.accepted {
            Ok(())
        } else {
            let lacks_files = refusal == AckRefusal::NotUploaded;
            Err(Refused { lacks_files, reason: ack.reason.clone() })
        };
        if let Some(id) = self.outbox.acknowledge(ack.sequence, answer).filter(|_| !ack.accepted) {
            warn!("attempt {id}: a report was refused: {}", ack.reason);
        }
    }

    // ── attempts ──

    fn start(&mut self, start: v1::Start) {
        let id = AttemptId::from_proto(start.job, start.attempt);
        if self.attempts.contains_key(&id) {
            return;
        }
        if self.closing.is_some() {
            return self.report(id, released("the agent is shutting down"));
        }
        if let Some(why) = self.yield_reason() {
            return self.report(id, released(&why));
        }
        self.history.remember(start.point);
        match read_start(start) {
            Ok(start) => {
                // The coordinator may have placed the job by an earlier offer.
                let targets = start.spec.reward_targets();
                match self.context.allowed_rewards.missing_flags(&targets) {
                    None => {
                        if start.spec.kind().serves() {
                            self.servers.insert(id);
                        }
                        self.spawn_attempt(id, StartMode::Start(Box::new(start)));
                    }
                    Some(flags) => {
                        let flags = without_commands(&flags);
                        let why = format!("the job's rewards need {flags} on the agent");
                        warn!("attempt {id}: {why}");
                        self.report(id, released(&why));
                    }
                }
            }
            Err(error) if error.forbidden => {
                let message = format!("agent {} refuses the job: {error}", self.name);
                self.report(id, failed(FailureKind::Input, message));
            }
            // The coordinator has read the job, so another agent may.
            Err(error) => {
                let message = error.to_string();
                self.report(id, Change::Unreadable(v1::Unreadable { message }));
            }
        }
    }

    fn spawn_attempt(&mut self, id: AttemptId, beginning: StartMode) {
        // A newer attempt replaces all older ones of the job.
        let older: Vec<_> = self.attempts.keys().copied().filter(|old| old.job == id.job).collect();
        let predecessors = older.iter().filter_map(|old| self.attempts.get(old).cloned()).collect();
        for old in older {
            self.kill(old, "a newer attempt starts");
        }
        let (control, controls) = watch::channel(Control::Run);
        let (workspace, context) = (self.folder.workspace(id), Arc::clone(&self.context));
        let attempt =
            runner::Attempt::new(id, workspace, context, self.to_session.clone(), controls);
        let task = self.tasks.spawn(attempt.run(beginning, predecessors));
        self.ids.insert(task.id(), id);
        self.run_times.insert(id, (StdInstant::now(), 0));
        self.attempts.insert(id, Arc::new(control));
    }

    fn release(&mut self, id: AttemptId, mut wanted: Release) {
        match self.attempts.get(&id) {
            Some(control) => {
                control.send_if_modified(|control| {
                    let fresh = match control {
                        Control::Run => true,
                        Control::Release(before) => {
                            wanted.deadline = wanted.deadline.min(before.deadline);
                            wanted.silence_max = wanted.silence_max.min(before.silence_max);
                            wanted.deadline < before.deadline
                                || wanted.silence_max < before.silence_max
                        }
                        Control::Kill => false,
                    };
                    if fresh {
                        *control = Control::Release(wanted);
                    }
                    fresh
                });
            }
            None => self.report(id, released("the attempt is not on this agent")),
        }
    }

    fn release_all(&mut self, why: &str, within: Duration) {
        for id in Vec::from_iter(self.attempts.keys().copied()) {
            self.release(id, Release::within(why, within));
        }
    }

    fn kill(&mut self, id: AttemptId, why: &str) {
        self.outbox.remove_attempt(id);
        if let Some(control) = self.attempts.get(&id) {
            info!("attempt {id}: killed: {why}");
            self.history.keep_if_orphan(id, &self.folder.workspace(id));
            control.send_replace(Control::Kill);
        }
    }

    fn on_attempt_exited(&mut self, ended: Result<(task::Id, ()), JoinError>) {
        let task = match &ended {
            Ok((task, ())) => *task,
            Err(error) => error.id(),
        };
        let Some(id) = self.ids.remove(&task) else { return };
        self.run_times.remove(&id);
        self.servers.remove(&id);
        let dying =
            self.attempts.remove(&id).is_some_and(|control| *control.borrow() == Control::Kill);
        if let Err(error) = ended
            && !dying
        {
            error!("attempt {id}: {error}");
            let message = format!("a defect in agent {}: {error}", self.name);
            self.report(id, failed(FailureKind::Machine, message));
        }
    }

    fn report(&mut self, id: AttemptId, change: Change) {
        self.outbox.report(id, change, oneshot::channel().0);
    }

    /// Queues a message of an attempt. Messages of an attempt that is being killed are dropped.
    fn forward(&mut self, message: AttemptMessage) {
        let (AttemptMessage::Report { id, .. }
        | AttemptMessage::Metrics { id, .. }
        | AttemptMessage::Samples { id, .. }
        | AttemptMessage::Waiting { id, .. }
        | AttemptMessage::Log { id, .. }) = &message;
        let id = *id;
        if self.attempts.get(&id).is_none_or(|control| *control.borrow() == Control::Kill) {
            return;
        }
        // An attempt that only waits for the coordinator writes log lines too.
        if !matches!(message, AttemptMessage::Log { .. } | AttemptMessage::Waiting { .. })
            && let Some((started, ms)) = self.run_times.get_mut(&id)
        {
            *ms = started.elapsed().as_millis() as u64;
        }
        let (job, attempt) = (id.job.0, id.attempt.0);
        match message {
            AttemptMessage::Report { change, answer, .. } => {
                self.outbox.report(id, *change, answer);
            }
            AttemptMessage::Metrics { metrics, .. } => {
                let metrics = Some(metrics.into());
                self.outbox.push_telemetry(id, Up::Metrics(v1::Metrics { job, attempt, metrics }));
            }
            AttemptMessage::Samples { samples, .. } => {
                let samples = v1::AttemptSamples { job, attempt, samples: Some(samples.into()) };
                self.outbox.push_samples(id, samples);
            }
            AttemptMessage::Waiting { text, .. } => {
                let at_ms = runner::now_ms();
                self.send_or_drop(Up::Waiting(v1::Log { job, attempt, at_ms, text }));
            }
            AttemptMessage::Log { at_ms, text, .. } => {
                self.outbox.push_telemetry(id, Up::Log(v1::Log { job, attempt, at_ms, text }));
            }
        }
    }

    // ── shutdown ──

    fn shut_down(&mut self) {
        info!("agent {} shuts down", self.name);
        self.closing = Some(Instant::now() + self.stop_grace);
        // Withdraws the offer first, so that the returned jobs are not placed here again.
        self.send_heartbeat();
        self.release_all("the agent shuts down", self.stop_grace);
    }

    // ── the end of an allocation ──

    /// Returns whether the agent has work. An attempt lasts until its result is delivered.
    fn is_busy(&self) -> bool {
        if self.is_connected() {
            return !self.attempts.is_empty() || !self.outbox.is_empty();
        }
        // Requests reach a server only through the coordinator, which also ends an idle one.
        self.attempts.keys().any(|id| !self.servers.contains(id))
    }

    fn leave_if_idle(&mut self) {
        let (Some(allocation), None) = (&self.allocation, self.closing) else { return };
        let now = StdInstant::now();
        allocation.record(&self.name, self.is_busy(), now);
        match self.leaving {
            // An assignment has crossed the request.
            Some(_) if !self.attempts.is_empty() => {
                allocation.restart(now);
                self.leaving = None;
            }
            Some(deadline) if now >= deadline => self.shut_down(),
            None if allocation.is_over(now) => {
                info!("agent {} has had no work for the time of --exit-after-idle", self.name);
                if self.is_connected() {
                    // The end of its stream asks the coordinator.
                    (self.link, self.leaving) = (None, Some(now + DEPARTURE_WITHIN));
                } else {
                    self.shut_down();
                }
            }
            _ => {}
        }
    }

    fn on_departure(&mut self, departure: Departure) {
        self.link = None;
        self.outbox.on_disconnected(StdInstant::now());
        let has_asked = self.leaving.take().is_some();
        if departure == Departure::Granted && self.attempts.is_empty() {
            if !has_asked {
                info!("agent {} is drained or paused, and has no job", self.name);
            }
            self.shut_down();
        } else if let Some(allocation) = &self.allocation {
            allocation.restart(StdInstant::now());
        }
    }

    // ── availability ──

    /// Returns why running jobs must leave the GPU, or `None` if they may stay.
    fn yield_reason(&self) -> Option<String> {
        let now_ms = runner::now_ms();
        self.availability.evicts_jobs().then(|| self.availability.reason(now_ms)).flatten()
    }

    /// Handles a change of availability. The new offer is sent before any message of the jobs, so
    /// that the coordinator does not place them here again.
    fn on_availability_changed(&mut self) {
        let availability = self.gpu.borrow_and_update().offer.availability.clone();
        if availability == self.availability {
            return;
        }
        self.availability = availability;
        self.send_heartbeat();
        if let Some(why) = self.yield_reason() {
            self.release_all(&why, self.yield_within);
        }
    }
}

/// Resolves when the connection accepts another message, or with `false` if it is closed. Never
/// resolves without a connection.
async fn wait_for_capacity(link: Option<&Link>) -> bool {
    match link {
        Some(link) if link.welcomed => link.sender.reserve().await.is_ok(),
        _ => pending().await,
    }
}

fn released(message: &str) -> Change {
    Change::Released(v1::Released { message: message.into(), ..v1::Released::default() })
}

fn read_start(start: v1::Start) -> Result<Start, ConvertError> {
    let source = |json: &v1::Json| from_json(json).and_then(checks::source);
    Ok(Start {
        spec: checks::job(from_json(&start.spec.unwrap_or_default())?)?,
        checkpoint: start.checkpoint.map(TryInto::try_into).transpose()?,
        vram_bytes_limit: ByteSize(start.vram_bytes_limit),
        vram_bytes_budget: start.vram_bytes_budget.map(ByteSize),
        pause_at: start.pause_at,
        is_training_worker: start.is_training_worker,
        sources: start.sources.iter().map(source).collect::<Result<_, _>>()?,
    })
}
