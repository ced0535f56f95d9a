//! Start and end of workers, and the end of their job.

use std::collections::BTreeSet;

use fleetune_shared::generation::FinishedParts;
use fleetune_shared::{AgentName, Artifact, ArtifactKind, AttemptEnd, FailureKind, JobId};

use crate::state::effect::{Outcome, done};
use crate::state::jobs::job::Role;
use crate::state::log::entry::Placement;
use crate::state::log::record::Measured;
use crate::state::workers::{Share, WorkerChange, saved_prompts};
use crate::state::{Effect, Failure, Job, Phase, Progress, Refusal, Report, State, StopReason};

impl State {
    /// Returns the job that gets an assignment of `id`: a new worker if it uses those or the `placement` joins
    /// it, and else itself. The worker of a generation has the first open parts, if any.
    pub(in crate::state) fn assignee(&mut self, id: JobId, placement: &Placement) -> JobId {
        let takes_worker = |job: &&Job| job.uses_workers() || placement.joins.is_some();
        let Some(whole) = self.job(id).filter(takes_worker).cloned() else { return id };
        let parts = self.open_parts(&whole).filter(|_| whole.uses_workers()).unwrap_or_default();
        let mut spec = whole.spec.to_spec();
        spec.sweep = None;
        let worker = if placement.numbers_apart {
            let worker = Job::accepted(self.next_worker_id(), spec, whole.submitted_ms);
            self.insert_job(worker)
        } else {
            self.accept(spec, None, Default::default(), whole.submitted_ms)
        };
        self.change(worker, |job| {
            job.caps.role = Role::Worker;
            (job.oom_retry, job.avoids) = (whole.oom_retry, whole.avoids);
            job.machine_failures = whole.machine_failures;
        });
        self.workers.insert(worker, Share { whole: id, parts });
        worker
    }

    /// Notes the start of a worker's trainer. Returns the report that applies: a failure if that trainer
    /// counts other prompts than earlier ones, and else `report`.
    pub(in crate::state) fn note_worker_start(&mut self, id: JobId, report: Report) -> Report {
        let (Report::Started { steps_total }, Some(share)) = (
            &report,
            self.workers
                .get(&id)
                .filter(|it| self.job(it.whole).is_some_and(Job::uses_workers))
                .cloned(),
        ) else {
            return report;
        };
        let known = self.job(share.whole).and_then(|it| it.steps_total).unwrap_or(*steps_total);
        if known != *steps_total {
            let message = format!(
                "this agent reads {steps_total} prompts, and an earlier one {known}; upgrade all \
                 agents to one version"
            );
            return Report::Failed { kind: FailureKind::Input, message, vram_bytes_peak: None };
        }
        let now_ms = self.clock_ms;
        self.change(share.whole, |job| {
            job.steps_total = Some(known);
            job.started_ms.get_or_insert(now_ms);
            let began = (saved_prompts(job).unwrap_or(0), now_ms);
            job.progress.get_or_insert(Progress { began, last: began });
        });
        // Speeds and expected ends count from the step of a checkpoint.
        let size = self.job(share.whole).and_then(Job::part_size);
        let step = size.map_or(0, |it| it.start(share.parts.start));
        let empty = Artifact { kind: ArtifactKind::Checkpoint, step, files: Vec::new() };
        self.change(id, |job| _ = job.checkpoint.get_or_insert(empty));
        report
    }

    pub(in crate::state) fn change_workers(&mut self, change: WorkerChange) -> Outcome {
        let whole = match change {
            WorkerChange::Take { job, parts } => {
                let ids = Vec::from_iter(self.workers_of(job).map(|it| it.id));
                for id in &ids {
                    let Some(share) = self.workers.get_mut(id) else { continue };
                    if ids.last() == Some(id) {
                        share.parts = parts.clone();
                    } else if share.parts.contains(&parts.start) {
                        share.parts.end = parts.start;
                    }
                }
                job
            }
            WorkerChange::Shorten { worker, end } => {
                let share = self.workers.get_mut(&worker).ok_or(Refusal::UnknownJob(worker))?;
                share.parts.end = share.parts.end.min(end);
                share.whole
            }
            WorkerChange::Join { job } => job,
            WorkerChange::Leave { worker } => {
                self.job_of_worker(worker)
                    .filter(|it| it.is_lead())
                    .ok_or(Refusal::UnknownJob(worker))?;
                return done(self.end_training_worker(worker));
            }
            WorkerChange::Succeed { job, artifact, summary, work_hash } => {
                self.join_parts(job, |job, agent| {
                    (job.failure, job.checkpoint) = (None, None);
                    Phase::Succeeded { agent, artifact, summary, lineage: job.lineage(work_hash) }
                })?
            }
            WorkerChange::Fail { job, message } => self.join_parts(job, |job, agent| {
                let (kind, attempt) = (Some(FailureKind::Input), job.attempt);
                job.failure = Some(Failure { kind, message, attempt, agent });
                Phase::Failed
            })?,
        };
        done(vec![Effect::JobChanged(whole), Effect::Replan])
    }

