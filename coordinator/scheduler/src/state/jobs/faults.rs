//! Machine failures: backoff of agents, and retries of their jobs.
//!
//! Only the planner uses these rules. Assignments in the log are applied regardless, as earlier
//! versions had other rules.

use std::collections::BTreeSet;

use fleetune_shared::{AgentName, Availability, JobId};
use serde::{Deserialize, Serialize};

/// Delays before the next attempt, by the number of consecutive machine failures. After these, a job
/// is retried only if another machine could run it.
pub const RETRY_MS: [u64; 4] = [2_000, 10_000, 60_000, 300_000];

/// Time during which a job prefers other agents to one where it failed.
pub const AVOID_MS: u64 = 30 * 60_000;

/// First backoff of an agent. Each further one is twice as long.
const BACKOFF_MS_MIN: u64 = 30_000;
const BACKOFF_MS_MAX: u64 = 30 * 60_000;

/// Maximum number of failed jobs stored per agent.
const JOBS_MAX: usize = 16;

/// Maximum length of the error shown with an agent in backoff, in characters.
const ERROR_CHARS_MAX: usize = 200;

/// Time after which the failure of a server is not part of a loop. A server has no checkpoints that
/// would show its progress.
pub const SERVED_MS_MIN: u64 = 10 * 60_000;

/// Returns the delay after a number of consecutive machine failures; `None` if the job is not
/// retried. `served_ms` is the time for which a server has run.
pub(in crate::state) fn retry_after_ms(faults: u32, served_ms: u64) -> Option<u64> {
    let faults = if served_ms >= SERVED_MS_MIN { 1 } else { faults };
    RETRY_MS.get((faults as usize).saturating_sub(1)).copied()
}

/// Delay after each failure beyond [`RETRY_MS`]. It is short, because the job must be in the queue
/// to count as demand. [`AVOID_MS`] keeps it from the agents on which it has failed.
pub(in crate::state) const LATE_RETRY_MS: u64 = RETRY_MS[1];

/// Number of machines that show a job to be the cause, if only it and its sweep fail on them.
pub const WITNESSES_MIN: usize = 3;

/// Measured time after a job's first failure in an allocation from which the cluster is taken to
/// have no better machine. Nothing else tells that of a cluster with one or two nodes.
pub const OTHER_NODE_WITHIN_MS: u64 = 7 * 24 * 3_600_000;

/// Machine for which a job waits after all of [`RETRY_MS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherMachine<'a> {
    /// Suitable agent on which it has not failed. It may be busy, or gone within
    /// [`OTHER_NODE_WITHIN_MS`].
    Agent(&'a AgentName),
    /// Machine that a later allocation may bring.
    Allocation,
}

/// Reason why a job avoids an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(tag = "why", rename_all = "snake_case")]
pub enum Avoid {
    /// An attempt ended there with a machine failure. Other agents are preferred for a while.
    Fault {
        /// End of that time.
        until_ms: u64,
    },
    /// The agent's version cannot read the job, or its GPU has banned a kernel that the job needs.
    Unreadable {
        /// Value of [`crate::state::Agent::joined_ms`] at that time. An upgraded agent joins again.
        joined_ms: u64,
    },
}

impl Avoid {
    /// Returns whether the time after a machine failure is over.
    pub(crate) fn is_over(self, now_ms: u64) -> bool {
        matches!(self, Self::Fault { until_ms } if until_ms <= now_ms)
    }
}

/// Machine failures of an agent since a job last made progress there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Jobs that failed, at most [`JOBS_MAX`].
    jobs: BTreeSet<JobId>,
    /// Number of consecutive failures.
    faults: u32,
    /// Number of consecutive backoffs.
    #[serde(alias = "rests")]
    backoffs: u32,
    /// Current or last backoff.
    #[serde(alias = "rest")]
    last_backoff: Availability,
}

impl Health {
    /// Records a machine failure. Failures of a single job may be caused by the job itself, so the
    /// backoff starts only with the second job.
    pub(in crate::state) fn record_failure(&mut self, job: JobId, error: &str, now_ms: u64) {
        if self.jobs.len() == JOBS_MAX && !self.jobs.contains(&job) {
            self.jobs.pop_first();
        }
        self.jobs.insert(job);
        self.faults = self.faults.saturating_add(1);
        if self.jobs.len() < 2 {
            return;
        }
        // Jobs placed before the backoff may fail during it. That does not extend it.
        let available_at_ms =
            self.backoff(now_ms).and_then(Availability::available_at_ms).unwrap_or_else(|| {
                self.backoffs = self.backoffs.saturating_add(1);
                let doublings = (self.backoffs - 1).min(16);
                now_ms.saturating_add((BACKOFF_MS_MIN << doublings).min(BACKOFF_MS_MAX))
            });
        self.last_backoff = Availability::Backoff {
            faults: self.faults,
            error: shorten_error(error),
            available_at_ms,
        };
    }

