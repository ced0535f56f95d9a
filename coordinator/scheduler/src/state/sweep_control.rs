//! Changes of a sweep's priority and concurrency, and repeated trials.
//!
//! The leader decides (`crate::sweep::control`). A trial is repeated in one of three ways:
//!
//! ```text
//!   job retry, job resume ─▶ a submitted job fills the trial, and runs to its end
//!   sweep retry ─▶ the trial awaits a job ─▶ BeginTrial, in the sweep's own turns and rungs
//!   a stage takes the sweep over ─▶ the same, from a checkpoint if there is one (`pipeline_control`)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::sweep_control::RepeatedTrial;
use fleetune_shared::{
    AgentName, FailureKind, JobId, RequestId, SweepPhase, SweepSpec, TrainSummary,
};
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, done};
use super::sweep::Exclusion;
use super::{Effect, Refusal, Stage, State, Submitted, Sweep, SweepTrial, TrialOf, TrialRung};

/// Change of a sweep in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum SweepOperation {
    /// Sets the priority in the recipe, and that of the trials that have not ended.
    Priority {
        /// Name of the sweep.
        sweep: String,
        /// New priority.
        priority: i32,
    },
    /// Sets `max_concurrent` in the recipe.
    Concurrency {
        /// Name of the sweep.
        sweep: String,
        /// New value.
        trials: u64,
    },
    /// Lets excluded trials await a new job.
    Retry {
        /// Name of the sweep.
        sweep: String,
        /// Numbers of the trials, from 0.
        trials: Vec<u64>,
        /// Best trial before the change.
        best: Option<JobId>,
    },
    /// Lets the pipelines of an ended sweep keep its best trial, before the sweep is extended.
    KeepPipelines {
        /// Name of the sweep.
        sweep: String,
        /// Best trial before the extension.
        best: Option<JobId>,
    },
    /// Gives jobs of the submission beside it to their trials. It is never refused.
    Fill {
        /// The submission.
        request: RequestId,
        /// Its jobs that repeat trials.
        jobs: Vec<TrialFilling>,
    },
    /// Excludes the trial whose job the `EndStop` beside it ends. It is never refused.
    CutShort {
        /// Name of the sweep.
        sweep: String,
        /// The stopped job.
        job: JobId,
        /// Reason and remedy, for users.
        message: String,
    },
    /// Begins a stage with a stopped sweep, which runs again. Only stored logs have it, since
    /// leaders write [`TakeOver`](super::pipeline_control::PipelineChange::TakeOver).
    Continue(Box<SweepContinuation>),
    /// Replaces the specification of a sweep by one with more values or trials, and lets it run again.
    AddValues {
        /// New specification, under the sweep's name.
        spec: Box<SweepSpec>,
        /// Best trial before the change.
        best: Option<JobId>,
    },
}

/// Decision that a stage continues a stopped sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SweepContinuation {
    pub(crate) pipeline: String,
    /// Index of the waiting stage.
    pub(crate) stage: u32,
    /// Specification of the stage under the sweep's name. It replaces that of the sweep, from which
    /// it may differ in priority, placement and speed.
    pub(crate) spec: SweepSpec,
    /// Numbers of the trials that begin again, from 0.
    pub(crate) trials: Vec<u64>,
}

/// Decision about a submitted job that repeats a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrialFilling {
    /// Position of the job in its submission.
    pub(crate) position: usize,
    pub(crate) sweep: String,
    /// Number of the trial, from 0.
    pub(crate) trial: u64,
    /// Last rung of the sweep.
    pub(crate) rung: u32,
    /// Best trial before the change.
    pub(crate) best: Option<JobId>,
    /// Reason why the job cannot fill the trial in any state.
    pub(crate) obstacle: Option<String>,
    /// Stopped job that gives way although its trial is not excluded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<JobId>,
    /// Whether it also fills a trial of a sweep that was stopped or cancelled. That sweep then waits
    /// for the job, and begins no other.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reopens_cancelled: bool,
}

/// Checkpoint from which a trial continues when the sweep gives it a new job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumedTrial {
    /// Job that has the checkpoint.
    pub(crate) from: JobId,
    /// Agent and totals of the trial's pause, if it had reached its rung. The new job then begins as a paused one.
    pub(crate) pause: Option<(AgentName, Box<TrainSummary>)>,
}

