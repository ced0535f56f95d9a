//! Results and files that sweeps, pipelines and registered versions need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use fleetune_shared::sweep::complete_result;
use fleetune_shared::sweep_ranking::{Standings, is_comparable};
use fleetune_shared::view::JobPhase;
use fleetune_shared::view_query::GroupKind;
use fleetune_shared::{ArtifactFile, JobId, RungResult, StageSpec, SweepPhase};

use crate::state::trial_tests::tests_all_trials;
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

    /// Returns the refusal to remove the result of a job.
    pub(super) fn refusal(self, state: &State, job: JobId) -> Refusal {
        let why = |kind: GroupKind, stored: &str| {
            let (name, kind) = (state.name_in_command(kind, stored), kind.as_str());
            format!(
                "needs the result of job {job}, nothing was removed; `fleetune {kind} cancel {name}` \
                 ends the {kind}"
            )
        };
        match self {
            Self::Sweep(it) => Refusal::sweep(&it.spec.name, why(GroupKind::Sweep, &it.spec.name)),
            Self::Pipeline(it) => {
                Refusal::pipeline(&it.spec.name, why(GroupKind::Pipeline, &it.spec.name))
            }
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

/// Returns the ends of a job and of those of its `holders` that have ended. Its files are as old as
/// the youngest. It is `None` if the job has not ended, or has no files.
pub(crate) fn ends_of_need_ms(job: &Job, holders: &[Holder<'_>]) -> Option<Vec<u64>> {
    let ended_ms = job.ended_ms.filter(|_| job.files().next().is_some())?;
    Some(holders.iter().filter_map(|it| it.ended_ms()).chain([ended_ms]).collect())
}

impl State {
    /// Returns the files that must stay stored once the jobs in `removed` are gone. A shared file
    /// occurs once for each use.
    pub fn files_needed(&self, removed: &BTreeSet<JobId>) -> impl Iterator<Item = &ArtifactFile> {
        self.files_of_work(removed).chain(self.registry.files())
    }

    /// Returns the files of [`Self::files_needed`] that are needed without any registered version.
    pub(crate) fn files_of_work(
        &self,
        removed: &BTreeSet<JobId>,
    ) -> impl Iterator<Item = &ArtifactFile> {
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

    pub(crate) fn standings(&self, sweep: &Sweep) -> Standings {
        let recipe = &sweep.spec.recipe;
        Standings {
            results: sweep.trials.iter().map(|it| self.final_result(it)).collect(),
            seeds: Some(recipe.averaged_seeds().len()).filter(|count| *count > 0),
            goal: recipe.ranking().goal,
            is_comparable: is_comparable(sweep.note.as_deref()),
        }
    }

    /// Returns the job of the best complete trial, or the first of the best complete group of seeds.
    pub(crate) fn best_trial(&self, sweep: &Sweep) -> Option<JobId> {
        sweep.trials[self.standings(sweep).contenders().first()?.trial].job
    }

    /// Returns whether a sweep has ended with a best trial whose result is still stored.
    pub(crate) fn has_stored_winner(&self, sweep: &Sweep) -> bool {
        sweep.phase == SweepPhase::Ended
            && self.best_trial(sweep).is_some_and(|it| self.is_stored(it))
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
            for job in self.results_held_by(holder) {
                held.entry(job).or_default().push(holder);
            }
        }
        held
    }

    /// Returns the pipelines and the sweep that need or needed the stored result of one job.
    pub(crate) fn holders_of(&self, job: &Job) -> Vec<Holder<'_>> {
        let has_files = job.has_result() || job.resumable_checkpoint().is_some();
        let name = job.spec.sweep.as_deref();
        let by_sweep = name.into_iter().flat_map(|name| self.pipelines_with_sweep(name));
        let pipelines = self.pipelines_with_job(job.id).chain(by_sweep).map(Holder::Pipeline);
        let all = pipelines.chain(name.and_then(|name| self.sweep(name)).map(Holder::Sweep));
        all.filter(|it| has_files && self.results_held_by(*it).contains(&job.id)).collect()
    }

    /// Returns whether a job has a result whose files are stored.
    pub(crate) fn is_stored(&self, job: JobId) -> bool {
        self.job(job).is_some_and(Job::has_result)
    }

    /// Returns the jobs whose stored results `holder` needs, and those whose checkpoints its trials wait for.
    fn results_held_by(&self, holder: Holder<'_>) -> Vec<JobId> {
        match holder {
            Holder::Sweep(sweep) => self.held_by_sweep(sweep, false),
            Holder::Pipeline(pipeline) => self.held_by_pipeline(pipeline),
        }
    }

    /// Returns the numbers of the trials whose results a sweep passes on or may still pass on: the best, or
    /// with `is_all_tested` each complete one. `results` has the result of each trial that counts.
    pub(crate) fn needed_trials(
        results: &Standings,
        is_open: bool,
        is_all_tested: bool,
    ) -> Vec<usize> {
        if is_all_tested {
            return (0..results.results.len())
                .filter(|it| results.results[*it].is_some())
                .collect();
        }
        // Later seeds may make a group the best, for which its first trial stands.
        let open = results.groups().into_iter().filter(|group| is_open && !group.is_complete);
        let best = results.contenders().first().map(|it| it.trial);
        best.into_iter().chain(open.map(|group| group.trials.start)).collect()
    }

    fn held_by_sweep(&self, sweep: &Sweep, is_all_tested: bool) -> Vec<JobId> {
        let needed =
            Self::needed_trials(&self.standings(sweep), !sweep.phase.is_final(), is_all_tested);
        let numbers = (0..sweep.trials.len() as u64).filter(|_| !sweep.phase.is_final());
        let resumed = numbers.filter_map(|number| self.job_to_resume(&sweep.spec.name, number));
        let complete = needed.into_iter().filter_map(|number| sweep.trials[number].job);
        complete.filter(|job| self.is_stored(*job)).chain(resumed.map(|job| job.id)).collect()
    }

    fn held_by_pipeline(&self, pipeline: &Pipeline) -> Vec<JobId> {
        let stored = |job: Option<JobId>| job.filter(|it| self.is_stored(*it));
        let mut jobs = Vec::new();
        for (index, stage) in pipeline.stages.iter().enumerate() {
            match stage {
                Stage::Job { job, .. } => jobs.extend(stored(Some(*job))),
                Stage::Sweep { sweep: name, .. } => {
                    let tests = self.trial_tests(pipeline).iter().map(|it| &it.tests);
                    let is_all_tested = tests_all_trials(&pipeline.spec, tests, index);
                    match (self.best_before_repair(name, &pipeline.spec.name), self.sweep(name)) {
                        (Some(best), _) if !is_all_tested => jobs.extend(stored(*best)),
                        (_, Some(sweep)) => jobs.extend(self.held_by_sweep(sweep, is_all_tested)),
                        (_, None) => {}
                    }
                }
                Stage::Waiting | Stage::Registration { .. } | Stage::Skipped { .. } => {}
            }
        }
        jobs
    }
}
