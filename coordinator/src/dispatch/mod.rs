//! The leader's loop: it runs the scheduler, writes the resulting commands to the log, and executes
//! the effects of applied commands.
//!
//! ```text
//!   sessions ── liveness ──▶ plan ──▶ commands ──▶ log ──▶ effects ──▶ sessions ──▶ agents
//!                             ▲ every tick, and after changes that require it
//! ```
//!
//! All changes during one planning round are handled by the next one.

mod effects;
mod stops;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_scheduler::placement::{Policy, plan};
use fleetune_scheduler::serving::Ending;
use fleetune_scheduler::state::{Command, Effect, Job};
use fleetune_scheduler::{pipeline, sweep};
use tokio::sync::mpsc::UnboundedReceiver;

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::journal::{LogLine, SERVER_ENDS};
use crate::notify::Notifier;
use crate::raft::Event;
use crate::recovery::Mark;

/// Maximum time between two sweeps for unreferenced blobs.
const SWEEP_EVERY: Duration = Duration::from_secs(600);
/// Delay of a sweep after blobs were released, so that one sweep covers several releases.
const SWEEP_DELAY: Duration = Duration::from_secs(20);

/// Commands of a plan that are proposed together. Other commands can be proposed in between.
const COMMANDS_AT_ONCE: usize = 256;

pub(crate) struct Dispatcher {
    coordinator: Arc<Coordinator>,
    events: UnboundedReceiver<Event<Effect>>,
    leads: bool,
    /// `true` if a change may require a new plan.
    replan: bool,
    /// End of the last planning round.
    awake_at: Instant,
    sweep_at: Instant,
    /// Time at which assignments were last sent again.
    repeated_at: Instant,
    /// Mark that was written last.
    mark: Option<Mark>,
    notifier: Notifier,
}

impl Dispatcher {
    pub(crate) fn new(
        coordinator: Arc<Coordinator>,
        events: UnboundedReceiver<Event<Effect>>,
        notifier: Notifier,
    ) -> Self {
        let now = Instant::now();
        Self {
            coordinator,
            events,
            leads: false,
            replan: false,
            awake_at: now,
            sweep_at: now,
            repeated_at: now,
            mark: None,
            notifier,
        }
    }

