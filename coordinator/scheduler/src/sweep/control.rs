//! Decisions of the leader about requests that change or repair a sweep, and its lost trials.

use std::collections::BTreeSet;

use fleetune_shared::inputs::JobInputs;
use fleetune_shared::recipe::keys::Topic;
use fleetune_shared::sweep_control::{TrialGap, TrialLosses};
use fleetune_shared::view::JobPhase;
use fleetune_shared::{JobId, JobSpec, SweepPhase, SweepView, TrialView};

use super::hints::{has_checkpoint, name_in_command, when_changeable};
use super::limits::spent;
use super::search::Search;
use super::{display_values, trial_job, view};
use crate::same_result::changed_keys;
use crate::state::sweep_control::{SweepOperation, TrialFilling, repeated_trials};
use crate::state::{Command, Job, Pipeline, Refusal, State, Sweep, SweepTrial};

fn refused(sweep: &Sweep, why: String) -> Refusal {
    Refusal::Sweep { sweep: sweep.spec.name.clone(), why }
}

/// Returns the command that sets the priority of a sweep.
///
/// # Errors
/// If it is above the user's limit, or the sweep varies it.
pub fn set_priority(state: &State, sweep: &Sweep, priority: i32) -> Result<Command, Refusal> {
    let name = sweep.spec.name.clone();
    if sweep.spec.recipe.swept("priority").is_some() {
        let why = "has `priority` among its parameters; `fleetune job priority` changes the \
            priority of single trials";
        return Err(refused(sweep, why.into()));
    }
    state.require_priority(&sweep.spec.user, priority, &format!("sweep `{name}`"))?;
    Ok(Command::SweepControl(SweepOperation::Priority { sweep: name, priority }))
}

/// Returns the command that sets `max_concurrent`.
///
/// # Errors
/// If it is 0.
pub fn set_concurrency(sweep: &Sweep, trials: u64) -> Result<Command, Refusal> {
    if trials == 0 {
        let why = "must run 1 or more trials at once; to start no further trials, use `fleetune \
            sweep pause`";
        return Err(refused(sweep, why.into()));
    }
    let sweep = sweep.spec.name.clone();
    Ok(Command::SweepControl(SweepOperation::Concurrency { sweep, trials }))
}

/// Returns the gap of each trial of a view.
fn gaps(state: &State, view: &SweepView) -> Vec<Option<TrialGap>> {
    let stored = state.sweep(&view.name);
    let phase = |number: usize, trial: &TrialView| {
        // The job of a trial that was cut short has succeeded.
        if stored.and_then(|it| it.trials.get(number)).is_some_and(SweepTrial::has_failed) {
            return Some(JobPhase::Failed);
        }
        Some(state.job(trial.job?).map_or(JobPhase::Cancelled, |job| job.phase.kind()))
    };
    let trials = view.trials.iter().enumerate();
    trials.map(|(number, trial)| TrialGap::of(trial, phase(number, trial))).collect()
}

/// Iterates over the numbers of the trials with a gap, the failed ones first.
fn with_gaps(gaps: &[Option<TrialGap>]) -> impl Iterator<Item = usize> + use<> {
    let numbered = gaps.iter().enumerate().filter_map(|(number, gap)| Some(((*gap)?, number)));
    BTreeSet::from_iter(numbered).into_iter().map(|(_, number)| number)
}

/// Returns the numbers of the failed and cancelled trials that no other trial has made up for.
pub(crate) fn open_gaps(state: &State, sweep: &Sweep) -> BTreeSet<usize> {
    let view = view::without_importances(state, sweep, state.clock_ms());
    let gaps = gaps(state, &view);
    with_gaps(&gaps).take(TrialGap::count_open(&view, &gaps)).collect()
}

/// Returns the trials that a sweep has lost, and the jobs that repeat trials.
#[must_use]
pub fn losses(state: &State, sweep: &Sweep) -> TrialLosses {
    losses_in(state, &view::without_importances(state, sweep, state.clock_ms()))
}

/// Returns the same from the owner's view, also of a sweep that is only a name on jobs.
#[must_use]
pub fn losses_in(state: &State, view: &SweepView) -> TrialLosses {
    losses_by(state, view, &gaps(state, view))
}

