//! The fields of a sweep's view that rank its trials.

use fleetune_shared::conditions::Condition;
use fleetune_shared::overview::stored::Recorded;
use fleetune_shared::sweep_view::StoppedTrial;
use fleetune_shared::{SweepView, job_ranges};

use super::ending::sweep_ending;
use super::growth::remaining_edges;
use super::hints::{has_checkpoint, when_changeable};
use super::length::length_warning;
use super::pruning::rungs_by_loss;
use super::search::Search;
use super::seeds::split_warning;
use super::stopped::ranked_job;
use crate::compare::comparable::{
    TrainingFiles, input_warnings, name_jobs, rules_warning, validation_warning,
};
use crate::state::{Job, State, Sweep};

/// Fills the fields that rank the trials. The view must have its losses and idle keys.
#[must_use]
pub fn ranked_sweep(state: &State, mut view: SweepView) -> SweepView {
    let sweep = state.sweep(&view.name);
    let recipe = sweep.map(|it| it.spec.recipe.clone());
    let seeds = recipe.as_ref().map(|it| it.averaged_seeds().len()).filter(|count| *count > 0);
    // `top` asks each second, and a large grid is dear to list.
    let needs_search = view.rungs.len() > 1 || view.phase.is_final();
    let search = recipe.as_ref().filter(|_| needs_search).and_then(|it| Search::of_keys(it).ok());
    view.stopping = !view.phase.is_final() && state.is_stopped_sweep(&view.name);
    view.stopped_trials = sweep.map(|it| stopped_trials(state, it)).unwrap_or_default();
    let reasons = [
        stop_warning(state, &view.name, &view.stopped_trials),
        rows_warning(state, &view, seeds.unwrap_or(1)),
        sweep.and_then(|sweep| inputs_warning(state, sweep, &view.metric)),
        rules_warning(&view.metric, ranked_jobs(state, &view).map(TrainingFiles::of_job)),
        seeds.and(recipe.as_ref()).and_then(split_warning),
        recipe
            .as_ref()
            .zip(search.as_ref())
            .and_then(|(file, search)| length_warning(file, search)),
    ];
    view.mean_over_seeds = seeds;
    match sweep {
        Some(sweep) => view.ending = sweep_ending(state, sweep, view.losses.lost),
        // The first release stored a sweep only as a name on its jobs.
        None => view = view.completed(),
    }
    view.incomparable = reasons.into_iter().flatten().reduce(|a, b| format!("{a}; also, {b}"));
    if let Some((sweep, search)) = sweep.zip(search) {
        view.rungs_by_loss = rungs_by_loss(sweep, &search);
        view.edges = remaining_edges(state, sweep, &search);
    }
    view.with_best()
}

/// Returns the trials that are ranked although they were stopped.
fn stopped_trials(state: &State, sweep: &Sweep) -> Vec<StoppedTrial> {
    let mut stopped = Vec::new();
    for trial in &sweep.trials {
        let Some(job) = ranked_job(state, trial) else { continue };
        let steps_total = state.job(job).and_then(|it| it.steps_total).filter(|total| *total > 0);
        let steps = trial.results.last().map(|last| last.step);
        let seen = steps.zip(steps_total).map(|(steps, total)| steps as f64 / total as f64);
        stopped.push(StoppedTrial { job, seen });
    }
    stopped
}

/// Returns a warning if stopped trials are ranked.
fn stop_warning(state: &State, sweep: &str, stopped: &[StoppedTrial]) -> Option<String> {
    let mut jobs = Vec::from_iter(stopped.iter().map(|trial| trial.job));
    jobs.first()?;
    let warning = format!(
        "{} stopped early, and the ranking uses the partly trained weights",
        name_jobs(&jobs)
    );
    jobs.retain(|job| has_checkpoint(state, *job));
    let trials = match jobs.len() {
        0 => return Some(warning),
        1 => "that trial",
        _ => "those trials",
    };
    let (jobs, when) = (job_ranges(&jobs), when_changeable(state, sweep));
    Some(format!("{warning}; `fleetune job resume {jobs}` completes {trials}{when}"))
}

/// Returns a warning if trials differ in their validation rows. In groups of `seeds` trials, each seed
/// may have its own.
fn rows_warning(state: &State, view: &SweepView, seeds: usize) -> Option<String> {
    (0..seeds).find_map(|seed| {
        let trials =
            view.trials.iter().skip(seed).step_by(seeds).filter(|it| it.excluded.is_none());
        let jobs = trials.filter_map(|trial| state.job(trial.job?)).map(TrainingFiles::of_job);
        // `top` asks each second, and equal inputs need no hashes.
        let mut known = jobs.clone().filter_map(|job| Some((job.record_of_rows()?, job.inputs)));
        let first = known.next()?;
        if known.all(|other| other == first) {
            return None;
        }
        let rows = |job: TrainingFiles<'_>| (job.id, Condition::exactly(job.validation_rows()));
        validation_warning(jobs.map(rows).collect())
    })
}

/// Returns a warning if the input files of the trials make the ranking `metric` incomparable.
fn inputs_warning(state: &State, sweep: &Sweep, metric: &str) -> Option<String> {
    // `top` asks each second, and most sweeps give all trials the same files.
    if sweep.spec.inputs.len() < 2 {
        return None;
    }
    let ranked = sweep.trials.iter().filter(|trial| trial.excluded.is_none());
    let jobs = ranked.filter_map(|trial| state.job(trial.job?));
    let warnings = input_warnings(&Vec::from_iter(jobs.map(|job| (job.id, job.spec.inputs()))));
    warnings.into_iter().find(|(affected, _)| affected.includes(metric)).map(|(_, text)| text)
}

fn ranked_jobs<'a>(state: &'a State, view: &'a SweepView) -> impl Iterator<Item = &'a Job> {
    view.trials.iter().filter(|it| it.excluded.is_none()).filter_map(|it| state.job(it.job?))
}
