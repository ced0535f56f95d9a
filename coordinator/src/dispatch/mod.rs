//! The leader's part: it runs the scheduler, writes the resulting commands to the log, and executes
//! the effects of applied commands.
//!
//! ```text
//!   sessions ── liveness ──▶ plan ──▶ commands ──▶ log ──▶ effects ──▶ sessions ──▶ agents
//!                             ▲ every tick, and after changes that require it
//! ```
//!
//! All changes during one planning round are handled by the next one.

mod bookings;
mod effects;
mod job_files;
mod moves;
mod planned;
mod sites;
mod stages;
mod stops;
mod workers;

use std::sync::Arc;
use std::time::Instant;

use fleetune_scheduler::placement::Policy;
use fleetune_scheduler::placement::idle_gpus::Observations;
use fleetune_scheduler::placement::moves::Plan;
use fleetune_scheduler::registry::evaluations::has_test_scores;
use fleetune_scheduler::serving::ending::ServerEnding;
use fleetune_scheduler::state::agent_records::needs_records;
use fleetune_scheduler::state::log::record_change::RecordChange;
use fleetune_scheduler::state::{Command, Effect, Job};
use fleetune_scheduler::sweep;
use fleetune_shared::{JobId, NotifyTarget};

use crate::cluster;
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::notify::Notifier;
use crate::registry::pipelines::Registrar;
use crate::registry::scores;
use crate::tasks::spawn_blocking;

/// Commands of a plan that are proposed together. Other commands can be proposed in between.
const COMMANDS_AT_ONCE: usize = 256;

/// Parts that exist only while this member leads.
pub(crate) struct Leader {
    coordinator: Arc<Coordinator>,
    /// `true` if a change may require a new plan.
    replan: bool,
    /// `true` if a heartbeat has passed since the members were looked at.
    tend: bool,
    /// End of the last planning round.
    awake_at: Instant,
    /// Time at which assignments were last sent again.
    repeated_at: Instant,
    notifier: Notifier,
    observations: Observations,
    registrar: Registrar,
    /// Evaluations whose scores may belong to a version; `None` until all were looked at in this term.
    tested: Option<Vec<JobId>>,
    /// Evaluations whose files this member lacked. Each tick tries them again.
    postponed_tests: Vec<JobId>,
}

impl Leader {
    /// Begins a term. Every agent has a whole lease to connect.
    pub(crate) fn start(coordinator: Arc<Coordinator>, notify: Vec<NotifyTarget>) -> Self {
        tracing::info!(term = coordinator.node.status().term, "leads the fleet");
        coordinator.sessions.sync_clock(&coordinator.clock);
        coordinator.sessions.on_become_leader(&coordinator.clock);
        coordinator.servers.reset(coordinator.state(fleetune_scheduler::state::State::last_job));
        coordinator.gateways.reset();
        let mut notifier = Notifier::new(notify, &coordinator.folder);
        notifier.catch_up(&coordinator);
        let now = Instant::now();
        Self {
            coordinator,
            replan: true,
            tend: true,
            awake_at: now,
            repeated_at: now,
            notifier,
            observations: Observations::default(),
            registrar: Registrar::default(),
            tested: None,
            postponed_tests: Vec::new(),
        }
    }

    /// Ends a term. The agents keep training, and connect to the next leader.
    pub(crate) fn resign(self) {
        tracing::info!("no longer leads the fleet");
        self.coordinator.sessions.close_all();
    }

    /// Takes note that a heartbeat has passed.
    pub(crate) fn tick(&mut self) {
        (self.replan, self.tend) = (true, true);
    }