/// Record of the repeated trials of a sweep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SweepRepairs {
    /// Number of changes that gave it trials to run again.
    count: u64,
    /// Submitted jobs that repeat trials, oldest first.
    jobs: Vec<RepeatedTrial>,
    /// Pipelines that had ended before such a change or an extension, with the best trial then.
    pipelines: BTreeMap<String, Option<JobId>>,
    /// Pipelines that had ended before such a change, and found the sweep cancelled.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    cancelled_in: BTreeSet<String>,
    /// Pipelines that have taken the sweep over.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    continued_by: BTreeSet<String>,
    /// Trials that await a job which continues an earlier one, by their numbers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) resumed: BTreeMap<u64, ResumedTrial>,
}

impl SweepTrial {
    /// Returns whether the trial is to begin again.
    pub(crate) fn awaits_job(&self) -> bool {
        self.job.is_none() && self.excluded.is_none()
    }

    /// Returns whether the trial is excluded because it failed or was cut short.
    pub(crate) fn has_failed(&self) -> bool {
        self.excluded.as_ref().is_some_and(|it| it.kind.is_some())
    }

    /// Returns whether the trial runs to its end without a pause at its `first` rung. Only a
    /// repeated one does; it then takes no part in halving or in a population.
    pub(crate) fn skips_rung(&self, first: usize) -> bool {
        self.rung as usize > first && self.results.iter().all(|it| it.rung as usize > first)
    }

    fn restart(&mut self, job: Option<JobId>, rung: u32) {
        let values = std::mem::take(&mut self.values);
        *self = Self { values, job, rung, results: Vec::new(), excluded: None, pruned: false };
    }
}

/// Returns how often a sweep was given trials to run again. Each time, it may end anew.
#[must_use]
pub fn count_repairs(state: &State, sweep: &str) -> u64 {
    state.repairs.get(sweep).map_or(0, |it| it.count)
}

/// Returns the submitted jobs that repeat trials of a sweep, oldest first. Each is a submission of
/// its own, also if it fills its trial.
pub fn repeated_trials<'a>(
    state: &'a State,
    sweep: &str,
) -> impl Iterator<Item = &'a RepeatedTrial> + use<'a> {
    let all = state.repairs.get(sweep).into_iter().flat_map(|it| &it.jobs);
    all.filter(move |it| state.job(it.job).is_some())
}

impl State {
    /// Returns the best trial that a pipeline found, if the sweep ran again after its end.
    pub(crate) fn best_before_repair(&self, sweep: &str, pipeline: &str) -> Option<&Option<JobId>> {
        self.repairs.get(sweep)?.pipelines.get(pipeline)
    }

    /// Returns whether a pipeline found a sweep cancelled, which ran again after its end.
    pub(crate) fn was_cancelled_before_repair(&self, sweep: &str, pipeline: &str) -> bool {
        self.repairs.get(sweep).is_some_and(|it| it.cancelled_in.contains(pipeline))
    }

    /// Returns whether a pipeline has taken a sweep over.
    pub(crate) fn is_continued_by(&self, sweep: &str, pipeline: &str) -> bool {
        self.repairs.get(sweep).is_some_and(|it| it.continued_by.contains(pipeline))
    }

    /// Returns why a sweep cannot begin a trial again now, if so.
    pub(crate) fn obstacle_to_repair(&self, sweep: &Sweep) -> Option<String> {
        if self.is_stopped_sweep(&sweep.spec.name) {
            return Some("the sweep was stopped".into());
        }
        if sweep.phase == SweepPhase::Cancelled {
            return Some("the sweep was cancelled".into());
        }
        self.obstacle_of_pipeline(sweep)
    }

    /// Returns why the results of a sweep that has ended must stay as they are for now, if so.
    fn obstacle_of_pipeline(&self, sweep: &Sweep) -> Option<String> {
        let name = &self.pipeline_that_uses(sweep)?.spec.name;
        Some(format!("pipeline `{name}` uses the best trial; try again after its end"))
    }

    /// Returns whether a sweep has a repeated trial that has not ended. A decision to end the sweep
    /// may be older than that trial.
    pub(super) fn is_under_repair(&self, sweep: &Sweep) -> bool {
        let is_running = |job: JobId| self.job(job).is_some_and(|job| !job.is_final());
        sweep.trials.iter().any(SweepTrial::awaits_job)
            || repeated_trials(self, &sweep.spec.name)
                .any(|it| it.obstacle.is_none() && is_running(it.job))
    }

