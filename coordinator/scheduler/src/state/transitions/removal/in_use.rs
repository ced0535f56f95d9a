//! Results and files that sweeps and pipelines need.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_shared::internal::{Standings, complete_result, recipe_of_sweep};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{ArtifactFile, JobId, RungResult, StageSpec};

use crate::state::{Job, Refusal, Stage, State, Sweep, SweepTrial};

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

    /// Returns the stored results of sweeps and pipelines that did not end at an old date,
    /// each with the reason to keep it.
    pub(super) fn results_in_use(&self, is_old: impl Fn(u64) -> bool) -> BTreeMap<JobId, Refusal> {
        let counts = |ended_ms: Option<u64>| !ended_ms.is_some_and(&is_old);
        let why = |job: JobId, kind: &str, name: &str| {
            format!(
                "needs the result of job {job}, nothing was removed; `fleetune {kind} cancel {name}` \
                 ends the {kind}"
            )
        };
        let mut used = BTreeMap::new();
        for sweep in self.sweeps().filter(|sweep| counts(sweep.ended_ms)) {
            let (name, best) = (&sweep.spec.name, self.best_trial(sweep));
            let mut jobs = Vec::from_iter(best);
            if !sweep.phase.is_final() {
                // Its later seeds may make a group the best, for which its first trial stands.
                let open =
                    self.standings(sweep).groups().into_iter().filter(|group| !group.is_complete);
                jobs.extend(open.filter_map(|group| sweep.trials[group.trials.start].job));
            }
            for job in jobs {
                used.insert(job, Refusal::sweep(name, why(job, "sweep", name)));
            }
        }
        for pipeline in self.pipelines().filter(|pipeline| counts(pipeline.ended_ms)) {
            let name = &pipeline.spec.name;
            let jobs = pipeline.stages.iter().filter_map(|stage| match stage {
                Stage::Job { job, .. } => Some(*job),
                Stage::Sweep { sweep, .. } => match self.best_before_repair(sweep, name) {
                    Some(best) => *best,
                    None => self.best_trial(self.sweep(sweep)?),
                },
                Stage::Waiting | Stage::Skipped { .. } => None,
            });
            used.extend(jobs.map(|job| (job, Refusal::pipeline(name, why(job, "pipeline", name)))));
        }
        used.retain(|job, _| self.job(*job).is_some_and(Job::has_result));
        used
    }
}
