//! Results and files that sweeps and pipelines need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use fleetune_shared::internal::{Standings, complete_result, recipe_of_sweep};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{ArtifactFile, JobId, RungResult, StageSpec};

use crate::state::{Job, Pipeline, Refusal, Stage, State, Sweep, SweepTrial};

/// Work that needs the result of one of its jobs until it ends.
#[derive(Clone, Copy)]
pub(crate) enum Holder<'a> {
    Sweep(&'a Sweep),
    Pipeline(&'a Pipeline),
}

impl Holder<'_> {
    pub(crate) fn ended_ms(self) -> Option<u64> {
        match self {
            Self::Sweep(sweep) => sweep.ended_ms,
            Self::Pipeline(pipeline) => pipeline.ended_ms,
        }
    }

    /// Returns whether it may need the result of a job, without the cost of ranking trials.
    pub(crate) fn includes(self, job: &Job) -> bool {
        let is_in = |sweep: &str| job.spec.sweep.as_deref() == Some(sweep);
        match self {
            Self::Sweep(sweep) => is_in(&sweep.spec.name),
            Self::Pipeline(pipeline) => pipeline.stages.iter().any(|stage| match stage {
                Stage::Job { job: id, .. } => *id == job.id,
                Stage::Sweep { sweep, .. } => is_in(sweep),
                Stage::Waiting | Stage::Skipped { .. } => false,
            }),
        }
    }

    /// Returns the refusal to remove the result of a job.
    pub(super) fn refusal(self, job: JobId) -> Refusal {
        let why = |kind: &str, name: &str| {
            format!(
                "needs the result of job {job}, nothing was removed; `fleetune {kind} cancel {name}` \
                 ends the {kind}"
            )
        };
        match self {
            Self::Sweep(it) => Refusal::sweep(&it.spec.name, why("sweep", &it.spec.name)),
            Self::Pipeline(it) => Refusal::pipeline(&it.spec.name, why("pipeline", &it.spec.name)),
        }
    }
}

impl fmt::Display for Holder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sweep(sweep) => write!(f, "sweep `{}`", sweep.spec.name),
            Self::Pipeline(pipeline) => write!(f, "pipeline `{}`", pipeline.spec.name),
        }
    }
}

impl State {
    /// Returns the files that must stay stored once the jobs in `removed` are gone. A shared file
    /// occurs once for each use.
    pub fn files_needed(&self, removed: &BTreeSet<JobId>) -> impl Iterator<Item = &ArtifactFile> {
        let jobs = self.jobs().filter(|job| !removed.contains(&job.id));
        jobs.flat_map(Job::files).chain(self.files_of_unfinished_work())
    }

    /// Returns the uploaded files of trials and stages that may begin later.
    pub fn files_of_unfinished_work(&self) -> impl Iterator<Item = &ArtifactFile> {
        let sweeps = self.unfinished_sweeps();
        let inputs = sweeps.flat_map(|sweep| &sweep.spec.inputs).flat_map(|it| &it.files);
        let stages = self.running_pipelines().flat_map(|it| &it.spec.stages);
        inputs.map(|input| &input.file).chain(stages.flat_map(StageSpec::files))
    }

    /// Returns the result of a trial whose run is complete. Its job may have been removed since.
    pub(crate) fn final_result(&self, trial: &SweepTrial) -> Option<RungResult> {
        let has_ended = !trial.pruned
            && self.job(trial.job?).is_none_or(|job| job.phase.kind() == JobPhase::Succeeded);
        complete_result(&trial.results, has_ended, trial.excluded.is_some())
    }

    fn standings(&self, sweep: &Sweep) -> Standings {
        let recipe = recipe_of_sweep(&sweep.spec);
        Standings {
            results: sweep.trials.iter().map(|it| self.final_result(it)).collect(),
            seeds: Some(recipe.averaged_seeds().len()).filter(|count| *count > 0),
            goal: recipe.ranking().goal,
        }
    }

    /// Returns the job of the best complete trial, or the first of the best complete group of seeds.
    pub(crate) fn best_trial(&self, sweep: &Sweep) -> Option<JobId> {
        sweep.trials[self.standings(sweep).contenders().first()?.trial].job
    }

    /// Returns the stored results of the pipelines and sweeps that `counts` accepts, each with those
    /// that need or needed it.
    pub(crate) fn held_results(
        &self,
        counts: impl Fn(Holder<'_>) -> bool,
    ) -> BTreeMap<JobId, Vec<Holder<'_>>> {
        let all = self.pipelines().map(Holder::Pipeline).chain(self.sweeps().map(Holder::Sweep));
        let mut held: BTreeMap<JobId, Vec<Holder<'_>>> = BTreeMap::new();
        for holder in all.filter(|it| counts(*it)) {
            let jobs = match holder {
                Holder::Sweep(sweep) => self.held_by_sweep(sweep),
                Holder::Pipeline(pipeline) => self.held_by_pipeline(pipeline),
            };
            for job in jobs {
                held.entry(job).or_default().push(holder);
            }
        }
        held.retain(|job, _| self.job(*job).is_some_and(Job::has_result));
        held
    }

    fn held_by_sweep(&self, sweep: &Sweep) -> Vec<JobId> {
        let mut jobs = Vec::from_iter(self.best_trial(sweep));
        if !sweep.phase.is_final() {
            // Its later seeds may make a group the best, for which its first trial stands.
            let open = self.standings(sweep).groups().into_iter().filter(|it| !it.is_complete);
            jobs.extend(open.filter_map(|group| sweep.trials[group.trials.start].job));
        }
        jobs
    }

    fn held_by_pipeline(&self, pipeline: &Pipeline) -> Vec<JobId> {
        let name = &pipeline.spec.name;
        let jobs = pipeline.stages.iter().filter_map(|stage| match stage {
            Stage::Job { job, .. } => Some(*job),
            Stage::Sweep { sweep, .. } => match self.best_before_repair(sweep, name) {
                Some(best) => *best,
                None => self.best_trial(self.sweep(sweep)?),
            },
            Stage::Waiting | Stage::Skipped { .. } => None,
        });
        jobs.collect()
    }
}