    pub(super) fn control_sweep(&mut self, operation: SweepOperation) -> Outcome {
        let mut effects = vec![Effect::Replan];
        match operation {
            SweepOperation::Priority { sweep, priority } => {
                let sweep = self.uncancelled_sweep(&sweep)?;
                sweep.spec.recipe.priority = Some(priority);
                let jobs: Vec<JobId> = sweep.trials.iter().filter_map(|trial| trial.job).collect();
                for id in jobs {
                    if self.unended_job(id).is_ok() {
                        self.change(id, |job| job.spec.priority = priority);
                        effects.push(Effect::JobChanged(id));
                    }
                }
            }
            SweepOperation::Concurrency { sweep, trials } => {
                if let Some(section) = &mut self.uncancelled_sweep(&sweep)?.spec.recipe.sweep {
                    section.max_concurrent = Some(trials);
                }
            }
            SweepOperation::Retry { sweep, trials, best } => {
                self.require_repeatable(&sweep, &trials, None, false).map_err(|why| {
                    Refusal::sweep(&sweep, format!("cannot repeat its trials: {why}"))
                })?;
                self.reopen(&sweep, best);
                for number in trials {
                    self.restart_trial(&sweep, number, None, 0);
                }
            }
            SweepOperation::KeepPipelines { sweep, best } => self.keep_pipelines(&sweep, best),
            SweepOperation::CutShort { sweep, job, message } => {
                self.cut_short(&sweep, job, message);
            }
            SweepOperation::Continue(continuation) => self.continue_sweep(*continuation)?,
            SweepOperation::AddValues { spec, best } => {
                let name = spec.name.clone();
                let sweep = self.sweep(&name).ok_or_else(|| Refusal::UnknownSweep(name.clone()))?;
                if let Some(why) = self.obstacle_to_repair(sweep) {
                    return Err(Refusal::sweep(&name, format!("cannot be extended: {why}")));
                }
                self.uncancelled_sweep(&name)?.spec = *spec;
                self.reopen(&name, best);
            }
            SweepOperation::Fill { request, jobs } => {
                let outcomes = self.requests.get(&request).unwrap_or_default().to_vec();
                for filling in jobs {
                    if let Some(Submitted::Accepted(id)) = outcomes.get(filling.position) {
                        self.fill(*id, filling);
                        effects.push(Effect::JobChanged(*id));
                    }
                }
            }
        }
        done(effects)
    }

    fn uncancelled_sweep(&mut self, name: &str) -> Result<&mut Sweep, Refusal> {
        let unknown = || Refusal::UnknownSweep(name.to_owned());
        let sweep = self.sweeps.get_mut(name).ok_or_else(unknown)?;
        if sweep.phase == SweepPhase::Cancelled {
            return Err(Refusal::sweep(name, "was cancelled".into()));
        }
        Ok(&mut **sweep)
    }

    fn cut_short(&mut self, name: &str, job: JobId, message: String) {
        let Some(sweep) = self.sweeps.get_mut(name) else { return };
        if let Some(trial) = sweep.trials.iter_mut().find(|trial| trial.job == Some(job)) {
            // A kind makes it a loss. Of the closed enum, only this one is a run that was stopped.
            trial.excluded = Some(Exclusion { kind: Some(FailureKind::Hung), message });
        }
    }

    /// Makes a job that of its trial, or records why it is not.
    fn fill(&mut self, id: JobId, filling: TrialFilling) {
        let TrialFilling {
            sweep, trial, rung, best, obstacle, replaces, reopens_cancelled, ..
        } = filling;
        // The submission may be in the log twice.
        let mut repeats: Vec<RepeatedTrial> = repeated_trials(self, &sweep).cloned().collect();
        if self.sweep(&sweep).is_none() || repeats.iter().any(|it| it.job == id) {
            return;
        }
        let obstacle = obstacle.or_else(|| {
            self.require_repeatable(&sweep, &[trial], replaces, reopens_cancelled).err()
        });
        if obstacle.is_none() {
            self.reopen(&sweep, best);
            self.restart_trial(&sweep, trial, Some(id), rung);
            self.change(id, |job| {
                let until = TrialRung { rung, pause_at: None };
                job.spec.sweep = Some(sweep.clone());
                job.trial = Some(TrialOf { number: trial, until });
            });
        }
        repeats.push(RepeatedTrial { job: id, trial, obstacle });
        self.repairs.entry(sweep).or_default().jobs = repeats;
    }

