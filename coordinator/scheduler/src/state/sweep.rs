//! Sweeps: their trials and results.
//!
//! The leader decides which trials begin and continue (`crate::sweep::decide`). The state only
//! stores the decisions, so that a replay of the log never computes them again.

use std::collections::BTreeMap;

use fleetune_shared::{
    Annotation, FailureKind, JobId, JobSpec, RequestId, RungResult, SweepChange, SweepPhase,
    SweepSpec, TrainSummary,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::effect::{Outcome, already, done};
use super::pipeline::free_name;
use super::{Effect, Job, Phase, Refusal, Reply, State, TrialOf, TrialRung};

/// Values of recipe keys.
pub type Values = BTreeMap<String, Value>;

/// Sweep with its trials.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sweep {
    /// Submitted specification, with the final name.
    pub spec: SweepSpec,
    /// Request that submitted it.
    pub request: RequestId,
    /// Current phase.
    pub phase: SweepPhase,
    /// Reason for the end, if it is not that all trials have ended.
    pub note: Option<String>,
    /// Time of the submission.
    pub submitted_ms: u64,
    /// Time of the end.
    pub ended_ms: Option<u64>,
    /// Trials allowed in addition to those of the recipe.
    pub trials_added: u64,
    /// Time for which trials had a GPU, without current reservations.
    pub gpu_ms: u64,
    /// Trials, in the order in which they began.
    pub trials: Vec<SweepTrial>,
    /// Tags and note with which each trial begins.
    #[serde(default, skip_serializing_if = "Annotation::is_empty")]
    pub annotation: Annotation,
}

/// Trial of a sweep.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SweepTrial {
    /// Values of the recipe keys.
    pub values: Values,
    /// Its job; `None` if it was excluded before it began.
    pub job: Option<JobId>,
    /// Rung that it runs to, or that it has reached.
    pub rung: u32,
    /// Results, one for each rung that it reached.
    pub results: Vec<RungResult>,
    /// Reason why it does not count.
    pub excluded: Option<Exclusion>,
    /// Whether it was ended after a rung, because others were better.
    pub pruned: bool,
}

/// Reason why a trial does not count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusion {
    /// Kind of failure; `None` if the trial was cancelled.
    pub kind: Option<FailureKind>,
    /// Message for users.
    pub message: String,
}

/// Start of a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "start", rename_all = "snake_case")]
pub enum TrialStart {
    /// Its job is created.
    Job {
        /// The job.
        spec: Box<JobSpec>,
        /// Where it pauses.
        until: TrialRung,
    },
    /// Its recipe is invalid.
    Invalid {
        /// Error message.
        message: String,
    },
}

/// Continuation of a trial from another one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialCopy {
    /// Number of the trial whose checkpoint is used.
    pub from: u64,
    /// New values of the recipe keys.
    pub values: Values,
    /// Job with these values.
    pub spec: JobSpec,
}

/// Change of a trial that follows from a change of its job.
pub(super) struct TrialUpdate {
    sweep: String,
    number: u64,
    job: JobId,
    update: Update,
}

enum Update {
    Result(RungResult),
    /// Value of the weights that a stop kept. It replaces the result of a pause at the same rung.
    Stopped(RungResult),
    Excluded(Exclusion),
}

