//! Changes of a sweep's priority and concurrency, and repeated trials.
//!
//! The leader decides (`crate::sweep::control`). A trial is repeated in one of two ways:
//!
//! ```text
//!   job retry, job resume ─▶ a submitted job fills the trial, and runs to its end
//!   sweep retry ─▶ the trial awaits a job ─▶ BeginTrial, in the sweep's own turns and rungs
//! ```

use std::collections::BTreeMap;

use fleetune_shared::internal::RepeatedTrial;
use fleetune_shared::{FailureKind, JobId, RequestId, SweepPhase};
use serde::{Deserialize, Serialize};

use super::compat_schedule::{set_concurrency, set_priority};
use super::effect::{Outcome, done};
use super::sweep::Exclusion;
use super::{Effect, Refusal, State, Submitted, Sweep, SweepTrial, TrialOf, TrialRung};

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

    /// Returns why no trial of a sweep can run again now, if so.
    pub(crate) fn obstacle_to_repair(&self, sweep: &Sweep) -> Option<String> {
        match sweep.phase {
            SweepPhase::Running | SweepPhase::Paused => None,
            SweepPhase::Cancelled => Some("the sweep was cancelled".into()),
            SweepPhase::Ended => {
                let name = &self.pipeline_that_uses(sweep)?.spec.name;
                Some(format!("pipeline `{name}` uses the best trial; try again after its end"))
            }
        }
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
                set_priority(&mut sweep.spec, priority);
                let jobs: Vec<JobId> = sweep.trials.iter().filter_map(|trial| trial.job).collect();
                for id in jobs {
                    if self.unended_job(id).is_ok() {
                        self.change(id, |job| job.spec.priority = priority);
                        effects.push(Effect::JobChanged(id));
                    }
                }
            }
            SweepOperation::Concurrency { sweep, trials } => {
                set_concurrency(&mut self.uncancelled_sweep(&sweep)?.spec, trials);
            }
            SweepOperation::Retry { sweep, trials, best } => {
                self.reopen(&sweep, &trials, None, best).map_err(|why| {
                    Refusal::sweep(&sweep, format!("cannot repeat its trials: {why}"))
                })?;
                for number in trials {
                    self.restart_trial(&sweep, number, None, 0);
                }
            }
            SweepOperation::KeepPipelines { sweep, best } => self.keep_pipelines(&sweep, best),
            SweepOperation::CutShort { sweep, job, message } => {
                self.cut_short(&sweep, job, message);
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
        let TrialFilling { sweep, trial, rung, best, obstacle, replaces, .. } = filling;
        // The submission may be in the log twice.
        let mut repeats: Vec<RepeatedTrial> = repeated_trials(self, &sweep).cloned().collect();
        if self.sweep(&sweep).is_none() || repeats.iter().any(|it| it.job == id) {
            return;
        }
        let obstacle = obstacle.or_else(|| self.reopen(&sweep, &[trial], replaces, best).err());
        if obstacle.is_none() {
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

    /// Lets a sweep run for these trials, or returns why it cannot. Each must be excluded, or have
    /// the job `replaced`. A pause stays.
    fn reopen(
        &mut self,
        name: &str,
        trials: &[u64],
        replaced: Option<JobId>,
        best: Option<JobId>,
    ) -> Result<(), String> {
        let sweep = self.sweep(name).ok_or("the sweep was removed")?;
        let is_open = |number: &u64| {
            sweep.trials.get(*number as usize).is_some_and(|trial| {
                trial.excluded.is_some() || (replaced.is_some() && trial.job == replaced)
            })
        };
        if !trials.iter().all(is_open) {
            return Err("the trial has a result, or is repeated already".into());
        }
        if let Some(why) = self.obstacle_to_repair(sweep) {
            return Err(why);
        }
        let has_ended = sweep.phase == SweepPhase::Ended;
        self.keep_pipelines(name, best);
        self.repairs.entry(name.to_owned()).or_default().count += 1;
        if has_ended && let Some(sweep) = self.sweeps.get_mut(name) {
            (sweep.phase, sweep.note, sweep.ended_ms) = (SweepPhase::Running, None, None);
        }
        self.index_sweep(name);
        Ok(())
    }

    /// Records the best trial of an ended sweep for those of its pipelines that have no record.
    fn keep_pipelines(&mut self, name: &str, best: Option<JobId>) {
        if self.sweep(name).is_none_or(|sweep| sweep.phase != SweepPhase::Ended) {
            return;
        }
        let users = Vec::from_iter(self.pipelines_with_sweep(name).map(|it| it.spec.name.clone()));
        for pipeline in users {
            self.repairs
                .entry(name.to_owned())
                .or_default()
                .pipelines
                .entry(pipeline)
                .or_insert(best);
        }
    }

    fn restart_trial(&mut self, name: &str, number: u64, job: Option<JobId>, rung: u32) {
        let sweep = self.sweeps.get_mut(name);
        if let Some(trial) = sweep.and_then(|sweep| sweep.trials.get_mut(number as usize)) {
            trial.restart(job, rung);
        }
    }
}
