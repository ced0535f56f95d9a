//! Views that lack extras: in replies to changes, and in recordings of `top`.

use fleetune_spec::job_kind::JobKind;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::ending::{Ending, Status, StopCause};
use crate::open_view::{AgentExtras, JobExtras, Open, PipelineExtras, SweepExtras, SweepSummary};
use crate::recipe::FinetuningTask;
use crate::sweep_ranking::Standings;
use crate::view::{AgentView, JobPhase, JobSummary, JobView};
use crate::{PipelineView, SweepView};

/// View of a job as the releases have it.
pub trait ReleasedView: Sized {
    /// Returns the kind of the job, as far as the view tells it.
    fn derived_kind(&self) -> JobKind;

    /// Returns the phase of the job, and the cause of its stop as far as the view tells it.
    fn phase_and_stop(&self) -> (JobPhase, Option<StopCause>);

    /// Adds the extras that a coordinator has stated. Recordings up to version 0.6.0 lack the status.
    fn with_stated_extras(self, mut extras: JobExtras) -> Open<Self> {
        if extras.status.word.is_empty() {
            let (phase, stop) = self.phase_and_stop();
            let stop = if extras.script_failed { Some(StopCause::FailedScript) } else { stop };
            extras.status = Status::of_job(phase, stop);
        }
        Open::new(self, extras)
    }

    /// Adds the extras that follow from a view without any.
    fn with_derived_extras(self) -> Open<Self> {
        let (phase, stop) = self.phase_and_stop();
        let extras = JobExtras {
            job_kind: self.derived_kind(),
            status: Status::of_job(phase, stop),
            chosen_by: None,
            script_failed: stop == Some(StopCause::FailedScript),
            max_new_tokens: None,
            unused_max_new_tokens: None,
            quantization: None,
            main_score: None,
            score_mark: None,
            retention: None,
            check: None,
            readers: Vec::new(),
            served: false,
        };
        Open::new(self, extras)
    }
}

impl ReleasedView for JobView {
    fn derived_kind(&self) -> JobKind {
        /// Recipe without its other keys, which may be those of a later version.
        #[derive(Deserialize)]
        struct Task {
            task: Option<FinetuningTask>,
        }
        match JobKind::named(&self.kind) {
            JobKind::Train => serde_json::from_str(&self.recipe_json)
                .map_or(JobKind::Train, |Task { task }| task.unwrap_or_default().kind()),
            kind => kind,
        }
    }

    fn phase_and_stop(&self) -> (JobPhase, Option<StopCause>) {
        (self.phase, self.stop.as_ref().map(|stop| StopCause::of_reason(&stop.reason)))
    }
}

impl ReleasedView for JobSummary {
    /// A summary lacks the recipe, so a loop counts as a training.
    fn derived_kind(&self) -> JobKind {
        JobKind::named(&self.kind)
    }

    fn phase_and_stop(&self) -> (JobPhase, Option<StopCause>) {
        (self.phase, self.stopped.then_some(StopCause::Unknown))
    }
}

impl<'de, V: ReleasedView + DeserializeOwned> Deserialize<'de> for Open<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(from)?;
        let view = V::deserialize(&json).map_err(D::Error::custom)?;
        if json.get("job_kind").is_none() {
            return Ok(view.with_derived_extras());
        }
        Ok(view.with_stated_extras(JobExtras::deserialize(&json).map_err(D::Error::custom)?))
    }
}

/// Extras of a view `V` that have defaults, unlike those of a job.
pub trait DefaultExtras<V>: Default {
    /// Derives from the view the endings that its extras lack.
    fn add_endings(&mut self, _view: &V) {}
}

impl DefaultExtras<AgentView> for AgentExtras {}

impl DefaultExtras<SweepView> for SweepExtras {
    fn add_endings(&mut self, view: &SweepView) {
        if self.ending.is_some() || !view.phase.is_final() {
            return;
        }
        let has_winner = !Standings::of(view, self.mean_over_seeds).contenders().is_empty();
        // Other users see which trials count, but not their results.
        let hides_winner = view.is_private() && view.trials.iter().any(|it| it.excluded.is_none());
        let lacks_results = self.losses.lost > 0 || !(has_winner || hides_winner);
        self.ending = Ending::of_sweep(view.phase, lacks_results, []);
    }
}

impl DefaultExtras<SweepSummary> for SweepExtras {
    fn add_endings(&mut self, view: &SweepSummary) {
        let has_none_done = self.trial_counts.is_some_and(|counts| counts.done == 0);
        let lacks_results = self.losses.lost > 0 || has_none_done;
        self.ending = self.ending.or(Ending::of_sweep(view.phase, lacks_results, []));
    }
}

impl DefaultExtras<PipelineView> for PipelineExtras {
    fn add_endings(&mut self, view: &PipelineView) {
        if !self.stage_statuses.is_empty() {
            return;
        }
        for stage in &view.stages {
            self.stage_statuses.push(Status::of_stage(view.phase, stage.phase, None, false));
        }
        self.ending = match Ending::of_pipeline(view.phase, &self.stage_statuses) {
            Some(Ending::Complete) if self.lost_trials > 0 => Some(Ending::Failed),
            ending => ending,
        };
    }
}

impl<V, X: DefaultExtras<V>> Open<V, X> {
    /// Opens a view whose extras nobody has stated.
    pub fn bare(view: V) -> Self {
        let mut extras = X::default();
        extras.add_endings(&view);
        Self::new(view, extras)
    }
}

impl<'de, V, X> Deserialize<'de> for Open<V, X>
where
    V: DeserializeOwned,
    X: DeserializeOwned + Default + DefaultExtras<V>,
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(from)?;
        let view = V::deserialize(&json).map_err(D::Error::custom)?;
        let mut extras = X::deserialize(&json).map_err(D::Error::custom)?;
        extras.add_endings(&view);
        Ok(Self::new(view, extras))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::open_view::{JobLine, PipelineDetails, SweepDetails};

    #[test]
    fn a_listed_job_of_an_old_recording_has_an_ending() {
        let status = |stopped: bool, script_failed: bool| {
            let job = json!({"id": 1, "name": "", "kind": "train", "job_kind": "loop", "priority": 0,
                "sweep_keys": {}, "phase": "succeeded", "attempt": 1, "vram_bytes_needed": 0,
                "submitted_ms": 0, "stopped": stopped, "script_failed": script_failed});
            let job: JobLine = from_value(job).unwrap();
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
            from_value::<SweepDetails>(sweep).unwrap().extras.ending.unwrap()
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
            let pipeline: PipelineDetails = from_value(pipeline).unwrap();
            assert_eq!(
                (pipeline.extras.ending, pipeline.stage_status(0)),
                (Some(expected), "reused")
            );
            let json = json!(pipeline);
            assert_eq!([&json["phase"], &json["status"]], ["succeeded", word]);
        }
    }
}