fn losses_by(state: &State, view: &SweepView, gaps: &[Option<TrialGap>]) -> TrialLosses {
    let repeats = repeated_trials(state, &view.name).cloned().collect();
    // A sweep that is being stopped takes no retry, and will end as a cancelled one.
    if state.is_stopped_sweep(&view.name) {
        return TrialLosses { repeats, ..TrialLosses::default() };
    }
    let name = name_in_command(state, &view.name);
    let losses = TrialLosses::with_checkpoints(view, &name, gaps, |job| has_checkpoint(state, job));
    let message = losses.message.map(|text| text + &when_changeable(state, &view.name));
    TrialLosses { message, repeats, ..losses }
}

/// Returns the number of trials that the sweeps of a pipeline have lost.
#[must_use]
pub fn lost_in_pipeline(state: &State, pipeline: &Pipeline) -> u64 {
    let sweeps = pipeline.stages.iter().filter_map(|stage| state.sweep_of_stage(pipeline, stage));
    sweeps.map(|sweep| losses(state, sweep).lost).sum()
}

/// Returns the command that must precede an extension, so that pipelines go on showing the trial
/// that they used; `None` if the sweep has not ended or no pipeline has it.
#[must_use]
pub fn keep_pipelines(state: &State, name: &str) -> Option<Command> {
    let sweep = state.sweep(name).filter(|sweep| sweep.phase == SweepPhase::Ended)?;
    state.pipelines_with_sweep(name).next()?;
    let best = state.best_trial(sweep);
    Some(Command::SweepControl(SweepOperation::KeepPipelines { sweep: name.to_owned(), best }))
}

/// Trials that `sweep retry` may begin again.
#[derive(Debug)]
pub struct RetryCandidates {
    /// Number of results that the sweep lacks. Other trials have replaced the remaining candidates.
    pub wanted: usize,
    /// Number of each trial from 0 with its job, or why it is invalid. Failed trials come first.
    pub trials: Vec<(u64, Result<JobSpec, String>)>,
}

/// Returns the number of results that a retry would make up for, or why there is no retry.
fn count_retries(
    state: &State,
    sweep: &Sweep,
    view: &SweepView,
    gaps: &[Option<TrialGap>],
    now_ms: u64,
) -> Result<usize, Refusal> {
    let cannot = |why: String| refused(sweep, format!("cannot repeat its trials: {why}"));
    let search = Search::of_keys(&sweep.spec.recipe);
    let budget = search.map_err(|error| cannot(error.to_string()))?.budget;
    if let Some(why) = state.obstacle_to_repair(sweep) {
        return Err(cannot(why));
    }
    if let Some(why) = budget.and_then(|budget| spent(state, sweep, budget, now_ms)) {
        return Err(cannot(format!("{why}; `fleetune job retry` repeats single trials")));
    }
    let wanted = TrialGap::count_open(view, gaps);
    if wanted == 0 {
        return Err(refused(sweep, "has no failed or cancelled trial to repeat".into()));
    }
    Ok(wanted)
}

/// Returns [`losses_in`], and whether the sweep has [`retry_candidates`]. A cancelled trial is a
/// candidate but no loss.
#[must_use]
pub fn losses_and_retry(state: &State, view: &SweepView, now_ms: u64) -> (TrialLosses, bool) {
    let gaps = gaps(state, view);
    // Most sweeps lack nothing, and their recipe need not be read.
    let lacking = state.sweep(&view.name).filter(|_| TrialGap::count_open(view, &gaps) > 0);
    let can_retry = lacking.is_some_and(|it| count_retries(state, it, view, &gaps, now_ms).is_ok());
    (losses_by(state, view, &gaps), can_retry)
}

/// Returns the failed and cancelled trials of a sweep that lacks results.
///
/// # Errors
/// [`Refusal::Sweep`] if it has none, or cannot begin any.
pub fn retry_candidates(
    state: &State,
    sweep: &Sweep,
    now_ms: u64,
) -> Result<RetryCandidates, Refusal> {
    let view = view::without_importances(state, sweep, now_ms);
    let gaps = gaps(state, &view);
    let wanted = count_retries(state, sweep, &view, &gaps, now_ms)?;
    let with_job = |number: usize| {
        let values = &sweep.trials[number].values;
        (number as u64, trial_job::spec(state, &sweep.spec, number as u64, values))
    };
    Ok(RetryCandidates { wanted, trials: with_gaps(&gaps).map(with_job).collect() })
}

