//! Workers of the jobs with `use_idle_gpus`. [`super::training_workers`] describes those of a training.
//!
//! A generation never has a GPU itself. Each assignment creates a *worker*: an unlisted copy of the job
//! for some consecutive parts of its prompts, which lasts one attempt.
//!
//! ```text
//!   job ──Assign──▶ worker ──finished parts──▶ the job's checkpoint ──End──▶ result
//!                     └── at its end: record, failure and retry stage ──▶ job
//! ```
//!
//! A trainer knows only its first part. Its last part is in the state, so another worker can take some
//! without a new start. The job waits in the queue only while it has no worker.

use std::ops::Range;

use fleetune_shared::generation::{FinishedParts, PARTS_MAX, PartSize};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{AgentName, Artifact, BlobHash, JobId, JobSpec, TrainSummary, Weights, Work};
use serde::{Deserialize, Serialize};

use crate::state::jobs::job::Role;
use crate::state::{Job, State};

/// Least ID of a worker. Its time of creation is added, so that a restored state repeats no ID. All stay exact
/// as numbers of JavaScript.
const WORKER_ID_MIN: u64 = 1 << 50;

/// Returns whether `id` is that of a worker, and no number of a job.
#[must_use]
pub fn is_worker_id(id: JobId) -> bool {
    id.0 >= WORKER_ID_MIN
}

pub(super) fn is_none_yet(last_worker: &u64) -> bool {
    *last_worker == 0
}

/// The job of a worker, and the parts that it computes of a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Share {
    /// The job that users see.
    pub(crate) whole: JobId,
    pub(crate) parts: Range<u64>,
}

/// Decision of the leader about a job with `use_idle_gpus`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum WorkerChange {
    /// Gives parts to the worker that the entry's `Assign` has created. Their former worker ends before
    /// them.
    Take {
        /// ID of the job.
        job: JobId,
        /// The parts.
        parts: Range<u64>,
    },
    /// Lets a worker end before a part, so that its GPU becomes free.
    Shorten {
        /// ID of the worker.
        worker: JobId,
        /// The first part that it leaves.
        end: u64,
    },
    /// Makes the entry's `Assign` create a worker for a training that has a GPU.
    Join {
        /// ID of the job.
        job: JobId,
    },
    /// Ends a worker of a training, so that its GPU becomes free.
    Leave {
        /// ID of the worker.
        worker: JobId,
    },
    /// Ends a job that has all its parts.
    Succeed {
        /// ID of the job.
        job: JobId,
        /// Its rows, which are files of its checkpoint.
        artifact: Artifact,
        /// Totals of all parts.
        summary: Box<TrainSummary>,
        /// Hash of the work in the lineage.
        work_hash: BlobHash,
    },
    /// Ends such a job if no part has a row.
    Fail {
        /// ID of the job.
        job: JobId,
        /// Error message.
        message: String,
    },
}

impl WorkerChange {
    /// Returns the end of a job that has all its parts, with these totals. `without_rows` gives its error.
    pub fn end(job: &Job, summary: TrainSummary, without_rows: impl FnOnce() -> String) -> Self {
        let (id, summary) = (job.id, Box::new(summary));
        match job.checkpoint_weights(Weights::Latest) {
            Some(artifact) => {
                Self::Succeed { job: id, artifact, summary, work_hash: job.work_hash() }
            }
            None => Self::Fail { job: id, message: without_rows() },
        }
    }
}

impl Job {
    /// Returns the phase that users see. A job runs while one of its workers does.
    pub(crate) fn shown_phase(&self) -> JobPhase {
        match self.caps.role {
            Role::Whole(phase) => phase,
            Role::Alone | Role::Worker => self.phase.kind(),
        }
    }

    pub(crate) fn is_worker(&self) -> bool {
        self.caps.role == Role::Worker
    }

    /// Returns whether it is a generation that workers compute.
    pub(crate) fn uses_workers(&self) -> bool {
        !self.is_worker()
            && self.spec.common.spec.recipe().is_some_and(|it| it.generates_in_parts())
    }

    /// Returns the bounds of the parts of such a job, once a trainer has counted its prompts.
    pub(crate) fn part_size(&self) -> Option<PartSize> {
        Some(PartSize::on_idle_gpus(self.steps_total?, self.spec.common.spec.recipe()?))
    }

