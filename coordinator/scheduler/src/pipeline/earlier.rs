//! Earlier work that a stage takes: a whole result, a checkpoint, or the trials of a sweep.

use std::collections::BTreeSet;

use fleetune_shared::ending::Ending;
use fleetune_shared::registry::WeightsKey;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{EvalSpec, JobId, JobSpec, SweepSpec, Work};

use crate::same_result::{does_work_of, is_doomed, resumable_step, tests_origin_of};
use crate::state::pipeline_control::{PipelineChange, SweepTakeover};
use crate::state::registry::Registry;
use crate::state::sweep_control::count_repairs;
use crate::state::{Command, Job, Stage, StageStart, State};
use crate::sweep::takeover::EarlierSweep;

/// Way in which a stage begins.
pub(crate) enum StartMode<'a> {
    Plain(StageStart),
    /// Its job continues from the checkpoint that the job `from` saved after `step`.
    Resume {
        spec: Box<JobSpec>,
        from: JobId,
        step: u64,
    },
    /// It takes a job that a user has resumed, and that has not ended.
    Adopt(JobId),
    /// It waits until earlier work has saved after a stop. The text names that work, such as `job 7`.
    AfterStop(String),
    /// An earlier sweep runs again for it.
    TakeOver(Box<EarlierSweep<'a>>),
}

impl StartMode<'_> {
    /// Returns the stage, if it takes a result as it is.
    pub(crate) fn reused(&self) -> Option<Stage> {
        match self {
            Self::Plain(StageStart::Reuse { stage }) => Some(stage.clone()),
            _ => None,
        }
    }

    /// Returns what a dry run says of a stage that continues earlier work.
    pub(crate) fn continuation_note(&self, state: &State) -> Option<String> {
        match self {
            Self::Plain(_) => None,
            Self::AfterStop(work) => Some(format!("continues {work} after its stop")),
            Self::Adopt(job) => Some(format!("waits for job {job}, which does the same work")),
            Self::Resume { from, step, .. } => {
                Some(format!("continues job {from} after step {step}"))
            }
            Self::TakeOver(earlier) => {
                let (name, kept) = (&earlier.spec.name, earlier.kept_steps(state).len());
                Some(format!("continues the sweep `{name}`, and keeps {kept} of its trials"))
            }
        }
    }

    /// Returns the changes that begin a stage in this way; `None` while it waits.
    pub(super) fn into_step(
        self,
        state: &State,
        pipeline: &str,
        stage: u32,
        now_ms: u64,
    ) -> Option<Vec<Command>> {
        let pipeline = pipeline.to_owned();
        let begin =
            |start| Command::BeginStage { pipeline: pipeline.clone(), stage, start, now_ms };
        let change = match self {
            Self::AfterStop(_) => return None,
            Self::Plain(start) => begin(start),
            Self::Adopt(job) => {
                begin(StageStart::Reuse { stage: Stage::Job { job, reused: false } })
            }
            Self::Resume { spec, from, .. } => {
                let command = begin(StageStart::Job { spec });
                let resume = PipelineChange::Resume { pipeline, stage, from };
                return Some(vec![command, Command::PipelineControl(resume)]);
            }
            Self::TakeOver(earlier) => {
                Command::PipelineControl(PipelineChange::TakeOver(Box::new(SweepTakeover {
                    pipeline,
                    stage,
                    trials_added: earlier.trials_added,
                    best: state.best_trial(earlier.sweep),
                    repairs: count_repairs(state, &earlier.spec.name),
                    trials: earlier.sweep.trials.len(),
                    repeats: earlier.repeats(state),
                    spec: earlier.spec,
                })))
            }
        };
        Some(vec![change])
    }
}

/// Returns the start of a stage with this job.
pub(super) fn start_of_job<'a>(state: &State, spec: JobSpec) -> StartMode<'a> {
    if let Some(job) = complete_job(state, &spec) {
        return StartMode::Plain(StageStart::Reuse { stage: Stage::Job { job, reused: true } });
    }
    if !spec.kind().resumes() {
        return StartMode::Plain(StageStart::Job { spec: Box::new(spec) });
    }
    if let Some(job) = resumed_job(state, &spec) {
        return StartMode::Adopt(job);
    }
    let mut stopping = unended_jobs(state).filter(|job| job.is_stopping());
    if let Some(job) = stopping.find(|job| does_work_of(job, &spec)) {
        return StartMode::AfterStop(format!("job {}", job.id));
    }
    match furthest_job(state, &spec) {
        Some((step, job)) => StartMode::Resume { spec: Box::new(spec), from: job.id, step },
        None => StartMode::Plain(StageStart::Job { spec: Box::new(spec) }),
    }
}