/// Returns the command that lets some of the [`retry_candidates`] begin again.
#[must_use]
pub fn retry(state: &State, sweep: &Sweep, trials: Vec<u64>) -> Command {
    let best = state.best_trial(sweep);
    Command::SweepControl(SweepOperation::Retry { sweep: sweep.spec.name.clone(), trials, best })
}

/// Returns the command that follows a submission whose jobs repeat trials; `None` if none does.
///
/// `retried` has the earlier job of each job of a `Submit`. Only sweeps of users for whom
/// `may_change` holds are affected.
pub fn fill(
    state: &State,
    command: &Command,
    retried: &[JobId],
    may_change: impl Fn(&str) -> bool,
) -> Option<Command> {
    let (request, specs, earlier) = match command {
        Command::Submit { request, specs, .. } => (request, specs.as_slice(), retried),
        Command::Resume { request, spec, from, .. } => {
            (request, std::slice::from_ref(&**spec), from.as_slice())
        }
        _ => return None,
    };
    let filling = |(position, (spec, earlier)): (usize, (&JobSpec, &JobId))| {
        let earlier = state.job(*earlier)?;
        let sweep = state.sweep(earlier.spec.sweep.as_ref()?)?;
        if !may_change(&sweep.spec.user) {
            return None;
        }
        let number = earlier.trial?.number;
        let search = Search::of_keys(&sweep.spec.recipe);
        let change = change_of(earlier, sweep.trials.get(number as usize)?, spec);
        Some(TrialFilling {
            position,
            sweep: sweep.spec.name.clone(),
            trial: number,
            rung: search.as_ref().map_or(0, |search| search.rungs.len() as u32 - 1),
            best: state.best_trial(sweep),
            obstacle: change.or_else(|| search.err().map(|error| error.to_string())),
            replaces: None,
            reopens_cancelled: false,
        })
    };
    let jobs: Vec<_> = specs.iter().zip(earlier).enumerate().filter_map(filling).collect();
    if jobs.is_empty() {
        return None;
    }
    Some(Command::SweepControl(SweepOperation::Fill { request: request.clone(), jobs }))
}

/// Lets the jobs of a `Fill` also fill trials of sweeps that were stopped or cancelled.
#[must_use]
pub fn reopening_cancelled(state: &State, mut command: Command) -> Command {
    if let Command::SweepControl(SweepOperation::Fill { jobs, .. }) = &mut command {
        for filling in jobs {
            let phase = state.sweep(&filling.sweep).map(|sweep| sweep.phase);
            filling.reopens_cancelled =
                phase == Some(SweepPhase::Cancelled) || state.is_stopped_sweep(&filling.sweep);
        }
    }
    command
}

/// Returns why a job is another training than the `earlier` one of a trial, if so. Its name,
/// priority, placement and speed may differ.
fn change_of(earlier: &Job, trial: &SweepTrial, spec: &JobSpec) -> Option<String> {
    if spec.user != earlier.spec.user {
        return Some("it belongs to another user than the sweep".into());
    }
    // A population changes the values of its trials.
    let values = display_values(&trial.values);
    if earlier
        .spec
        .sweep_keys
        .iter()
        .any(|(key, then)| values.get(key).is_some_and(|it| it != then))
    {
        return Some("the trial has had other values since".into());
    }
    let changed_key = |before: JobSpec| {
        let Some(mut keys) = changed_keys(&before, spec) else { return Some("task") };
        // Only the trials of a population have the key `sweep`, and a retry drops it.
        keys.find(|key| key.topic() != Topic::Sweep).map(|key| key.name())
    };
    // A resumed job keeps what the trial has changed after it ran out of memory.
    if let Some(key) = changed_key(earlier.spec.to_spec())
        && changed_key(earlier.attempt_spec()).is_some()
    {
        return Some(format!("it has another `{key}`"));
    }
    if !JobInputs(earlier.spec.inputs()).counts_for(JobInputs(&spec.inputs)) {
        return Some("it has other input files".into());
    }
    None
}