    pub(crate) fn finished_parts(&self) -> FinishedParts<'_> {
        FinishedParts::of(self.checkpoint.as_ref())
    }

    /// Returns whether such a job has all its parts, and waits for its result.
    fn has_all_parts(&self) -> bool {
        self.part_size()
            .is_some_and(|it| self.finished_parts().first_missing(0..it.count()).is_none())
    }
}

/// Returns the phase of a job that users see.
#[must_use]
pub fn shown_phase(job: &Job) -> JobPhase {
    job.shown_phase()
}

/// Returns the prompts in the finished parts of a job. `None` unless it is a generation with `use_idle_gpus`
/// whose prompts a trainer has counted.
#[must_use]
pub fn saved_prompts(job: &Job) -> Option<u64> {
    if !job.uses_workers() {
        return None;
    }
    Some(job.finished_parts().prompts(job.part_size()?))
}

/// Returns the agents on which a job has trainers, or after its end those on which it had any.
/// It is `None` for a job without `use_idle_gpus`.
#[must_use]
pub fn agents_of_workers(state: &State, id: JobId) -> Option<Vec<&AgentName>> {
    let job = state.job(id).filter(|job| job.uses_workers() || job.trains_with_workers())?;
    let mut agents = if job.is_final() {
        Vec::from_iter(
            job.attempts.iter().map(|attempt| &attempt.agent).chain(job.ended_workers.keys()),
        )
    } else {
        let trainers = state.workers_of(id).chain([job]);
        Vec::from_iter(trainers.filter_map(|it| Some(&it.lease()?.agent)))
    };
    agents.sort_unstable();
    agents.dedup();
    Some(agents)
}

impl State {
    /// Returns the job that users see in place of `id`, which is itself unless it is a worker.
    pub fn whole_job(&self, id: JobId) -> JobId {
        self.workers.get(&id).map_or(id, |share| share.whole)
    }

    /// Returns the job of a worker, and `None` for any other job.
    pub fn job_of_worker(&self, id: JobId) -> Option<&Job> {
        self.job(self.workers.get(&id)?.whole)
    }

    /// Returns whether any job has workers, or has all its parts from them.
    pub fn has_job_on_several_gpus(&self) -> bool {
        !self.workers.is_empty() || !self.index.wholes.is_empty()
    }

    /// Returns the job itself, or the first worker of a generation. Users see its GPU as that of the job.
    pub(crate) fn shown_trainer<'a>(&'a self, job: &'a Job) -> &'a Job {
        self.workers_of(job.id).next().filter(|_| job.lease().is_none()).unwrap_or(job)
    }

    /// Iterates over the workers of a job, oldest first.
    pub fn workers_of(&self, whole: JobId) -> impl Iterator<Item = &Job> {
        self.shares_of(whole).map(|(worker, _)| worker)
    }

    /// Returns the specification that the agent of a job or a worker gets.
    pub fn spec_for_agent(&self, job: &Job) -> JobSpec {
        let mut spec = job.attempt_spec();
        if let (Work::Train { recipe }, Some(share)) = (&mut spec.work, self.workers.get(&job.id))
            && recipe.generates_in_parts()
        {
            **recipe = recipe.clone().with_first_part(share.parts.start);
        }
        spec
    }

    /// Returns the prompts that a job's workers have answered, by the latest step of each.
    pub fn prompts_done(&self, whole: &Job, step_of: &dyn Fn(JobId) -> Option<u64>) -> u64 {
        let (Some(size), finished) = (whole.part_size(), whole.finished_parts()) else { return 0 };
        let unsaved = |(worker, parts): (&Job, &Range<u64>)| {
            let from = size.start(finished.first_missing(parts.clone())?);
            Some(step_of(worker.id)?.min(size.start(parts.end)).saturating_sub(from))
        };
        finished.prompts(size) + self.shares_of(whole.id).filter_map(unsaved).sum::<u64>()
    }

    /// Iterates over the jobs that have all their parts and no result yet.
    pub fn awaiting_join(&self) -> impl Iterator<Item = &Job> {
        self.on_several_gpus().filter(|job| self.workers_of(job.id).next().is_none())
    }
}

impl State {
    /// Iterates over the jobs whose role is [`Role::Whole`].
    pub(crate) fn on_several_gpus(&self) -> impl Iterator<Item = &Job> {
        self.index.wholes.iter().filter_map(|id| self.job(*id))
    }