    /// Ends a job that has all its parts, in the phase that `end` gives for its last agent.
    fn join_parts(
        &mut self,
        id: JobId,
        end: impl FnOnce(&mut Job, AgentName) -> Phase,
    ) -> Result<JobId, Refusal> {
        let agent = self.awaiting_join().find(|it| it.id == id).and_then(Job::agent).cloned();
        let why = "it lacks parts, or has ended".into();
        let (agent, now_ms) = (agent.ok_or(Refusal::Unmovable { job: id, why })?, self.clock_ms);
        self.change(id, |job| {
            let phase = end(job, agent);
            job.end(phase, now_ms);
        });
        Ok(id)
    }

    /// Draws the consequences of an entry's `effects` for workers and their jobs, and adds its own.
    pub(in crate::state) fn settle_workers(&mut self, effects: &mut Vec<Effect>) {
        if !self.has_job_on_several_gpus() {
            return;
        }
        let changed = effects.iter().filter_map(|effect| match effect {
            Effect::JobChanged(id) => Some(self.whole_job(*id)),
            _ => None,
        });
        for whole in BTreeSet::from_iter(changed) {
            let workers = Vec::from_iter(self.workers_of(whole).map(|it| it.id));
            if !self.job(whole).is_some_and(Job::uses_workers) {
                for id in workers {
                    effects.extend(self.follow_lead(id, whole));
                }
                continue;
            }
            workers.iter().for_each(|id| self.pass_to_whole(*id, whole));
            for id in workers {
                effects.extend(self.follow_whole(id, whole));
            }
            if self.workers_of(whole).next().is_none() {
                self.change(whole, |job| job.progress = None);
            }
            self.derive_role(whole);
            self.clear_machines_of(whole);
            effects.extend([Effect::JobChanged(whole), Effect::Replan]);
        }
    }

    /// Gives a job the parts that a worker has finished, and the failure of its attempt.
    fn pass_to_whole(&mut self, id: JobId, whole: JobId) {
        let Some(worker) = self.job(id).cloned() else { return };
        let now_ms = self.clock_ms;
        self.change(whole, |job| {
            if job.is_final() {
                return;
            }
            job.attempt = job.attempt.max(worker.attempt);
            let mut finished = job.finished_parts();
            let is_new = finished.add(FinishedParts::of(worker.checkpoint.as_ref()));
            if let Some(size) = job.part_size().filter(|_| is_new) {
                job.checkpoint = Some(finished.to_checkpoint(size));
                job.machine_failures = 0;
                job.avoids.retain(|_, avoid| !avoid.is_over(now_ms));
            }
            let Some(failure) = &worker.failure else { return };
            match failure.kind {
                Some(FailureKind::OutOfMemory) => job.oom_retry = worker.oom_retry.clone(),
                Some(FailureKind::Machine) => {
                    (job.machine_failures, job.retry_ms) =
                        (job.machine_failures + 1, worker.retry_ms);
                }
                _ => {}
            }
            job.avoids
                .extend(worker.avoids.get_key_value(&failure.agent).map(|(a, b)| (a.clone(), *b)));
            job.failure = Some(failure.clone());
            if worker.phase == Phase::Failed && job.stop.is_none() {
                job.end(Phase::Failed, now_ms);
            }
        });
    }

    /// Gives a worker the priority of its job and the end of its parts. Removes it if it is done.
    fn follow_whole(&mut self, id: JobId, whole: JobId) -> Vec<Effect> {
        let (Some(job), Some(worker), Some(share)) =
            (self.job(whole), self.job(id), self.workers.get(&id))
        else {
            return Vec::new();
        };
        let size = job.part_size();
        let parts = share.parts.start..size.map_or(u64::MAX, |it| it.count()).min(share.parts.end);
        let has_finished =
            size.is_some() && job.finished_parts().first_missing(parts.clone()).is_none();
        let priority = job.spec.priority;
        if !has_finished && !job.is_final() && job.stop.is_none() && worker.lease().is_some() {
            self.change(id, |worker| {
                worker.spec.priority = priority;
                worker.steps_total = size.map(|it| it.start(parts.end));
            });
            return vec![Effect::JobChanged(id)];
        }
        let mut effects = worker.stop(StopReason::Cancelled);
        let is_whole = has_finished && !parts.is_empty();
        let end = if is_whole { AttemptEnd::Finished } else { AttemptEnd::Released };
        let now_ms = self.clock_ms;
        self.change(id, |worker| {
            worker.record(end, Measured::default(), now_ms);
            worker.phase = Phase::Queued;
        });
        self.remove_worker(id, whole);
        effects.extend([Effect::JobChanged(id), Effect::BlobsReleased(id)]);
        effects
    }

    /// Removes a worker without a GPU. Its record goes to its job, but not into the ledger again.
    fn remove_worker(&mut self, id: JobId, whole: JobId) {
        self.workers.remove(&id);
        let (Some(worker), Some(job)) = (self.jobs.remove(&id), self.jobs.get_mut(&whole)) else {
            return;
        };
        self.index.remove(&worker);
        self.index.remove(job);
        worker.attempts.iter().for_each(|record| job.keep_record(record.clone()));
        job.caps = self.limits.caps(job);
        self.index.add(job);
    }
}
