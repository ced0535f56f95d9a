//! Stepwise use of a forecast, by a caller that queues further jobs when others start or end.

use std::collections::{BTreeSet, HashMap};

use fleetune_shared::JobId;

use super::Forecast;

/// Costs of a round and of a job's turn in it, where a look at one job class costs 1.
const ROUND_COST: usize = 20;
const TURN_COST: usize = 10;

/// Size of the next attempt of a followed job.
#[derive(Clone, Copy)]
pub(crate) struct NextAttempt {
    pub(crate) steps: Option<u64>,
    /// Duration as a multiple of the expected one.
    pub(crate) factor: f64,
}

/// Change of a followed job. One that is preempted or evicted starts again before it ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Started,
    Ended,
}

/// Jobs that the caller follows.
#[derive(Default)]
pub(super) struct Following {
    pub(super) next_attempts: HashMap<JobId, NextAttempt>,
    /// Ends of those on GPUs, also on GPUs that take no further job.
    ends: BTreeSet<(u64, JobId)>,
    events: Vec<(JobId, Event)>,
    /// Whether the rounds have seen every change.
    is_settled: bool,
    guess_ms: Option<u64>,
    has_guessed: bool,
}

impl Following {
    pub(super) fn change_ms(&self) -> Option<u64> {
        self.ends.first().map(|(ms, _)| *ms)
    }

    /// Returns the duration for a job that has no expected one.
    pub(super) fn guess_ms(&mut self) -> Option<u64> {
        self.has_guessed = true;
        self.guess_ms
    }

    pub(super) fn start(&mut self, job: JobId, ends_ms: Option<u64>) {
        if self.next_attempts.contains_key(&job) {
            self.events.push((job, Event::Started));
            self.ends.extend(ends_ms.map(|ms| (ms, job)));
        }
    }

    pub(super) fn advance_to(&mut self, now_ms: u64) {
        while let Some(&(ms, job)) = self.ends.first().filter(|(ms, _)| *ms <= now_ms) {
            self.ends.remove(&(ms, job));
            self.events.push((job, Event::Ended));
        }
    }
}

impl Forecast<'_> {
    /// Lets waiting jobs of unknown duration take `ms`. Otherwise they are endless.
    pub(crate) fn guess_durations(&mut self, ms: u64) {
        self.following.guess_ms = Some(ms);
    }

    /// Returns whether a job of unknown duration has started.
    pub(crate) fn has_guessed(&self) -> bool {
        self.following.has_guessed
    }

    /// Returns the work done so far, in looks at a job class.
    pub(crate) fn cost(&self) -> usize {
        self.rounds * (ROUND_COST + self.fair_share.claimants())
            + (self.fair_share.taken + self.fleet.capacities().len()) * TURN_COST
    }

    /// Follows a job that waits or is on a GPU. Call it before the first step.
    pub(crate) fn follow(&mut self, job: JobId, attempt: NextAttempt) {
        let state = self.state;
        self.following.next_attempts.insert(job, attempt);
        let Some(agent) = state.job(job).and_then(|it| state.agent(&it.lease()?.agent)) else {
            return;
        };
        if let Some(end_ms) = self.movers.get(&job) {
            self.following.ends.extend(end_ms.map(|ms| (ms, job)));
        } else if agent.owner_availability().evicts_jobs() {
            self.requeue(job);
        } else {
            let own = agent.allocations.reservations.iter().find(|it| it.job == job);
            self.following.ends.extend(own.and_then(|it| Some((it.ends_ms?, job))));
        }
    }

    /// Queues and follows a job that the state foresees. It takes the place of a job with the ID
    /// and the time of submission in `arrival`.
    pub(crate) fn enqueue(&mut self, job: JobId, arrival: (JobId, u64), attempt: NextAttempt) {
        let Some(job) = self.state.job(job) else { return };
        self.fair_share.add(job, arrival);
        self.following.next_attempts.insert(job.id, attempt);
        self.following.is_settled = false;
    }

    /// Returns a job that loses its GPU to the queue, if it is followed and does not move.
    pub(super) fn requeue(&mut self, id: JobId) {
        let returns =
            self.following.next_attempts.contains_key(&id) && !self.movers.contains_key(&id);
        if let Some(job) = self.state.job(id).filter(|_| returns) {
            self.following.ends.retain(|(_, other)| *other != id);
            self.fair_share.add(job, (id, job.submitted_ms));
        }
    }

    /// Places jobs if something has changed, or else advances to the next change. Returns the time
    /// and its events; `None` if nothing changes any more.
    pub(crate) fn step(&mut self) -> Option<(u64, Vec<(JobId, Event)>)> {
        if self.following.is_settled {
            let ms = self.change_ms()?;
            self.moments += 1;
            self.advance_to(ms, Vec::new());
        } else {
            self.advance_to(self.now_ms, Vec::new());
            self.place();
        }
        self.following.is_settled = !self.following.is_settled;
        Some((self.now_ms, std::mem::take(&mut self.following.events)))
    }
}