    /// Runs until the coordinator stops.
    pub(crate) async fn run(mut self) {
        let mut tick = tokio::time::interval(self.coordinator.heartbeat);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let stopping = self.coordinator.stopping.clone();
        loop {
            tokio::select! {
                () = stopping.cancelled() => return self.write_mark(),
                event = self.events.recv() => match event {
                    Some(event) => self.on_event(event),
                    None => return,
                },
                _ = tick.tick() => {
                    self.replan = true;
                    self.write_mark();
                }
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            if self.leads {
                if std::mem::take(&mut self.replan) {
                    self.reconcile().await;
                }
                self.sweep();
            }
        }
    }

    fn on_event(&mut self, event: Event<Effect>) {
        let Coordinator { sessions, clock, .. } = &*self.coordinator;
        match event {
            Event::Leading => {
                self.leads = true;
                self.replan = true;
                sessions.on_become_leader(clock);
                self.notifier.catch_up(&self.coordinator);
            }
            Event::Following => {
                self.leads = false;
                sessions.close_all();
            }
            Event::Applied(effects) => {
                for effect in effects {
                    match effect {
                        Effect::BlobsReleased(_) => {
                            self.sweep_at = self.sweep_at.min(Instant::now() + SWEEP_DELAY);
                        }
                        Effect::Removed(_) => self.sweep_at = Instant::now(),
                        Effect::Replan => self.replan = true,
                        Effect::JobChanged(job) => {
                            if self.leads {
                                self.notifier.job_changed(&self.coordinator, job);
                            }
                            if let Some(record) = self.coordinator.result_record(job) {
                                let coordinator = Arc::clone(&self.coordinator);
                                let keep = move || coordinator.journal.write_result(job, &record);
                                tokio::task::spawn_blocking(keep);
                            }
                        }
                        Effect::Start { .. } | Effect::Stop { .. } => {}
                    }
                    effects::execute(&self.coordinator, effect);
                }
            }
        }
    }

    /// Writes how far the database has progressed, if that has changed.
    fn write_mark(&mut self) {
        let mark = Mark::of(&self.coordinator);
        if self.mark.as_ref() == Some(&mark) {
            return;
        }
        match mark.write(&self.coordinator.folder) {
            Ok(()) => self.mark = Some(mark),
            // For example, the disk is full. The next tick tries again.
            Err(error) => tracing::debug!(%error, "the cluster's mark is not written"),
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
            sessions.reset_liveness(clock);
        }
        // Agents cannot join while the log cannot be written, but their jobs continue.
        if coordinator.node.is_full() {
            sessions.reset_liveness(clock);
            self.awake_at = Instant::now();
            return;
        }
        sessions.expire(clock, lease_ms);
        self.end_stopped_jobs(now_ms).await;
        self.propose(&coordinator.state(|state| pipeline::decide(state, now_ms))).await;
        self.propose(&coordinator.state(|state| sweep::decide(state, now_ms))).await;
        self.notifier.check_sweeps(&coordinator);
        self.place(Policy { lease_ms }, now_ms).await;
        self.end_servers(Policy { lease_ms }, now_ms).await;
        if self.repeated_at.elapsed() >= coordinator.lease {
            self.repeated_at = Instant::now();
            effects::repeat_starts(&coordinator, now_ms.saturating_sub(lease_ms));
        }
        self.awake_at = Instant::now();
    }

    async fn place(&self, policy: Policy, now_ms: u64) {
        let liveness = self.coordinator.sessions.liveness();
        let commands = self.coordinator.state(|state| plan(state, &liveness, policy, now_ms));
        for command in &commands {
            if let Command::AgentLost { agent, .. } = command {
                tracing::warn!(%agent, "silent for too long, its jobs go back to the queue");
            }
        }
        self.propose(&commands).await;
    }

    /// Gives results to the stopped jobs whose attempts have ended.
    async fn end_stopped_jobs(&self, now_ms: u64) {
        if self.coordinator.state(|state| state.awaiting_stop_result().next().is_none()) {
            return;
        }
        let coordinator = Arc::clone(&self.coordinator);
        match tokio::task::spawn_blocking(move || stops::ends(&coordinator, now_ms)).await {
            Ok(commands) => self.propose(&commands).await,
            Err(error) => tracing::error!(%error, "stopped jobs got no result"),
        }
    }

    /// Ends the servers that are idle or in the way of other jobs.
    async fn end_servers(&self, policy: Policy, now_ms: u64) {
        let Coordinator { servers, sessions, journal, .. } = &*self.coordinator;
        let cancel = |(job, why): (&Job, Ending)| {
            let text = format!("{SERVER_ENDS}{why}");
            journal.log(job.id, &LogLine { attempt: job.attempt, at_ms: now_ms, text });
            Command::Cancel { job: job.id, now_ms }
        };
        let commands: Vec<_> = self.coordinator.state(|state| {
            servers.ends(state, &sessions.liveness(), now_ms).into_iter().map(cancel).collect()
        });
        if !commands.is_empty() {
            // The jobs that waited get the GPUs before requests can start the next servers.
            let _turn = servers.starts.lock().await;
            self.propose(&commands).await;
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

    fn sweep(&mut self) {
        if Instant::now() >= self.sweep_at {
            self.sweep_at = Instant::now() + SWEEP_EVERY;
            let coordinator = Arc::clone(&self.coordinator);
            tokio::spawn(async move {
                coordinator.remove_expired_results().await;
                coordinator.remove_old_servers().await;
                tokio::task::spawn_blocking(move || {
                    coordinator.sweep_journals();
                    coordinator.sweep_blobs(&BTreeSet::new());
                });
            });
        }
    }
}
