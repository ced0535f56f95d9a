//! Changes of a pipeline that the closed [`Command`](super::Command) cannot express.
//!
//! The leader decides (`crate::pipeline`), and the state only checks that the decision still holds.

use fleetune_shared::internal::TrialTests;
use fleetune_shared::{AgentName, JobId, JobSpec, RequestId, SweepSpec, TrainSummary};
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, done};
use super::sweep_control::count_repairs;
use super::trial_tests::AddedTests;
use super::{Effect, Job, Phase, Refusal, Stage, State, TrialOf, TrialRung};

/// Change of a pipeline in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PipelineOperation {
    /// Names the templates among the stages of the `StartPipeline` beside it. It is never refused.
    Templates {
        /// The submission.
        request: RequestId,
        /// Its stages with `trials: all`.
        tests: Vec<TrialTests>,
    },
    /// Appends stages that test trials.
    AddTests(Box<AddedTests>),
    /// Gives the job of the `BeginStage` beside it the checkpoint of an earlier job. It is never refused.
    Resume {
        /// Name of the pipeline.
        pipeline: String,
        /// Index of the stage.
        stage: u32,
        /// The earlier job.
        from: JobId,
    },
    /// Begins a stage with an earlier sweep, which runs again or goes on.
    TakeOver(Box<SweepTakeover>),
}

impl PipelineOperation {
    /// Lowest level at which members read it.
    pub const LEVEL: u32 = 6;
}

/// Decision that a stage completes an earlier sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SweepTakeover {
    pub(crate) pipeline: String,
    /// Index of the waiting stage.
    pub(crate) stage: u32,
    /// Specification of the stage under the sweep's name. It replaces that of the sweep.
    pub(crate) spec: SweepSpec,
    pub(crate) trials_added: u64,
    /// Best trial before the change.
    pub(crate) best: Option<JobId>,
    /// [`count_repairs`] of the sweep at the decision.
    pub(crate) repairs: u64,
    /// Number of its trials then.
    pub(crate) trials: usize,
    pub(crate) repeats: Vec<TrialRepeat>,
}

/// Trial that a sweep trains again or further.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrialRepeat {
    /// Number of the trial, from 0.
    pub(crate) trial: u64,
    /// Lowest rung at which it pauses.
    pub(crate) rung: u32,
    /// `None` if it begins at its first step, in the sweep's own turns.
    pub(crate) resumed: Option<Box<ResumedTrial>>,
}

/// Job that continues a trial from the checkpoint of its earlier job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumedTrial {
    pub(crate) from: JobId,
    pub(crate) spec: JobSpec,
    /// Part of the run after which it pauses.
    pub(crate) pause_at: Option<f64>,
    /// Agent and totals of that pause, if the trial had reached it. The job then begins as a paused one.
    pub(crate) pause: Option<(AgentName, Box<TrainSummary>)>,
}

impl State {
    pub(super) fn control_pipeline(&mut self, operation: PipelineOperation) -> Outcome {
        match operation {
            PipelineOperation::Templates { request, tests } => self.set_templates(&request, tests),
            PipelineOperation::AddTests(added) => return self.add_tests(*added),
            PipelineOperation::Resume { pipeline, stage, from } => {
                let stage = self.pipeline(&pipeline).and_then(|it| it.stages.get(stage as usize));
                if let Some(&Stage::Job { job, reused: false }) = stage {
                    self.inherit_checkpoint(job, from);
                }
            }
            PipelineOperation::TakeOver(takeover) => return self.take_over(*takeover),
        }
        done(Vec::new())
    }

    /// Lets a new job continue the job `from`, unless its checkpoint was removed.
    fn inherit_checkpoint(&mut self, id: JobId, from: JobId) {
        let Some(earlier) = self.job(from) else { return };
        let Some(checkpoint) = earlier.resumable_checkpoint().cloned() else { return };
        let steps_total = earlier.steps_total;
        self.change(id, |job| {
            (job.checkpoint, job.resumed_from) = (Some(checkpoint), Some(from));
            job.steps_total = steps_total;
        });
    }

    fn take_over(&mut self, takeover: SweepTakeover) -> Outcome {
        let SweepTakeover { pipeline, stage, spec, trials_added, best, repairs, trials, repeats } =
            takeover;
        let name = spec.name.clone();
        self.pipeline_to_advance(&pipeline, stage)?;
        let sweep = self.sweep(&name).ok_or_else(|| Refusal::UnknownSweep(name.clone()))?;
        let mut resumed = repeats.iter().filter_map(|it| it.resumed.as_ref());
        let is_unchanged = self.running_pipeline_with(sweep).is_none()
            && (count_repairs(self, &name), sweep.trials.len()) == (repairs, trials)
            && resumed.all(|it| self.job(it.from).and_then(Job::resumable_checkpoint).is_some());
        if !is_unchanged {
            return Err(Refusal::sweep(&name, "has changed since the decision".into()));
        }
        self.give_to_stage(spec, best, (&pipeline, stage));
        if let Some(sweep) = self.sweeps.get_mut(&name) {
            sweep.trials_added = trials_added;
        }
        let mut effects = vec![Effect::Replan];
        for TrialRepeat { trial, rung, resumed } in repeats {
            match resumed {
                None => self.restart_trial(&name, trial, None, rung),
                Some(resumed) => {
                    let job = self.resume_trial(&name, (trial, rung), *resumed);
                    effects.extend(job.map(Effect::JobChanged));
                }
            }
        }
        done(effects)
    }

    /// Gives a trial a new job. The trial keeps the results of the rungs that it has reached.
    fn resume_trial(
        &mut self,
        name: &str,
        (number, rung): (u64, u32),
        ResumedTrial { from, spec, pause_at, pause }: ResumedTrial,
    ) -> Option<JobId> {
        let annotation = self.sweep(name)?.annotation.clone();
        let place = TrialOf { number, until: TrialRung { rung, pause_at } };
        let id = self.accept(spec, Some(place), annotation, self.clock_ms);
        let trial = self.sweeps.get_mut(name)?.trials.get_mut(number as usize)?;
        trial.results.retain(|result| result.rung < rung || pause.is_some());
        (trial.job, trial.rung, trial.excluded) = (Some(id), rung, None);
        self.inherit_checkpoint(id, from);
        if let Some((agent, summary)) = pause {
            self.change(id, |job| job.phase = Phase::Paused { agent, summary });
        }
        Some(id)
    }
}