    /// Gives a stopped sweep to a waiting stage, and lets it begin trials again.
    fn continue_sweep(&mut self, continuation: SweepContinuation) -> Result<(), Refusal> {
        let SweepContinuation { pipeline, stage, spec, trials } = continuation;
        self.pipeline_to_advance(&pipeline, stage)?;
        let name = spec.name.clone();
        let sweep = self.sweep(&name).ok_or_else(|| Refusal::UnknownSweep(name.clone()))?;
        // Another stage or a resumed job may have taken it since the decision.
        if sweep.phase != SweepPhase::Cancelled || !self.is_stopped_sweep(&name) {
            return Err(Refusal::sweep(&name, "runs again already".into()));
        }
        self.give_to_stage(spec, None, (&pipeline, stage));
        for number in trials {
            self.restart_trial(&name, number, None, 0);
        }
        Ok(())
    }

    /// Lets the sweep with the name of `spec` run again with that specification, as a stage of a pipeline.
    pub(super) fn give_to_stage(
        &mut self,
        spec: SweepSpec,
        best: Option<JobId>,
        (pipeline, stage): (&str, u32),
    ) {
        let name = spec.name.clone();
        let annotation = self.pipeline(pipeline).map(|it| it.annotation.clone());
        self.reopen(&name, best);
        self.stopped_groups.sweeps.remove(&name);
        if let Some(sweep) = self.sweeps.get_mut(&name) {
            (sweep.spec, sweep.annotation) = (spec, annotation.unwrap_or_default());
        }
        self.repairs.entry(name.clone()).or_default().continued_by.insert(pipeline.to_owned());
        self.set_stage(pipeline, stage, Stage::Sweep { sweep: name, reused: false });
    }

    /// Returns why these trials cannot run again, if so. Each must be excluded, or have the job
    /// `replaced`. [`TrialFilling`] explains `reopens_cancelled`.
    fn require_repeatable(
        &self,
        name: &str,
        trials: &[u64],
        replaced: Option<JobId>,
        reopens_cancelled: bool,
    ) -> Result<(), String> {
        let sweep = self.sweep(name).ok_or("the sweep was removed")?;
        let is_open = |number: &u64| {
            sweep.trials.get(*number as usize).is_some_and(|trial| {
                trial.excluded.is_some()
                    || (replaced.is_some() && trial.job == replaced)
                    // A stopped sweep never begins the job that such a trial waits for.
                    || (reopens_cancelled && trial.awaits_job())
            })
        };
        if !trials.iter().all(is_open) {
            return Err("the trial has a result, or is repeated already".into());
        }
        let obstacle = if reopens_cancelled {
            self.obstacle_of_pipeline(sweep)
        } else {
            self.obstacle_to_repair(sweep)
        };
        obstacle.map_or(Ok(()), Err)
    }

    /// Lets a sweep run for repeated trials. A pause stays, and a cancelled sweep runs as a stopped
    /// one, which begins no trial of its own.
    fn reopen(&mut self, name: &str, best: Option<JobId>) {
        let Some(phase) = self.sweep(name).map(|sweep| sweep.phase) else { return };
        self.keep_pipelines(name, best);
        if phase == SweepPhase::Cancelled {
            let pipelines = self.names_of_pipelines_with(name);
            self.repairs.entry(name.to_owned()).or_default().cancelled_in.extend(pipelines);
            self.stopped_groups.sweeps.insert(name.to_owned());
        }
        self.repairs.entry(name.to_owned()).or_default().count += 1;
        if phase.is_final()
            && let Some(sweep) = self.sweeps.get_mut(name)
        {
            (sweep.phase, sweep.note, sweep.ended_ms) = (SweepPhase::Running, None, None);
        }
        self.index_sweep(name);
    }

    fn names_of_pipelines_with(&self, sweep: &str) -> Vec<String> {
        self.pipelines_with_sweep(sweep).map(|it| it.spec.name.clone()).collect()
    }

    /// Records the best trial of an ended sweep for those of its pipelines that have no record.
    fn keep_pipelines(&mut self, name: &str, best: Option<JobId>) {
        if self.sweep(name).is_none_or(|sweep| sweep.phase != SweepPhase::Ended) {
            return;
        }
        for pipeline in self.names_of_pipelines_with(name) {
            if self.was_cancelled_before_repair(name, &pipeline) {
                continue;
            }
            self.repairs
                .entry(name.to_owned())
                .or_default()
                .pipelines
                .entry(pipeline)
                .or_insert(best);
        }
    }

    pub(super) fn restart_trial(&mut self, name: &str, number: u64, job: Option<JobId>, rung: u32) {
        let sweep = self.sweeps.get_mut(name);
        if let Some(trial) = sweep.and_then(|sweep| sweep.trials.get_mut(number as usize)) {
            trial.restart(job, rung);
        }
        if let Some(repairs) = self.repairs.get_mut(name) {
            repairs.resumed.remove(&number);
        }
    }
}