impl TrialUpdate {
    /// Returns what the current phase of a job tells about its trial.
    pub(super) fn of(job: &Job) -> Option<Self> {
        let (sweep, TrialOf { number, until }) = (job.spec.sweep.clone()?, job.trial?);
        let excluded = |kind, message: &str| {
            let message = message.to_owned();
            Some(Update::Excluded(Exclusion { kind, message }))
        };
        let is_of_tasks = job.spec.training().is_some_and(|it| it.selects_by_tasks());
        let result = |summary: &TrainSummary, value| RungResult {
            rung: until.rung,
            step: summary.steps,
            value: Some(value),
            eval_loss: summary.eval_loss_last.filter(|_| is_of_tasks),
        };
        let update = match &job.phase {
            Phase::Succeeded { summary, .. } if job.stop.is_some() => match summary.eval_metric {
                None => excluded(None, "it was stopped with weights that were never evaluated"),
                Some(value) => Some(Update::Stopped(result(summary, value))),
            },
            Phase::Paused { summary, .. } | Phase::Succeeded { summary, .. } => {
                match summary.eval_metric.or(summary.eval_loss_last) {
                    Some(value) => Some(Update::Result(result(summary, value))),
                    None => excluded(None, "it was never evaluated"),
                }
            }
            Phase::Failed => {
                let kind = job.failure.as_ref().and_then(|failure| failure.kind);
                match kind {
                    Some(FailureKind::Diverged) => {
                        let step = job.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.step);
                        Some(Update::Result(RungResult {
                            rung: until.rung,
                            step,
                            value: None,
                            eval_loss: None,
                        }))
                    }
                    kind => excluded(kind, job.failure.as_ref().map_or("", |f| &f.message)),
                }
            }
            Phase::Cancelled => excluded(None, "cancelled by a user"),
            Phase::Queued | Phase::Assigned(_) | Phase::Running(_) | Phase::Pruned { .. } => None,
        };
        Some(Self { sweep, number, job: job.id, update: update? })
    }
}

impl State {
    /// Returns all sweeps, sorted by name.
    pub fn sweeps(&self) -> impl Iterator<Item = &Sweep> {
        self.sweeps.values().map(|sweep| &**sweep)
    }

    /// Returns a sweep.
    #[must_use]
    pub fn sweep(&self, name: &str) -> Option<&Sweep> {
        self.sweeps.get(name).map(|sweep| &**sweep)
    }

    /// Returns the time for which trials of a sweep had a GPU until `now_ms`.
    #[must_use]
    pub fn gpu_ms(&self, sweep: &Sweep, now_ms: u64) -> u64 {
        let jobs = sweep.trials.iter().filter_map(|trial| self.job(trial.job?));
        let trainers = jobs.flat_map(|job| self.workers_of(job.id).chain([job]));
        let current = trainers.filter_map(|job| Some(now_ms.saturating_sub(job.lease()?.since_ms)));
        sweep.gpu_ms + current.sum::<u64>()
    }

    pub(super) fn start_sweep(
        &mut self,
        request: RequestId,
        spec: SweepSpec,
        annotation: Annotation,
        now_ms: u64,
    ) -> Outcome {
        if let Some(known) = self.index.sweep_groups.submitted_by(&request) {
            return Ok((Reply::Sweep(known), Vec::new()));
        }
        let name = free_name(&spec.name, |name| {
            self.sweeps.contains_key(name) || !self.in_sweep(name).is_empty()
        });
        let sweep = Sweep {
            spec: SweepSpec { name: name.clone(), ..spec },
            request,
            phase: SweepPhase::Running,
            note: None,
            submitted_ms: now_ms,
            ended_ms: None,
            trials_added: 0,
            gpu_ms: 0,
            trials: Vec::new(),
            annotation,
        };
        self.sweeps.insert(name.clone(), sweep.into());
        self.index_sweep(&name);
        Ok((Reply::Sweep(name), vec![Effect::Replan]))
    }

