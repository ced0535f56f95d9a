//! Changes of a pipeline besides the starts and ends of stages.
//!
//! The leader decides (`crate::pipeline`), and the state only checks that the decision still holds.

use fleetune_shared::trial_tests::TrialTests;
use fleetune_shared::{JobId, RequestId, RungResult, SweepPhase, SweepSpec};
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, done};
use super::register_stage::StageVersion;
use super::sweep_control::{ResumedTrial, count_repairs, repeated_trials};
use super::trial_tests::AddedTests;
use super::{Effect, Job, Phase, Refusal, Stage, State};

/// Change of a pipeline in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PipelineChange {
    /// Names the templates among the stages of the `StartPipeline` before it. It is never refused.
    Templates {
        /// The submission.
        request: RequestId,
        /// Its stages with `trials: all`.
        tests: Vec<TrialTests>,
    },
    /// Appends stages that test trials.
    AddTests(Box<AddedTests>),
    /// Gives the job of the `BeginStage` before it the checkpoint of an earlier job. It is never refused.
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
    /// Registers the result of a pipeline unless an equal version exists, and ends that stage.
    EndRegisterStage {
        /// Name of the pipeline.
        pipeline: String,
        /// The version, or the reason why there is none.
        result: StageVersion,
    },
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

/// Trial that a sweep trains again or further, in its own turns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrialRepeat {
    /// Number of the trial, from 0.
    pub(crate) trial: u64,
    /// Lowest rung at which it pauses, if it begins at its first step.
    pub(crate) rung: u32,
    /// `None` if it begins at its first step.
    pub(crate) resumed: Option<ResumedTrial>,
}

impl State {
    pub(super) fn control_pipeline(&mut self, change: PipelineChange) -> Outcome {
        match change {
            PipelineChange::Templates { request, tests } => self.set_templates(&request, tests),
            PipelineChange::AddTests(added) => return self.add_tests(*added),
            PipelineChange::Resume { pipeline, stage, from } => {
                let stage = self.pipeline(&pipeline).and_then(|it| it.stages.get(stage as usize));
                if let Some(&Stage::Job { job, reused: false }) = stage {
                    self.inherit_checkpoint(job, from);
                }
            }
            PipelineChange::TakeOver(takeover) => return self.take_over(*takeover),
            PipelineChange::EndRegisterStage { pipeline, result } => {
                return self.end_register_stage(&pipeline, result);
            }
        }
        done(Vec::new())
    }

    /// Lets a new job continue the job `from`, unless its checkpoint was removed. The checkpoint may depend on
    /// what that job has changed after it ran out of memory.
    fn inherit_checkpoint(&mut self, id: JobId, from: JobId) {
        let Some(earlier) = self.job(from) else { return };
        let Some(checkpoint) = earlier.resumable_checkpoint().cloned() else { return };
        let (steps_total, oom_retry) = (earlier.steps_total, earlier.oom_retry.clone());
        self.change(id, |job| {
            (job.checkpoint, job.resumed_from) = (Some(checkpoint), Some(from));
            (job.steps_total, job.oom_retry) = (steps_total, oom_retry);
        });
    }

    fn take_over(&mut self, takeover: SweepTakeover) -> Outcome {
        let SweepTakeover { pipeline, stage, spec, trials_added, best, repairs, trials, repeats } =
            takeover;
        let name = spec.name.clone();
        self.pipeline_to_advance(&pipeline, stage)?;
        let sweep = self.sweep(&name).ok_or_else(|| Refusal::UnknownSweep(name.clone()))?;
        let is_unchanged = self.running_pipeline_with(sweep).is_none()
            && (count_repairs(self, &name), sweep.trials.len()) == (repairs, trials);
        if !is_unchanged {
            return Err(Refusal::sweep(&name, "has changed since the decision".into()));
        }
        self.give_to_stage(spec, best, (&pipeline, stage));
        if let Some(sweep) = self.sweeps.get_mut(&name) {
            // A pause would hold up the new pipeline.
            (sweep.trials_added, sweep.phase) = (trials_added, SweepPhase::Running);
        }
        self.index_sweep(&name);
        for TrialRepeat { trial, rung, resumed } in repeats {
            match resumed {
                None => self.restart_trial(&name, trial, None, rung),
                Some(resumed) => self.await_resumption(&name, trial, resumed),
            }
        }
        done(vec![Effect::Replan])
    }

    /// Lets a trial await a job that continues it. The trial keeps the results of the rungs that it has reached.
    fn await_resumption(&mut self, name: &str, number: u64, resumed: ResumedTrial) {
        let sweep = self.sweeps.get_mut(name);
        let Some(trial) = sweep.and_then(|it| it.trials.get_mut(number as usize)) else { return };
        let rung = trial.rung;
        trial.results.retain(|result| result.rung < rung || resumed.pause.is_some());
        (trial.job, trial.excluded) = (None, None);
        self.repairs.entry(name.to_owned()).or_default().resumed.insert(number, resumed);
    }

    /// Returns the job whose checkpoint a trial that awaits a job will continue, if that checkpoint is still stored.
    pub(crate) fn job_to_resume(&self, sweep: &str, number: u64) -> Option<&Job> {
        let from = self.repairs.get(sweep)?.resumed.get(&number)?.from;
        self.job(from).filter(|job| job.resumable_checkpoint().is_some())
    }

    /// Gives the new job of a trial its [checkpoint](Self::job_to_resume). Returns the results that the trial keeps.
    pub(super) fn resume_trial(&mut self, name: &str, number: u64, id: JobId) -> Vec<RungResult> {
        let is_stored = self.job_to_resume(name, number).is_some();
        let resumed = self.repairs.get_mut(name).and_then(|it| it.resumed.remove(&number));
        let Some(ResumedTrial { from, pause }) = resumed.filter(|_| is_stored) else {
            return Vec::new();
        };
        self.inherit_checkpoint(id, from);
        if let Some((agent, summary)) = pause {
            self.change(id, |job| job.phase = Phase::Paused { agent, summary });
        }
        let trial = self.sweep(name).and_then(|it| it.trials.get(number as usize));
        trial.map(|it| it.results.clone()).unwrap_or_default()
    }
}

/// Returns the jobs after `last_job` that the leader has created from a checkpoint, each with the job that it
/// continues and the step of the checkpoint.
#[must_use]
pub fn resumed_by_leader(state: &State, last_job: JobId) -> Vec<(JobId, JobId, u64)> {
    let is_of_leader = |job: &&Job| match &job.spec.sweep {
        Some(sweep) => repeated_trials(state, sweep).all(|it| it.job != job.id),
        None => state.pipelines_with_job(job.id).next().is_some(),
    };
    let new = state.jobs().rev().take_while(|job| job.id > last_job);
    let resumed = new.filter(|job| job.resumed_from.is_some()).filter(is_of_leader);
    resumed
        .filter_map(|job| Some((job.id, job.resumed_from?, job.checkpoint.as_ref()?.step)))
        .collect()
}
