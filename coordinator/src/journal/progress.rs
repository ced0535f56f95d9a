//! Progress of jobs in lists, which only their journals know.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use fleetune_shared::ending::StopCause;
use fleetune_shared::recipe::known_metrics::GPU_SPEEDUP;
use fleetune_shared::view::{JobPhase, JobSummary};
use fleetune_shared::{JobId, ResultScores, StepMetrics};

use super::log_file::JobLogFile;
use super::stop_end::stop_cause_in;
use super::{Evaluations, Journal};

/// Values of a journal that a list shows. They are small enough to be kept for every ended job.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// Latest step. Of its extra metrics it has only the gain from other GPUs.
    latest: Option<StepMetrics>,
    evaluations: Evaluations,
    /// Metrics of the last step with an evaluation.
    evaluated: BTreeMap<String, f64>,
    end_reason: Option<String>,
    scores: Option<ResultScores>,
    /// `None` until the log of a cancelled loop has been read.
    script_failed: Option<bool>,
}

impl Progress {
    fn of_training(log_file: &mut JobLogFile) -> Self {
        let latest = log_file.latest().map(|it| {
            let gain = it.extra.get(GPU_SPEEDUP).map(|gain| (GPU_SPEEDUP.to_owned(), *gain));
            StepMetrics { extra: gain.into_iter().collect(), ..*it }
        });
        let evaluated = log_file.last_evaluation().map(|step| step.extra).unwrap_or_default();
        Self { latest, evaluated, evaluations: log_file.evaluations(), ..Self::default() }
    }
}

impl Journal {
    /// Returns the last step that an evaluation followed.
    pub(crate) fn last_evaluation(&self, job: JobId) -> Option<StepMetrics> {
        self.log_file(job).lock().last_evaluation()
    }

    /// Adds the metrics that only a job's steps have to the scores of its result.
    pub(crate) fn complete_scores(&self, job: JobId, scores: ResultScores) -> ResultScores {
        // An entry without scores is from before the job's end.
        if let Entry::Occupied(known) = self.progress.lock().entry(job)
            && known.get().scores.is_none()
        {
            known.remove();
        }
        let read = |_: &mut JobLogFile| {
            let scores = Some(scores.clone().with_steps(&self.steps(job)));
            Progress { scores, ..Progress::default() }
        };
        self.cached_progress(job, read).scores.unwrap_or(scores)
    }

    /// Returns the metrics of a training's result, or without one those of its last evaluation.
    pub(crate) fn held_out(
        &self,
        job: &JobSummary,
        scores: Option<ResultScores>,
    ) -> BTreeMap<String, f64> {
        match scores {
            Some(scores) if !scores.metrics.is_empty() => {
                self.complete_scores(job.id, scores).metrics
            }
            None if job.kind().trains() && job.started_ms.is_some() => {
                self.cached_progress(job.id, Progress::of_training).evaluated
            }
            _ => BTreeMap::new(),
        }
    }

    /// Sets the scores of a listed result. Reads steps only if the totals lack the listed value,
    /// or `with_tasks`, whose scores only the steps have.
    pub(crate) fn add_listed_scores(
        &self,
        job: &mut JobSummary,
        mut scores: ResultScores,
        with_tasks: bool,
    ) {
        let listed = if job.rewards.is_some() { scores.reward() } else { scores.loss() };
        if (listed.is_none() || with_tasks) && !scores.metrics.is_empty() {
            scores = self.complete_scores(job.id, scores);
        }
        job.set_scores(&scores);
    }

    /// Adds steps and losses to a job without totals, and the cause of its end to a server.
    pub(crate) fn add_listed_progress(&self, job: &mut JobSummary) {
        let has_begun = job.kind().step().is_some() && job.started_ms.is_some();
        let progress = match job.phase {
            JobPhase::Cancelled if job.kind().serves() => self.cached_progress(job.id, |_| {
                Progress { end_reason: self.end_reason(job.id), ..Progress::default() }
            }),
            JobPhase::Running => Progress::of_training(&mut self.log_file(job.id).lock()),
            JobPhase::Queued | JobPhase::Assigned | JobPhase::Cancelled | JobPhase::Failed
                if has_begun =>
            {
                self.cached_progress(job.id, Progress::of_training)
            }
            _ => return,
        };
        let Progress { latest, evaluations, end_reason, .. } = progress;
        job.end_reason = end_reason;
        if let Some(latest) = latest {
            job.set_latest(&latest);
            (job.eval_loss, job.eval_loss_best) = (evaluations.last, evaluations.best);
            job.rewards = evaluations.rewards;
        }
    }

    /// Returns whether the log of a cancelled loop says that its script has stopped it.
    pub(super) fn reports_failed_script(&self, job: JobId) -> bool {
        if let Some(known) = self.cached_progress(job, Progress::of_training).script_failed {
            return known;
        }
        // The lock keeps the line from arriving between the reading and the caching.
        let log_file = self.log_file(job);
        let _writing = log_file.lock();
        let mut log = self.log_tail(job);
        let has_failed =
            log.read_new().any(|line| stop_cause_in(&line.text) == Some(StopCause::FailedScript));
        if let Some(progress) = self.progress.lock().get_mut(&job) {
            progress.script_failed = Some(has_failed);
        }
        has_failed
    }

    /// Returns the progress of a job, and calls `read` only if its journal has changed.
    fn cached_progress(
        &self,
        job: JobId,
        read: impl FnOnce(&mut JobLogFile) -> Progress,
    ) -> Progress {
        if let Some(known) = self.progress.lock().get(&job) {
            return known.clone();
        }
        // The lock keeps a line from arriving between the reading and the caching.
        let log_file = self.log_file(job);
        let mut log_file = log_file.lock();
        let progress = read(&mut log_file);
        self.progress.lock().insert(job, progress.clone());
        progress
    }
}