    /// Executes an effect of an applied command.
    pub(crate) fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Replan => self.replan = true,
            Effect::JobChanged(job) => {
                self.notifier.job_changed(&self.coordinator, job);
                if self.coordinator.state(|state| state.job(job).is_some_and(has_test_scores)) {
                    self.tested.iter_mut().for_each(|jobs| jobs.push(job));
                }
            }
            _ => {}
        }
        effects::execute(&self.coordinator, effect);
    }

    /// Does what the ticks and effects since the last call require.
    pub(crate) async fn act(&mut self) {
        self.record_test_scores().await;
        if std::mem::take(&mut self.replan) {
            self.reconcile().await;
        }
        if self.tend {
            self.notifier.check_disks(&self.coordinator, &cluster::health(&self.coordinator));
            self.coordinator.record_kept_tags().await;
        }
        if std::mem::take(&mut self.tend)
            && let Err(error) = cluster::tend(&self.coordinator).await
        {
            tracing::warn!(%error, "a change of the members is postponed");
        }
    }

    /// Gives versions the scores of the evaluations that have ended. After a failure, the next tick does.
    async fn record_test_scores(&mut self) {
        if let Some(tested) = self.tested.as_mut().filter(|_| self.tend) {
            tested.append(&mut self.postponed_tests);
        }
        if self.tested.as_ref().map_or(!self.tend, Vec::is_empty) {
            return;
        }
        match scores::record(&self.coordinator, self.tested.take()).await {
            Ok(postponed) => {
                self.tested = Some(Vec::new());
                self.postponed_tests.extend(postponed);
            }
            Err(error) => {
                tracing::warn!(%error, "the test scores of a version did not reach the log");
            }
        }
    }

    /// Runs the scheduler and proposes its commands.
    async fn reconcile(&mut self) {
        let coordinator = Arc::clone(&self.coordinator);
        let Coordinator { sessions, clock, .. } = &*coordinator;
        let lease_ms = coordinator.lease.as_millis() as u64;
        sessions.sync_clock(clock);
        let now_ms = clock.now_ms();
        // After this process was suspended or blocked by its disk, the silence of agents does not
        // count.
        if self.awake_at.elapsed() > coordinator.lease / 2 {
            coordinator.gateways.reset();
            sessions.reset_liveness(clock);
        }
        // Agents cannot join while the log cannot be written, but their jobs continue.
        if coordinator.node.is_full() {
            sessions.reset_liveness(clock);
            self.awake_at = Instant::now();
            return;
        }
        sessions.expire(clock, lease_ms);
        // A plan would take a step of the date for time that has passed.
        if let Err(error) = self.record_time(now_ms).await {
            return tracing::warn!(%error, "the time did not reach the log");
        }
        self.propose(&coordinator.state(|state| coordinator.gateways.stops(state, now_ms))).await;
        self.end_stopped_jobs(now_ms).await;
        workers::join(&coordinator, now_ms).await;
        let last_job = coordinator.state(fleetune_scheduler::state::State::last_job);
        self.propose(&stages::advance(&coordinator, now_ms).await).await;
        self.advance_sweeps(now_ms).await;
        stages::inherit_journals(&coordinator, last_job).await;
        self.registrar.advance(&coordinator);
        self.notifier.check_sweeps(&coordinator);
        if let Err(error) = self.watch_agents().await {
            tracing::warn!(%error, "the history of agents did not reach the log");
        }
        sites::record(&coordinator).await;
        bookings::advance(&coordinator, now_ms).await;
        self.notifier.check_bookings(&coordinator);
        self.place(Policy { lease_ms }, now_ms).await;
        self.end_servers(Policy { lease_ms }, now_ms).await;
        workers::advance(&coordinator, &mut self.observations, now_ms).await;
        if self.repeated_at.elapsed() >= coordinator.lease {
            self.repeated_at = Instant::now();
            effects::repeat_starts(&coordinator, now_ms.saturating_sub(lease_ms));
        }
        self.awake_at = Instant::now();
    }

    /// Begins and continues trials, and ends the sweeps that have none left.
    async fn advance_sweeps(&self, now_ms: u64) {
        let _turn = match self.coordinator.sweep_turn().await {
            Ok(turn) => turn,
            Err(error) => return tracing::warn!(%error, "sweeps wait for the log"),
        };
        self.propose(&self.coordinator.state(|state| sweep::decide(state, now_ms))).await;
    }

    /// Writes a reading of the clocks to the log, if one is due.
    async fn record_time(&self, now_ms: u64) -> Result<(), Error> {
        let coordinator = &self.coordinator;
        if coordinator.state(|state| state.needs_reading(&coordinator.reading())) {
            coordinator.propose(&Command::Clock { now_ms }).await?;
        }
        Ok(())
    }

    /// Begins the histories of agents, and sends the notifications about them that are due.
    async fn watch_agents(&mut self) -> Result<(), Error> {
        let coordinator = &self.coordinator;
        if coordinator.state(needs_records) {
            let command = Command::AgentRecords(RecordChange::Begin);
            coordinator.propose(&command).await?;
        }
        self.notifier.check_agents(coordinator).await
    }

    async fn place(&self, policy: Policy, now_ms: u64) {
        let Plan { commands, next_move } = moves::plan(&self.coordinator, policy, now_ms);
        for command in &commands {
            if let Command::AgentLost { agent, .. } = command {
                // An agent that was stopped has handed its jobs back.
                if self.coordinator.state(|state| state.jobs_on(agent).next().is_none()) {
                    tracing::info!(%agent, "offline, without jobs");
                } else {
                    tracing::warn!(%agent, "silent for too long, its jobs go back to the queue");
                }
            }
        }
        self.propose(&commands).await;
        if let Some(planned) = next_move {
            moves::begin(&self.coordinator, planned, now_ms).await;
        }
    }

    /// Gives results to the stopped jobs whose attempts have ended.
    async fn end_stopped_jobs(&self, now_ms: u64) {
        if self.coordinator.state(|state| state.awaiting_stop_result().next().is_none()) {
            return;
        }
        let coordinator = Arc::clone(&self.coordinator);
        match spawn_blocking(move || stops::ends(&coordinator, now_ms)).await {
            Ok(commands) => self.propose(&commands).await,
            Err(error) => tracing::error!(%error, "stopped jobs got no result"),
        }
    }

    /// Ends the servers that are idle or in the way of other jobs.
    async fn end_servers(&self, policy: Policy, now_ms: u64) {
        let Coordinator { servers, sessions, journal, .. } = &*self.coordinator;
        let cancel = |(job, why): (&Job, ServerEnding)| {
            journal.server_ends(job.id, job.attempt, now_ms, why);
            Command::Cancel { job: job.id, now_ms }
        };
        let commands: Vec<_> = self.coordinator.state(|state| {
            servers.ends(state, &sessions.liveness(), now_ms).into_iter().map(cancel).collect()
        });
        if !commands.is_empty() {
            // Waiting jobs and bookings get the GPUs before requests can start the next servers.
            let _turn = servers.starts.lock().await;
            self.propose(&commands).await;
            bookings::advance(&self.coordinator, now_ms).await;
            self.place(policy, now_ms).await;
        }
    }

    /// Proposes planned commands in their order, because a later placement may need memory that an
    /// earlier command frees.
    async fn propose(&self, commands: &[Command]) {
        for commands in commands.chunks(COMMANDS_AT_ONCE) {
            let mut lost = None;
            for outcome in self.coordinator.propose_all(commands).await {
                match outcome {
                    Ok(_) => {}
                    // The state has changed since the plan was made. The next plan uses the new
                    // state.
                    Err(Error::Refused(refusal)) => {
                        tracing::debug!(%refusal, "a planned command is obsolete");
                    }
                    Err(error) => lost = Some(error),
                }
            }
            if let Some(error) = lost {
                tracing::warn!(%error, "a planned command did not reach the log");
                break;
            }
        }
    }
}
