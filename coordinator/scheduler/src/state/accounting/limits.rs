//! Limits of users, and the caps that they put on single jobs.
//!
//! ```text
//!   priority ──▶ a submission is refused; Job::priority of an existing job is capped
//!   GPUs     ──▶ FairShareQueue passes over the user's further jobs
//!   time     ──▶ the job gets a deadline, at which the plan stops it
//! ```
//!
//! Servers belong to no user and have no limits.

use std::collections::BTreeSet;

use fleetune_shared::view::JobPhase;
use fleetune_shared::{JobId, Limits, LimitsChange, LimitsView, UserLimits};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::state::effect::{Outcome, done};
use crate::state::jobs::job::Role;
use crate::state::jobs::list_index::remove_from_set;
use crate::state::{Caps, Effect, Failure, Job, Phase, State, StoredSpec};

/// Limits that admins have set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct FleetLimits {
    default: Limits,
    /// Own limits by user; none is empty.
    users: OrdMap<String, Limits>,
}

/// Index of the jobs that count towards a limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LimitIndex {
    /// Jobs on GPUs by user, without servers.
    on_gpus: OrdMap<String, OrdSet<JobId>>,
    /// Jobs that were not asked to stop, by their deadline.
    deadlines: OrdSet<(u64, JobId)>,
}

impl FleetLimits {
    fn own(&self, user: &str) -> Limits {
        self.users.get(user).copied().unwrap_or_default()
    }

    fn of_job(&self, spec: &StoredSpec) -> Limits {
        match spec.server() {
            Some(_) => Limits::default(),
            None => self.own(&spec.user).in_force(self.default),
        }
    }

    /// Returns the caps of a job in its current phase.
    pub(in crate::state) fn caps(&self, job: &Job) -> Caps {
        if job.is_final() {
            return Caps {
                role: if job.is_worker() { Role::Worker } else { Role::Alone },
                ..Caps::default()
            };
        }
        let limits = self.of_job(&job.spec);
        let ms_left = limits.job_ms_max.map(|max| max.saturating_sub(job.gpu_ms_ended()));
        Caps {
            role: job.caps.role,
            priority: limits.priority_max.filter(|max| *max < job.spec.priority),
            deadline_ms: match job.lease() {
                Some(lease) => ms_left.map(|ms| lease.since_ms.saturating_add(ms)),
                None => ms_left.filter(|ms| *ms == 0),
            },
        }
    }
}

impl LimitIndex {
    pub(in crate::state) fn add(&mut self, job: &Job) {
        if job.lease().is_some() && !job.spec.kind().serves() {
            self.on_gpus.entry(job.spec.user.clone()).or_default().insert(job.id);
        }
        if let Some(ms) = job.caps.deadline_ms.filter(|_| job.stop.is_none()) {
            self.deadlines.insert((ms, job.id));
        }
    }

    pub(in crate::state) fn remove(&mut self, job: &Job) {
        if job.lease().is_some() {
            remove_from_set(&mut self.on_gpus, &job.spec.user, &job.id);
        }
        if let Some(ms) = job.caps.deadline_ms {
            self.deadlines.remove(&(ms, job.id));
        }
    }
}

impl Job {
    /// Returns the priority that counts: the submitted one, or its user's limit if that is lower.
    #[must_use]
    pub fn priority(&self) -> i32 {
        self.caps.priority.unwrap_or(self.spec.priority)
    }

    /// Returns when the job is expected to leave its GPU: at its end or at its time limit.
    #[must_use]
    pub fn leaves_ms(&self) -> Option<u64> {
        self.lease()?;
        self.ends_ms().into_iter().chain(self.caps.deadline_ms).min()
    }

    /// Returns the time at which the limit of hours stops a job that is on a GPU.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.caps.deadline_ms
    }

    /// Ends a stopped job that has no weights: as failed if its time is used up, else as cancelled.
    pub(in crate::state) fn end_without_result(&mut self, reason: &str, now_ms: u64) {
        let Some(agent) = self.agent().filter(|_| self.caps.deadline_ms == Some(0)).cloned() else {
            return self.end(Phase::Cancelled, now_ms);
        };
        let message = format!(
            "{reason} without a checkpoint; an admin can raise the limit with `fleetune limits set`"
        );
        self.failure = Some(Failure { kind: None, message, attempt: self.attempt, agent });
        self.end(Phase::Failed, now_ms);
    }
}

