//! Views in the recordings of `top`. Those of earlier releases lack kinds and endings.

use fleetune_spec::job_kind::JobKind;
use serde::{Deserialize, Deserializer};

use super::Overview;
use crate::ending::{Ending, Status, StopCause};
use crate::recipe::FinetuningTask;
use crate::sweep_ranking::Standings;
use crate::view::{JobPhase, JobSummary, JobView, unstated_kind};
use crate::{PipelineView, SweepView};

/// Value that a recording has.
pub trait Recorded {
    /// Derives the fields that the recording lacks from those that it has.
    #[must_use]
    fn completed(self) -> Self;
}

/// Reads and completes a recorded value, for `deserialize_with`.
///
/// # Errors
/// If the data is no value of that type.
pub fn read<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: Recorded + Deserialize<'de>,
    D: Deserializer<'de>,
{
    T::deserialize(from).map(T::completed)
}

/// Derives the status of a job, unless it has one. Recordings up to version 0.6.0 lack it.
fn complete_status(
    status: &mut Status,
    script_failed: &mut bool,
    phase: JobPhase,
    stop: Option<StopCause>,
) {
    if status.word.is_empty() {
        let stop = if *script_failed { Some(StopCause::FailedScript) } else { stop };
        *script_failed = stop == Some(StopCause::FailedScript);
        *status = Status::of_job(phase, stop);
    }
}

impl JobView {
    /// Replaces its kind and its status with those that follow from its recipe, phase and stop.
    #[must_use]
    pub fn with_derived_status(self) -> Self {
        Self { job_kind: unstated_kind(), status: Status::default(), script_failed: false, ..self }
            .completed()
    }
}

/// Returns the kind of a job from its name, and that of a training from its recipe.
fn derived_kind(job: &JobView) -> JobKind {
    /// Recipe without its other keys.
    #[derive(Deserialize)]
    struct Task {
        task: Option<FinetuningTask>,
    }
    match JobKind::named(&job.kind) {
        JobKind::Train => serde_json::from_str(&job.recipe_json)
            .map_or(JobKind::Train, |Task { task }| task.unwrap_or_default().kind()),
        kind => kind,
    }
}

impl Recorded for JobView {
    fn completed(mut self) -> Self {
        if self.job_kind == unstated_kind() {
            self.job_kind = derived_kind(&self);
        }
        let stop = self.stop.as_ref().map(|stop| StopCause::of_reason(&stop.reason));
        complete_status(&mut self.status, &mut self.script_failed, self.phase, stop);
        self
    }
}

impl Recorded for JobSummary {
    fn completed(mut self) -> Self {
        if self.job_kind == unstated_kind() {
            // A summary lacks the recipe, so a loop counts as a training.
            self.job_kind = JobKind::named(&self.kind);
        }
        let stop = self.stopped.then_some(StopCause::Unknown);
        complete_status(&mut self.status, &mut self.script_failed, self.phase, stop);
        self
    }
}

impl Recorded for SweepView {
    fn completed(mut self) -> Self {
        if self.ending.is_some() || !self.phase.is_final() {
            return self;
        }
        let has_winner = !Standings::of(&self, self.mean_over_seeds).contenders().is_empty();
        // Other users see which trials count, but not their results.
        let hides_winner = self.is_private() && self.trials.iter().any(|it| it.excluded.is_none());
        let lacks_results = self.losses.lost > 0 || !(has_winner || hides_winner);
        self.ending = Ending::of_sweep(self.phase, lacks_results, []);
        self
    }
}

impl Recorded for PipelineView {
    fn completed(mut self) -> Self {
        if !self.stage_statuses.is_empty() {
            return self;
        }
        for stage in &self.stages {
            self.stage_statuses.push(Status::of_stage(self.phase, stage.phase, None, false));
        }
        self.ending = match Ending::of_pipeline(self.phase, &self.stage_statuses) {
            Some(Ending::Complete) if self.lost_trials > 0 => Some(Ending::Failed),
            ending => ending,
        };
        self
    }
}

impl Recorded for Overview {
    fn completed(self) -> Self {
        Self {
            jobs: self.jobs.completed(),
            ended: self.ended.completed(),
            sweeps: self.sweeps.completed(),
            pipelines: self.pipelines.completed(),
            ..self
        }
    }
}

impl<T: Recorded> Recorded for Vec<T> {
    fn completed(self) -> Self {
        self.into_iter().map(T::completed).collect()
    }
}

impl<T: Recorded> Recorded for Box<T> {
    fn completed(self) -> Self {
        Self::new(T::completed(*self))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_listed_job_of_an_old_recording_has_an_ending() {
        let status = |stopped: bool, script_failed: bool| {
            let job = json!({"id": 1, "name": "", "kind": "train", "job_kind": "loop", "priority": 0,
                "sweep_keys": {}, "phase": "succeeded", "attempt": 1, "vram_bytes_needed": 0,
                "submitted_ms": 0, "stopped": stopped, "script_failed": script_failed});
            let job = from_value::<JobSummary>(job).unwrap().completed();
            (job.status().to_owned(), job.ending().unwrap().is_success())
        };
        assert_eq!(status(false, false), ("succeeded".into(), true));
        assert_eq!(status(true, false), ("stopped".into(), true));
        assert_eq!(status(true, true), ("aborted".into(), false));
    }

    #[test]
    fn a_sweep_of_an_old_recording_has_an_ending_also_for_other_users() {
        let ending = |note: Option<&str>, lost: u64| {
            let sweep = json!({"name": "s", "user": "", "phase": "ended", "note": note,
                "submitted_ms": 0, "strategy": "grid", "metric": "eval_loss", "goal": "minimize",
                "trials_max": 1, "rungs": [1.0], "gpu_ms": 0, "importance": [], "lost_trials": lost,
                "trials": [{"job": 1, "values": {}, "results": []}]});
            from_value::<SweepView>(sweep).unwrap().completed().ending.unwrap()
        };
        assert_eq!(ending(None, 0), Ending::Failed);
        assert_eq!(ending(Some(SweepView::PRIVATE_NOTE), 0), Ending::Complete);
        assert_eq!(ending(Some(SweepView::PRIVATE_NOTE), 1), Ending::Failed);
    }

    #[test]
    fn a_pipeline_of_an_old_recording_has_an_ending() {
        for (lost, expected, word) in
            [(0, Ending::Complete, "succeeded"), (1, Ending::Failed, "failed")]
        {
            let pipeline = json!({"name": "p", "user": "", "phase": "succeeded", "submitted_ms": 0,
                "lost_trials": lost, "stages": [{"name": "sft", "needs": [], "phase": "reused"}]});
            let pipeline = from_value::<PipelineView>(pipeline).unwrap().completed();
            assert_eq!((pipeline.ending, pipeline.stage_status(0)), (Some(expected), "reused"));
            let json = json!(pipeline);
            assert_eq!([&json["phase"], &json["status"]], ["succeeded", word]);
        }
    }
}