/// Returns a job that has done the work of `spec`, and whose result is stored. The oldest stays the same
/// when further equal jobs end, so later stages are reused too.
fn complete_job(state: &State, spec: &JobSpec) -> Option<JobId> {
    let of_named = spec.evaluation().filter(|it| it.result_of.is_none());
    let version = of_named
        .and_then(|_| Registry::of(state).with_weights(&WeightsKey::of_inputs(&spec.inputs)));
    let is_done = |id: &JobId| {
        state.job(*id).is_some_and(|job| {
            job.has_result()
                && job.ending() == Some(Ending::Complete)
                && (does_work_of(job, spec)
                    || version.is_some_and(|it| tests_origin_of(job, spec, it)))
        })
    };
    match spec.work {
        Work::Eval(EvalSpec { result_of: Some(evaluated), .. }) => {
            state.lists().evaluations_of(evaluated).find(is_done)
        }
        _ => state.results().into_iter().find(is_done),
    }
}

fn unended_jobs(state: &State) -> impl Iterator<Item = &Job> {
    let phases = [JobPhase::Queued, JobPhase::Assigned, JobPhase::Running];
    phases.into_iter().flat_map(|phase| state.in_phase(phase)).filter_map(|id| state.job(id))
}

/// Returns a job of `job resume` that does the work of `spec` now, outside every sweep and pipeline.
fn resumed_job(state: &State, spec: &JobSpec) -> Option<JobId> {
    let mut resumed = unended_jobs(state).filter(|job| job.resumed_from.is_some());
    let is_free = |job: &Job| {
        job.trial.is_none()
            && !job.is_stopping()
            && state.pipelines_with_job(job.id).next().is_none()
    };
    resumed.find(|job| is_free(job) && does_work_of(job, spec)).map(|job| job.id)
}

/// Returns the job that has come furthest with the work of `spec` before it ended, and its saved step. A
/// checkpoint does not count once the job of a stage has resumed it and was doomed before it saved.
fn furthest_job<'a>(state: &'a State, spec: &JobSpec) -> Option<(u64, &'a Job)> {
    let of_stages =
        state.jobs().filter(|it| is_doomed(it) && state.pipelines_with_job(it.id).next().is_some());
    let failed_at_start = |job: &Job| {
        let from = state.job(job.resumed_from?)?;
        (job.checkpoint.as_ref()?.step == from.checkpoint.as_ref()?.step).then_some(from.id)
    };
    let tried = BTreeSet::from_iter(of_stages.filter_map(failed_at_start));
    let untried = state.jobs().filter(|job| !tried.contains(&job.id));
    let saved = untried.filter_map(|job| Some((resumable_step(job)?, job)));
    let equal = saved.filter(|(_, job)| !job.is_worker() && does_work_of(job, spec));
    equal.max_by_key(|(step, _)| *step)
}

/// Returns the start of a stage with this sweep. It prefers an earlier sweep that lacks nothing, then the
/// one with the most steps that it can complete, and then one that has only lost trials.
pub(super) fn start_of_sweep(state: &State, spec: SweepSpec, is_all_tested: bool) -> StartMode<'_> {
    let reuse = |earlier: &EarlierSweep<'_>| {
        let stage = Stage::Sweep { sweep: earlier.spec.name.clone(), reused: true };
        StartMode::Plain(StageStart::Reuse { stage })
    };
    let (unfinished, finished): (Vec<_>, Vec<_>) = EarlierSweep::all(state, &spec, is_all_tested)
        .into_iter()
        .partition(EarlierSweep::has_work_left);
    if let Some(whole) = finished.iter().find(|it| it.is_usable(state)) {
        return reuse(whole);
    }
    let may_continue = |it: &&EarlierSweep<'_>| it.has_inputs(state);
    if let Some(earlier) = unfinished.iter().filter(|it| it.is_stopping(state)).find(may_continue) {
        return StartMode::AfterStop(format!("the sweep `{}`", earlier.spec.name));
    }
    let with_losses = unfinished.iter().find(|it| it.is_usable(state)).map(reuse);
    let steps = |earlier: &EarlierSweep<'_>| earlier.kept_steps(state).iter().sum::<u64>();
    let can_run_again = |earlier: &EarlierSweep<'_>| {
        let is_worth_it = !earlier.sweep.phase.is_final() || steps(earlier) > 0;
        is_worth_it
            && earlier.has_inputs(state)
            && state.running_pipeline_with(earlier.sweep).is_none()
    };
    match unfinished.into_iter().filter(can_run_again).max_by_key(steps) {
        Some(earlier) => StartMode::TakeOver(Box::new(earlier)),
        None => with_losses
            .unwrap_or_else(|| StartMode::Plain(StageStart::Sweep { spec: Box::new(spec) })),
    }
}