    pub(super) fn begin_trial(
        &mut self,
        name: &str,
        number: u64,
        values: Values,
        start: TrialStart,
        refusal: Option<String>,
        now_ms: u64,
    ) -> Outcome {
        let sweep = self.running_sweep(name)?;
        let is_repeated = sweep.trials.get(number as usize).is_some_and(SweepTrial::awaits_job);
        if number != sweep.trials.len() as u64 && !is_repeated {
            return Err(Refusal::sweep(name, format!("has {} trials", sweep.trials.len())));
        }
        let mut effects = vec![Effect::Replan];
        let input = |message| Some(Exclusion { kind: Some(FailureKind::Input), message });
        let too_large = |message| Some(Exclusion { kind: Some(FailureKind::OutOfMemory), message });
        let (job, rung, excluded) = match (start, refusal) {
            (TrialStart::Invalid { message }, _) => (None, 0, input(message)),
            (TrialStart::Job { until, .. }, Some(why)) => (None, until.rung, too_large(why)),
            (TrialStart::Job { spec, until }, None) => {
                let trial = Some(TrialOf { number, until });
                let id = self.accept(*spec, trial, sweep.annotation.clone(), now_ms);
                effects.push(Effect::JobChanged(id));
                (Some(id), until.rung, None)
            }
        };
        let results = job.map(|id| self.resume_trial(name, number, id)).unwrap_or_default();
        let trial = SweepTrial { values, job, rung, results, excluded, pruned: false };
        if let Some(sweep) = self.sweeps.get_mut(name) {
            if is_repeated {
                sweep.trials[number as usize] = trial;
            } else {
                sweep.trials.push(trial);
            }
        }
        done(effects)
    }

    pub(super) fn promote_trial(
        &mut self,
        name: &str,
        number: u64,
        until: TrialRung,
        copy: Option<Box<TrialCopy>>,
    ) -> Outcome {
        let id = self.paused_trial(name, number)?.id;
        let checkpoint = match &copy {
            Some(copy) => self.paused_trial(name, copy.from)?.checkpoint.clone(),
            None => None,
        };
        let values = copy.as_ref().map(|copy| copy.values.clone());
        self.change(id, |job| {
            if let Some(copy) = copy {
                (job.spec, job.checkpoint) = (copy.spec.into(), checkpoint);
            }
            job.trial = Some(TrialOf { number, until });
            job.phase = Phase::Queued;
        });
        if let Some(trial) =
            self.sweeps.get_mut(name).and_then(|sweep| sweep.trials.get_mut(number as usize))
        {
            trial.rung = until.rung;
            trial.values = values.unwrap_or_else(|| trial.values.clone());
        }
        done(vec![Effect::JobChanged(id), Effect::BlobsReleased(id), Effect::Replan])
    }

    /// Returns the job of a trial that waits for the results of others.
    fn paused_trial(&self, name: &str, number: u64) -> Result<&Job, Refusal> {
        let trial = self.running_sweep(name)?.trials.get(number as usize);
        let job = trial.and_then(|trial| self.job(trial.job?));
        job.filter(|job| matches!(job.phase, Phase::Paused { .. }))
            .ok_or_else(|| Refusal::sweep(name, format!("has no paused trial {}", number + 1)))
    }

    /// Ends a sweep. Paused trials do not continue.
    pub(super) fn end_sweep(&mut self, name: &str, note: Option<String>, now_ms: u64) -> Outcome {
        if self.is_stopped_sweep(name) {
            return self.end_stopped_sweep(name, now_ms);
        }
        let sweep = self.running_sweep(name)?;
        if self.is_under_repair(sweep) {
            return Err(Refusal::sweep(name, "repeats a trial".into()));
        }
        let jobs: Vec<JobId> = sweep.trials.iter().filter_map(|trial| trial.job).collect();
        let mut effects = Vec::new();
        for id in jobs {
            let Some(job) = self.job(id) else { continue };
            let Phase::Paused { agent, summary } = job.phase.clone() else { continue };
            let number = job.trial.map(|trial| trial.number as usize);
            self.change(id, |job| job.end(Phase::Pruned { agent, summary }, now_ms));
            if let Some(trial) =
                self.sweeps.get_mut(name).and_then(|sweep| sweep.trials.get_mut(number?))
            {
                trial.pruned = true;
            }
            effects.extend([Effect::JobChanged(id), Effect::BlobsReleased(id)]);
        }
        if let Some(sweep) = self.sweeps.get_mut(name) {
            sweep.phase = SweepPhase::Ended;
            sweep.note = note;
            sweep.ended_ms = Some(now_ms);
        }
        self.index_sweep(name);
        done(effects)
    }