impl State {
    /// Returns the limits in force for a user.
    #[must_use]
    pub fn limits_of(&self, user: &str) -> Limits {
        self.limits.own(user).in_force(self.limits.default)
    }

    /// Returns the limits in force for a job.
    pub(crate) fn limits_of_job(&self, spec: &StoredSpec) -> Limits {
        self.limits.of_job(spec)
    }

    /// Returns the default, and the users who have own limits or jobs on GPUs.
    #[must_use]
    pub fn limits(&self) -> LimitsView {
        let names = self.limits.users.keys().chain(self.index.limited.on_gpus.keys());
        let names = names.chain(self.grants().map(|(booking, _)| &booking.asked.user));
        let row = |user: &String| UserLimits {
            user: user.clone(),
            own: self.limits.own(user),
            gpus_in_use: self.gpus_in_use(user),
        };
        let users = names.collect::<BTreeSet<_>>().into_iter().map(row).collect();
        LimitsView { default: self.limits.default, users }
    }

    /// Returns the number of a user's active bookings and jobs on GPUs. Each counts as one GPU, also
    /// if it shares one.
    #[must_use]
    pub fn gpus_in_use(&self, user: &str) -> u32 {
        let jobs = self.index.limited.on_gpus.get(user).map_or(0, OrdSet::len);
        (jobs + self.grants_of(user).count()) as u32
    }

    /// Returns whether a user has all GPUs that the limit allows.
    pub(crate) fn is_user_at_gpu_limit(&self, user: &str) -> bool {
        self.limits_of(user).gpus_max.is_some_and(|max| self.gpus_in_use(user) >= max)
    }

    /// Returns the jobs that count towards a user's limit of GPUs.
    pub(crate) fn jobs_on_gpus(&self, user: &str) -> impl Iterator<Item = &Job> {
        self.index.limited.on_gpus.get(user).into_iter().flatten().filter_map(|id| self.job(*id))
    }

    /// Returns whether a job must wait because its user has all GPUs that the limit allows.
    pub(crate) fn is_at_gpu_limit(&self, spec: &StoredSpec) -> bool {
        spec.server().is_none() && self.is_user_at_gpu_limit(&spec.user)
    }

    /// Returns the jobs that have reached their time limit and were not asked to stop yet.
    pub(crate) fn overdue_jobs(&self, now_ms: u64) -> impl Iterator<Item = &Job> {
        let due = self.index.limited.deadlines.iter().take_while(move |(ms, _)| *ms <= now_ms);
        // The limit counts all workers of a job together.
        let is_used_up = move |job: &&Job| {
            let is_listed = job.deadline_ms().is_some_and(|ms| ms <= now_ms) || job.stop.is_some();
            let most = self.limits_of_job(&job.spec).job_ms_max.filter(|_| !is_listed);
            most.is_some_and(|most| self.whole_gpu_ms(job, now_ms) >= most)
        };
        let alone = due.filter_map(|(_, id)| self.job(*id)).filter(|job| !job.is_worker());
        alone.chain(self.takers_of_idle_gpus().filter(is_used_up))
    }

    pub(in crate::state) fn change_limits(&mut self, change: &LimitsChange) -> Outcome {
        match change.user.as_ref().map(ToString::to_string) {
            None => self.limits.default = change.applied_to(self.limits.default),
            Some(user) => match change.applied_to(self.limits.own(&user)) {
                own if own.is_empty() => _ = self.limits.users.remove(&user),
                own => _ = self.limits.users.insert(user, own),
            },
        }
        let unended = JobPhase::ALL.into_iter().filter(|phase| !phase.is_final());
        let is_outdated =
            |id: &JobId| self.job(*id).is_some_and(|job| job.caps != self.limits.caps(job));
        let jobs: Vec<_> =
            unended.flat_map(|phase| self.in_phase(phase)).filter(is_outdated).collect();
        for id in &jobs {
            // Every change of a job computes its caps again.
            self.change(*id, |_| {});
        }
        done(jobs.into_iter().map(Effect::JobChanged).chain([Effect::Replan]).collect())
    }
}