    /// Iterates over the workers of a job with their parts, oldest first.
    pub(crate) fn shares_of(&self, whole: JobId) -> impl Iterator<Item = (&Job, &Range<u64>)> {
        let own = self.workers.iter().filter(move |(_, share)| share.whole == whole);
        own.filter_map(|(id, share)| Some((self.job(*id)?, &share.parts)))
    }

    /// Returns the jobs that users see in a phase.
    pub(crate) fn listed_in(&self, phase: JobPhase) -> imbl::OrdSet<JobId> {
        self.workers.keys().fold(self.in_phase(phase), |jobs, worker| jobs.without(worker))
    }

    /// Returns the time on GPUs of a job with its workers, in milliseconds.
    pub(crate) fn whole_gpu_ms(&self, job: &Job, now_ms: u64) -> u64 {
        self.workers_of(job.id).chain([job]).map(|it| it.gpu_ms(now_ms)).sum()
    }

    /// Returns the first consecutive parts of a job that are not finished and have no worker.
    pub(crate) fn open_parts(&self, whole: &Job) -> Option<Range<u64>> {
        let count = whole.part_size().map_or(PARTS_MAX, PartSize::count);
        let finished = whole.finished_parts();
        let shares = Vec::from_iter(self.shares_of(whole.id).map(|(_, parts)| parts));
        let is_open =
            |part: &u64| !finished.has(*part) && !shares.iter().any(|it| it.contains(part));
        let start = (0..count).find(is_open)?;
        Some(start..(start..count).find(|part| !is_open(part)).unwrap_or(count))
    }

    /// Iterates over the workers of a job that keep their GPU, as they are not preempted.
    pub(crate) fn staying_workers(&self, whole: JobId) -> impl Iterator<Item = &Job> {
        self.workers_of(whole).filter(|it| it.lease().is_some_and(|it| it.preempted_by.is_none()))
    }

    /// Returns the number of parts that a worker has not finished.
    pub(crate) fn parts_left(&self, worker: JobId) -> usize {
        let (Some(share), Some(whole)) = (self.workers.get(&worker), self.job_of_worker(worker))
        else {
            return 0;
        };
        let (count, finished) =
            (whole.part_size().map_or(0, PartSize::count), whole.finished_parts());
        (share.parts.start..share.parts.end.min(count)).filter(|part| !finished.has(*part)).count()
    }

    /// Returns whether a job is a worker without which its job would still have a GPU.
    pub(crate) fn is_spare_worker(&self, job: &Job) -> bool {
        let has_other = || self.staying_workers(self.whole_job(job.id)).any(|it| it.id != job.id);
        job.is_worker() && (job.trains_with_workers() || has_other())
    }

    /// Iterates over the jobs that have workers, or may get further ones.
    pub(crate) fn takers_of_idle_gpus(&self) -> impl Iterator<Item = &Job> {
        self.on_several_gpus().chain(self.leads())
    }

    /// Returns the ID of a new worker, which no job gets.
    pub(in crate::state) fn next_worker_id(&mut self) -> JobId {
        self.last_worker = (self.last_worker + 1).max(WORKER_ID_MIN + self.clock_ms);
        JobId(self.last_worker)
    }

    /// Derives the roles of a state that was read from a snapshot.
    pub(super) fn with_roles(mut self) -> Self {
        for id in Vec::from_iter(self.workers.keys().copied()) {
            self.change(id, |job| job.caps.role = Role::Worker);
        }
        for id in self.in_phase(JobPhase::Queued) {
            if self.job(id).is_some_and(Job::uses_workers) {
                self.derive_role(id);
            }
        }
        self
    }

    /// Sets the role of a job that uses workers.
    pub(super) fn derive_role(&mut self, whole: JobId) {
        let Some(job) = self.job(whole) else { return };
        let phases = self.workers_of(whole).map(|it| it.phase.kind());
        let role = match phases.reduce(|a, b| if b == JobPhase::Running { b } else { a }) {
            _ if job.is_final() || job.stop.is_some() => Role::Alone,
            _ if job.has_all_parts() => Role::Whole(JobPhase::Running),
            // A job that has begun does not return to `assigned` between its workers.
            Some(_) if job.progress.is_some() => Role::Whole(JobPhase::Running),
            Some(phase) => Role::Whole(phase),
            None => Role::Alone,
        };
        if job.caps.role != role {
            self.change(whole, |job| job.caps.role = role);
        }
    }
}