    /// Takes the failures of another agent on the same machine, if it has had more.
    pub(in crate::state) fn keep_worse(&mut self, other: &Self) {
        if other.faults > self.faults {
            self.clone_from(other);
        }
    }

    /// Returns whether a job has failed that `is_same_work` refuses.
    pub(in crate::state) fn has_failed_besides(
        &self,
        is_same_work: impl Fn(JobId) -> bool,
    ) -> bool {
        self.jobs.iter().any(|job| !is_same_work(*job))
    }

    /// Removes the failures of a job that failed on other machines too.
    pub(in crate::state) fn clear_failures_of(&mut self, job: JobId) {
        if self.jobs.remove(&job) && self.jobs.len() < 2 {
            let jobs = std::mem::take(&mut self.jobs);
            *self = Self { faults: jobs.len() as u32, jobs, ..Self::default() };
        }
    }

    /// Returns the backoff that is active at `now_ms`, if any.
    #[must_use]
    pub fn backoff(&self, now_ms: u64) -> Option<&Availability> {
        self.last_backoff
            .available_at_ms()
            .is_some_and(|available_at_ms| now_ms < available_at_ms)
            .then_some(&self.last_backoff)
    }

    /// Returns whether the agent was in backoff and no job has made progress since. It then gets one
    /// job at a time.
    #[must_use]
    pub fn is_on_probation(&self) -> bool {
        self.backoffs > 0
    }

    /// Returns the error of the last backoff, if there was one.
    pub(in crate::state) fn error_mut(&mut self) -> Option<&mut String> {
        match &mut self.last_backoff {
            Availability::Backoff { error, .. } => Some(error),
            _ => None,
        }
    }

    pub(in crate::state) fn move_times(&mut self, moved: impl Fn(u64) -> u64) {
        if let Availability::Backoff { available_at_ms, .. } = &mut self.last_backoff {
            *available_at_ms = moved(*available_at_ms);
        }
    }
}

/// Returns the first line of an error, shortened for a table.
pub(in crate::state) fn shorten_error(error: &str) -> String {
    let plain = |line: &str| {
        let line = line.trim().chars().filter(|c| !c.is_control());
        line.take(ERROR_CHARS_MAX).collect::<String>()
    };
    let mut lines = error.lines().map(plain).filter(|line| !line.is_empty());
    lines.next().unwrap_or_else(|| "no message".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backoff_ms(health: &Health, now_ms: u64) -> Option<u64> {
        Some(health.backoff(now_ms)?.available_at_ms()? - now_ms)
    }

    #[test]
    fn backoff_doubles_up_to_half_an_hour() {
        let (mut health, mut now_ms) = (Health::default(), 1_000);
        health.record_failure(JobId(1), "disk full", now_ms);
        health.record_failure(JobId(1), "disk full", now_ms);
        assert_eq!(backoff_ms(&health, now_ms), None, "one job may be at fault itself");
        let mut backoffs = Vec::new();
        for job in 2..10 {
            health.record_failure(JobId(job), "disk full\nbacktrace", now_ms);
            health.record_failure(JobId(job + 100), "began before the backoff", now_ms + 1);
            backoffs.push(backoff_ms(&health, now_ms).unwrap() / 1000);
            now_ms = health.backoff(now_ms).unwrap().available_at_ms().unwrap();
            assert!(health.backoff(now_ms).is_none() && health.is_on_probation());
        }
        assert_eq!(backoffs, [30, 60, 120, 240, 480, 960, 1800, 1800]);
        assert!(health.jobs.len() <= JOBS_MAX);
    }

    #[test]
    fn a_server_is_given_up_only_if_it_fails_soon_after_its_start() {
        assert_eq!(retry_after_ms(5, SERVED_MS_MIN - 1), None);
        assert_eq!(retry_after_ms(5, SERVED_MS_MIN), Some(2_000));
    }

    #[test]
    fn job_that_fails_everywhere_does_not_penalize_agents() {
        let mut health = Health::default();
        health.record_failure(JobId(1), "", 1_000);
        health.record_failure(JobId(2), "", 1_000);
        assert!(health.backoff(1_000).is_some());
        health.clear_failures_of(JobId(2));
        assert!(health.backoff(1_000).is_none() && !health.is_on_probation());
        health.record_failure(JobId(3), "", 1_000);
        assert!(health.backoff(1_000).is_some(), "job 1 still counts");
    }
}