    pub(super) fn change_sweep(
        &mut self,
        name: &str,
        change: SweepChange,
        keeps_pause: bool,
        now_ms: u64,
    ) -> Outcome {
        let is_stopped = self.is_stopped_sweep(name);
        let unknown = || Refusal::UnknownSweep(name.to_owned());
        let sweep = self.sweeps.get_mut(name).ok_or_else(unknown)?;
        let phase = sweep.phase;
        let ended = || Refusal::sweep(name, already(phase.as_str()));
        match change {
            SweepChange::Pause | SweepChange::Resume if phase.is_final() => return Err(ended()),
            // It begins nothing anyway. Logs of releases have such pauses.
            SweepChange::Pause if is_stopped => {}
            SweepChange::Resume | SweepChange::Extend { .. } if is_stopped => {
                return Err(Refusal::sweep(name, "was stopped".into()));
            }
            SweepChange::Pause => sweep.phase = SweepPhase::Paused,
            SweepChange::Resume => sweep.phase = SweepPhase::Running,
            SweepChange::Extend { trials } => {
                if phase == SweepPhase::Cancelled {
                    return Err(ended());
                }
                sweep.trials_added = sweep.trials_added.saturating_add(trials);
                if !(keeps_pause && phase == SweepPhase::Paused) {
                    (sweep.phase, sweep.note, sweep.ended_ms) = (SweepPhase::Running, None, None);
                }
            }
            SweepChange::Cancel => {
                if phase.is_final() {
                    return Err(ended());
                }
                (sweep.phase, sweep.ended_ms) = (SweepPhase::Cancelled, Some(now_ms));
                let jobs: Vec<_> = sweep.trials.iter().filter_map(|trial| trial.job).collect();
                self.index_sweep(name);
                let mut effects = Vec::new();
                for id in jobs {
                    // Trials that have ended stay as they are.
                    effects.extend(self.cancel(id, now_ms).map_or_else(|_| Vec::new(), |it| it.1));
                }
                return done(effects);
            }
        }
        self.index_sweep(name);
        done(vec![Effect::Replan])
    }

    fn running_sweep(&self, name: &str) -> Result<&Sweep, Refusal> {
        let sweep = self.sweep(name).ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))?;
        match sweep.phase {
            SweepPhase::Running if self.is_stopped_sweep(name) => {
                Err(Refusal::sweep(name, "was stopped".into()))
            }
            SweepPhase::Running => Ok(sweep),
            phase => Err(Refusal::sweep(name, format!("is {}", phase.as_str()))),
        }
    }

    /// Applies an update to its trial. Only the first result of a rung counts.
    pub(super) fn update_trial(&mut self, TrialUpdate { sweep, number, job, update }: TrialUpdate) {
        let is_repaired = self.repairs.contains_key(&sweep);
        let sweep = self.sweeps.get_mut(&sweep);
        let Some(trial) = sweep.and_then(|sweep| sweep.trials.get_mut(number as usize)) else {
            return;
        };
        // An earlier job of a repeated trial still changes, by a tag or the removal of its files.
        if is_repaired && trial.job != Some(job) {
            return;
        }
        match update {
            Update::Result(result) => {
                if trial.results.last().is_none_or(|last| last.rung < result.rung) {
                    trial.results.push(result);
                }
            }
            Update::Stopped(result) => {
                trial.results.retain(|earlier| earlier.rung < result.rung);
                trial.results.push(result);
            }
            Update::Excluded(exclusion) => _ = trial.excluded.get_or_insert(exclusion),
        }
    }

    /// Removes a sweep that has ended and whose jobs were all removed.
    pub(super) fn remove_sweep(&mut self, name: &str) {
        let is_over = self.sweep(name).is_some_and(|sweep| sweep.phase.is_final());
        if is_over && self.in_sweep(name).is_empty() {
            self.sweeps.remove(name);
            self.repairs.remove(name);
            self.stopped_groups.sweeps.remove(name);
        }
        self.index_sweep(name);
    }
}
