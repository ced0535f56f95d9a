//! Decisions of the leader about requests that change or repair a sweep, and its lost trials.

use fleetune_shared::internal::{JobInputs, TrialGap, TrialLosses, recipe_of_sweep};
use fleetune_shared::recipe::keys::Topic;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{JobId, JobSpec, SweepView};

use super::limits::spent;
use super::search::Search;
use super::{display_values, trial_job, view};
use crate::same_result::changed_keys;
use crate::state::log::operation::Operation;
use crate::state::sweep_control::{SweepOperation, TrialFilling, repeated_trials};
use crate::state::{Command, Job, Refusal, State, Sweep, SweepTrial};

fn refused(sweep: &Sweep, why: String) -> Refusal {
    Refusal::Sweep { sweep: sweep.spec.name.clone(), why }
}

/// Returns the operation that sets the priority of a sweep.
///
/// # Errors
/// If it is above the user's limit, or the sweep varies it.
pub fn set_priority(state: &State, sweep: &Sweep, priority: i32) -> Result<Operation, Refusal> {
    let name = sweep.spec.name.clone();
    if recipe_of_sweep(&sweep.spec).swept("priority").is_some() {
        let why = "has `priority` among its parameters; `fleetune job priority` changes trials";
        return Err(refused(sweep, why.into()));
    }
    state.require_priority(&sweep.spec.user, priority, &format!("sweep `{name}`"))?;
    Ok(Operation::SweepControl(SweepOperation::Priority { sweep: name, priority }))
}

/// Returns the operation that sets `max_concurrent`.
///
/// # Errors
/// If it is 0.
pub fn set_concurrency(sweep: &Sweep, trials: u64) -> Result<Operation, Refusal> {
    if trials == 0 {
        let why = "must run 1 or more trials at once; `fleetune sweep pause` begins none";
        return Err(refused(sweep, why.into()));
    }
    let sweep = sweep.spec.name.clone();
    Ok(Operation::SweepControl(SweepOperation::Concurrency { sweep, trials }))
}

/// Returns the view of a sweep, and the gap of each trial.
fn gaps(state: &State, sweep: &Sweep) -> (SweepView, Vec<Option<TrialGap>>) {
    let phase = |trial: &SweepTrial| match state.job(trial.job?) {
        Some(job) => Some(job.phase.kind()),
        None if trial.excluded.as_ref()?.kind.is_some() => Some(JobPhase::Failed),
        None => Some(JobPhase::Cancelled),
    };
    let view = view::sweep(state, sweep, state.clock_ms());
    let trials = view.trials.iter().zip(&sweep.trials);
    let gaps = trials.map(|(shown, trial)| TrialGap::of(shown, phase(trial))).collect();
    (view, gaps)
}

/// Returns the trials that a sweep has lost, and the jobs that repeat trials.
#[must_use]
pub fn losses(state: &State, sweep: &Sweep) -> TrialLosses {
    let mut losses = TrialLosses::default();
    // A view is slow to make.
    if sweep.trials.iter().any(|trial| trial.excluded.is_some()) {
        let (view, gaps) = gaps(state, sweep);
        losses = TrialLosses::of(&view, &gaps);
    }
    losses.repeats.extend(repeated_trials(state, &sweep.spec.name).cloned());
    losses
}

/// Trials that `sweep retry` may begin again.
#[derive(Debug)]
pub struct RetryCandidates {
    /// Number of results that the sweep lacks. Other trials have replaced the remaining candidates.
    pub wanted: usize,
    /// Number of each trial from 0 with its job, or why it is invalid. Failed trials come first.
    pub trials: Vec<(u64, Result<JobSpec, String>)>,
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
    let cannot = |why: String| refused(sweep, format!("cannot repeat its trials: {why}"));
    let search = Search::of_keys(&recipe_of_sweep(&sweep.spec));
    let budget = search.map_err(|error| cannot(error.to_string()))?.budget;
    if let Some(why) = state.obstacle_to_repair(sweep) {
        return Err(cannot(why));
    }
    if let Some(why) = budget.and_then(|budget| spent(state, sweep, budget, now_ms)) {
        return Err(cannot(format!("{why}; `fleetune job retry` repeats single ones")));
    }
    let (view, gaps) = gaps(state, sweep);
    let wanted = TrialGap::count_open(&view, &gaps);
    if wanted == 0 {
        return Err(refused(sweep, "lacks no result of a failed or cancelled trial".into()));
    }
    let mut numbers: Vec<(TrialGap, usize)> =
        gaps.iter().enumerate().filter_map(|(number, gap)| Some(((*gap)?, number))).collect();
    numbers.sort_unstable();
    let with_job = |(_, number): (TrialGap, usize)| {
        let values = &sweep.trials[number].values;
        (number as u64, trial_job::spec(state, &sweep.spec, number as u64, values))
    };
    Ok(RetryCandidates { wanted, trials: numbers.into_iter().map(with_job).collect() })
}

/// Returns the operation that lets some of the [`retry_candidates`] begin again.
#[must_use]
pub fn retry(state: &State, sweep: &Sweep, trials: Vec<u64>) -> Operation {
    let best = state.best_trial(sweep);
    Operation::SweepControl(SweepOperation::Retry { sweep: sweep.spec.name.clone(), trials, best })
}

/// Returns the operation beside a submission whose jobs repeat trials; `None` if none does.
///
/// `retried` has the earlier job of each job of a `Submit`. Only sweeps of users for whom
/// `may_change` holds are affected.
pub fn fill(
    state: &State,
    command: &Command,
    retried: &[JobId],
    may_change: impl Fn(&str) -> bool,
) -> Option<Operation> {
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
        let search = Search::of_keys(&recipe_of_sweep(&sweep.spec));
        let change = change_of(earlier, sweep.trials.get(number as usize)?, spec);
        Some(TrialFilling {
            position,
            sweep: sweep.spec.name.clone(),
            trial: number,
            rung: search.as_ref().map_or(0, |search| search.rungs.len() as u32 - 1),
            best: state.best_trial(sweep),
            obstacle: change.or_else(|| search.err().map(|error| error.to_string())),
        })
    };
    let jobs: Vec<_> = specs.iter().zip(earlier).enumerate().filter_map(filling).collect();
    if jobs.is_empty() {
        return None;
    }
    Some(Operation::SweepControl(SweepOperation::Fill { request: request.clone(), jobs }))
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
        let (Some(then), Some(now)) = (before.recipe(), spec.recipe()) else { return Some("task") };
        // Only the trials of a population have the key `sweep`, and a retry drops it.
        let mut keys = changed_keys(then, now, &spec.model);
        keys.find(|key| key.topic() != Topic::Sweep).map(|key| key.name())
    };
    // A resumed job keeps what the trial has changed after it ran out of memory.
    if let Some(key) = changed_key(earlier.spec.to_spec())
        && changed_key(earlier.attempt_spec()).is_some()
    {
        return Some(format!("it has another `{key}`"));
    }
    if !JobInputs(earlier.spec.inputs()).files().eq(JobInputs(&spec.inputs).files()) {
        return Some("it has other input files".into());
    }
    None
}
