//! The loop of every member: it follows the log with its files, and runs the leader's part from
//! `Event::Leading` to `Event::Following`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fleetune_proto::waiting::Waiting;
use fleetune_scheduler::repos;
use fleetune_scheduler::state::Effect;
use fleetune_shared::NotifyTarget;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::coordinator::{Coordinator, has_result_file};
use crate::dispatch::Leader;
use crate::raft::Event;
use crate::recovery::Mark;
use crate::registry::records::{Change, Records};
use crate::tasks::{spawn, spawn_blocking};

/// Maximum time between two sweeps for unreferenced blobs.
const SWEEP_EVERY: Duration = Duration::from_secs(600);
/// Delay of a sweep after blobs were released, so that one sweep covers several releases.
const SWEEP_DELAY: Duration = Duration::from_secs(20);

pub(crate) struct Replica {
    coordinator: Arc<Coordinator>,
    events: UnboundedReceiver<Event<Effect>>,
    /// Receivers of all notifications while this member leads.
    notify: Vec<NotifyTarget>,
    leader: Option<Leader>,
    sweep_at: Instant,
    /// Mark that was written last.
    mark: Option<Mark>,
    unwritten: Waiting,
    models: Records,
}

impl Replica {
    /// Must be called before the first request. The effects of earlier commands are dropped: a
    /// recovery has one for every job, and the start of the loop covers them all.
    pub(crate) fn new(
        coordinator: Arc<Coordinator>,
        events: UnboundedReceiver<Event<Effect>>,
        notify: Vec<NotifyTarget>,
    ) -> Self {
        let (sweep_at, unwritten) =
            (Instant::now(), Waiting::logged("the disk to take cluster.json"));
        let (leader, mark, models) = (None, None, Records::default());
        let mut replica =
            Self { coordinator, events, notify, leader, sweep_at, mark, unwritten, models };
        while let Ok(event) = replica.events.try_recv() {
            if !matches!(event, Event::Applied(_)) {
                replica.on_event(event);
            }
        }
        replica
    }

    /// Runs until the coordinator stops.
    pub(crate) async fn run(mut self) {
        let mut tick = tokio::time::interval(self.coordinator.heartbeat);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let stopping = self.coordinator.stopping.clone();
        self.write_missing_results();
        loop {
            tokio::select! {
                () = stopping.cancelled() => return self.write_mark(),
                event = self.events.recv() => match event {
                    Some(event) => self.on_event(event),
                    None => return,
                },
                _ = tick.tick() => {
                    self.leader.iter_mut().for_each(Leader::tick);
                    self.write_mark();
                }
            }
            while let Ok(event) = self.events.try_recv() {
                self.on_event(event);
            }
            if let Some(leader) = &mut self.leader {
                leader.act().await;
            }
            if self.models.follow(&self.coordinator).await == Change::Removal {
                self.sweep_at = Instant::now();
            }
            self.sweep();
        }
    }

    fn on_event(&mut self, event: Event<Effect>) {
        match event {
            Event::Leading => {
                let leader = Leader::start(Arc::clone(&self.coordinator), self.notify.clone());
                self.leader = Some(leader);
            }
            Event::Following => self.leader.take().into_iter().for_each(Leader::resign),
            Event::Restored => {
                self.sweep_at = self.sweep_at.min(Instant::now() + SWEEP_DELAY);
                self.write_missing_results();
            }
            Event::Applied(effects) => effects.into_iter().for_each(|it| self.on_effect(it)),
        }
    }

    fn on_effect(&mut self, effect: Effect) {
        match effect {
            Effect::BlobsReleased(_) => {
                self.sweep_at = self.sweep_at.min(Instant::now() + SWEEP_DELAY);
            }
            Effect::Removed(_) => self.sweep_at = Instant::now(),
            Effect::JobChanged(job) => {
                for commit in self.coordinator.state(|state| repos::checkpoints(state, job)) {
                    self.coordinator.recent_checkpoints.note(commit);
                }
                if self.coordinator.state(|state| state.job(job).is_some_and(has_result_file)) {
                    let coordinator = Arc::clone(&self.coordinator);
                    spawn_blocking(move || coordinator.write_result(job));
                }
            }
            Effect::Replan | Effect::Start { .. } | Effect::Stop { .. } => {}
        }
        if let Some(leader) = &mut self.leader {
            leader.execute(effect);
        }
    }

    fn write_missing_results(&self) {
        let coordinator = Arc::clone(&self.coordinator);
        spawn_blocking(move || coordinator.write_missing_results());
    }

    /// Writes how far the database has progressed, if that has changed.
    fn write_mark(&mut self) {
        let mark = Mark::of(&self.coordinator);
        if self.mark.as_ref() == Some(&mark) {
            return;
        }
        match mark.write(&self.coordinator.folder) {
            Ok(()) => {
                self.mark = Some(mark);
                self.unwritten.end();
            }
            // For example, the disk is full. The next tick tries again.
            Err(error) => self.unwritten.failed(&error.to_string()),
        }
    }

    fn sweep(&mut self) {
        if Instant::now() < self.sweep_at {
            return;
        }
        self.sweep_at = Instant::now() + SWEEP_EVERY;
        let coordinator = Arc::clone(&self.coordinator);
        spawn(async move {
            if coordinator.node.status().is_leading {
                coordinator.remove_expired_results().await;
                coordinator.remove_expired_saves().await;
                coordinator.remove_old_servers().await;
                coordinator.expire_temporary_agents().await;
            }
            coordinator.collect_garbage().await;
        });
    }
}
