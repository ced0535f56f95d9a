//! Stop of a whole sweep or pipeline.
//!
//! ```text
//!   GroupStop ──▶ the group begins nothing more ──▶ its jobs save and end ──▶ EndSweep, EndPipeline
//!                 and its jobs are asked to stop     (`transitions::stop`)     from the leader
//! ```
//!
//! A stop adds no phase: a stopped group is `running` until its last job has ended, and then
//! usually `cancelled`.

use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{JobId, PipelinePhase, SweepPhase};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::effect::{Outcome, already, done};
use super::{Effect, Refusal, Stage, State, StopRequest, Sweep};

/// A user's request to end a group, whose jobs keep their weights or rows as results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupStop {
    /// Whether it is a sweep or a pipeline.
    pub kind: GroupKind,
    /// Its name.
    pub name: String,
    /// Reason that each of its jobs gets.
    pub reason: String,
}

/// Names of the groups that begin nothing more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoppedGroups {
    /// A sweep stays here after its end, until it is removed or a pipeline continues it.
    pub(super) sweeps: OrdSet<String>,
    /// A pipeline stays here until its end.
    pub(super) pipelines: OrdSet<String>,
}

impl StoppedGroups {
    pub(super) fn is_empty(&self) -> bool {
        self.sweeps.is_empty() && self.pipelines.is_empty()
    }
}

impl State {
    /// Returns whether a sweep was stopped. It may still wait for its jobs.
    pub(crate) fn is_stopped_sweep(&self, name: &str) -> bool {
        self.stopped_groups.sweeps.contains(name)
    }

    /// Returns whether a pipeline was stopped and has not ended yet.
    pub(crate) fn is_stopping_pipeline(&self, name: &str) -> bool {
        self.stopped_groups.pipelines.contains(name)
    }

    /// Returns the jobs of a sweep's trials that have not ended.
    pub(crate) fn unended_trials(&self, sweep: &Sweep) -> Vec<JobId> {
        let jobs = sweep.trials.iter().filter_map(|trial| trial.job);
        jobs.filter(|id| self.unended_job(*id).is_ok()).collect()
    }

    /// Stops a group. One that has ended stays as it is, because it may do so at any time.
    pub(super) fn stop_group(&mut self, stop: &GroupStop) -> Outcome {
        let jobs = match stop.kind {
            GroupKind::Sweep => self.close_sweep(&stop.name)?,
            GroupKind::Pipeline => self.close_pipeline(&stop.name)?,
        };
        let (mut effects, now_ms) = (vec![Effect::Replan], self.clock_ms);
        for id in jobs {
            let Ok(job) = self.unended_job(id) else { continue };
            // A merge or an evaluation has nothing to keep before its end.
            let (_, of_job) = if job.spec.training().is_some() {
                self.stop(id, StopRequest { keep: None, reason: stop.reason.clone() }, now_ms)?
            } else {
                self.cancel(id, now_ms)?
            };
            effects.extend(of_job);
        }
        done(effects)
    }

    /// Lets a sweep begin no more trials, and returns the jobs to stop.
    fn close_sweep(&mut self, name: &str) -> Result<Vec<JobId>, Refusal> {
        let sweep = self.sweep(name).ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))?;
        if sweep.phase.is_final() {
            return Ok(Vec::new());
        }
        let jobs = self.unended_trials(sweep);
        self.stopped_groups.sweeps.insert(name.to_owned());
        // A pause would keep it from ending.
        if let Some(sweep) = self.sweeps.get_mut(name) {
            sweep.phase = SweepPhase::Running;
        }
        Ok(jobs)
    }

    /// Lets a pipeline and its sweeps begin nothing more, and returns the jobs to stop.
    fn close_pipeline(&mut self, name: &str) -> Result<Vec<JobId>, Refusal> {
        let unknown = || Refusal::UnknownPipeline(name.to_owned());
        let pipeline = self.pipeline(name).ok_or_else(unknown)?;
        // A sweep of an ended pipeline may run again, on its own.
        if pipeline.phase != PipelinePhase::Running {
            return Ok(Vec::new());
        }
        let (mut jobs, mut sweeps) = (Vec::new(), Vec::new());
        for stage in &pipeline.stages {
            if let Stage::Job { job, reused: false } = stage {
                jobs.push(*job);
            } else if let Stage::Sweep { sweep, reused: false } = stage
                && self.sweep_of_stage(pipeline, stage).is_some()
            {
                sweeps.push(sweep.clone());
            }
        }
        for sweep in sweeps {
            jobs.extend(self.close_sweep(&sweep)?);
        }
        self.stopped_groups.pipelines.insert(name.to_owned());
        Ok(jobs)
    }

    /// Ends a stopped sweep. It is refused if a resumed job has come since the leader's decision.
    pub(super) fn end_stopped_sweep(&mut self, name: &str, now_ms: u64) -> Outcome {
        let sweep = self.sweep(name).ok_or_else(|| Refusal::UnknownSweep(name.to_owned()))?;
        if sweep.phase.is_final() {
            return Err(Refusal::sweep(name, already(sweep.phase.as_str())));
        }
        if !self.unended_trials(sweep).is_empty() {
            return Err(Refusal::sweep(name, "has trials that have not ended".into()));
        }
        if let Some(sweep) = self.sweeps.get_mut(name) {
            (sweep.phase, sweep.ended_ms) = (SweepPhase::Cancelled, Some(now_ms));
        }
        self.index_sweep(name);
        done(vec![Effect::Replan])
    }
}
