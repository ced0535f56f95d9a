//! The fields of a sweep's view that rank its trials.

use fleetune_shared::overview::stored::Recorded;
use fleetune_shared::result_files::VALIDATION_ROWS_FILE;
use fleetune_shared::score_rules::ScoreRules;
use fleetune_shared::sweep_view::StoppedTrial;
use fleetune_shared::trained_rows::TrainedRows;
use fleetune_shared::{SweepView, job_ranges};

use super::ending::sweep_ending;
use super::growth::remaining_edges;
use super::hints::{has_checkpoint, name_in_command, when_changeable};
use super::length::length_warning;
use super::pruning::rungs_by_loss;
use super::search::Search;
use super::stopped::ranked_job;
use crate::compare::comparable::{Unlike, name_jobs};
use crate::compare::trainings::Training;
use crate::state::{State, Sweep};

/// Fills the fields that rank the trials. The view must have its losses and idle keys.
#[must_use]
pub fn ranked_sweep(state: &State, mut view: SweepView) -> SweepView {
    let sweep = state.sweep(&view.name);
    let recipe = sweep.map(|it| it.spec.recipe.clone());
    let seeds = recipe.as_ref().map(|it| it.averaged_seeds().len()).filter(|count| *count > 0);
    // `top` asks each second, and a large grid is dear to list.
    let needs_search = view.rungs.len() > 1 || view.phase.is_final();
    let search = recipe.as_ref().filter(|_| needs_search).and_then(|it| Search::of_keys(it).ok());
    view.lasting_name = Some(name_in_command(state, &view.name)).filter(|it| *it != view.name);
    view.stopping = !view.phase.is_final() && state.is_stopped_sweep(&view.name);
    view.stopped_trials = sweep.map(|it| stopped_trials(state, it)).unwrap_or_default();
    let reasons = [
        stop_warning(state, &view.name, &view.stopped_trials),
        conditions_warning(state, &view),
        recipe
            .as_ref()
            .zip(search.as_ref())
            .and_then(|(file, search)| length_warning(file, search)),
    ];
    view.mean_over_seeds = seeds;
    if !view.is_comparable() {
        view.importance.clear();
    }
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

/// Returns a warning if the files of the trials show that they were measured differently. A new sweep is
/// refused for all that its submission shows.
fn conditions_warning(state: &State, view: &SweepView) -> Option<String> {
    let ranked = view.trials.iter().filter(|it| it.excluded.is_none());
    let jobs = ranked.filter_map(|trial| state.job(trial.job?));
    let (ids, trainings): (Vec<_>, Vec<_>) = jobs.map(|it| (it.id, Training::of_job(it))).unzip();
    // `top` asks each second, and equal files need no hashes.
    let have_one_record = |name: &str| {
        let mut known = trainings.iter().filter(|it| it.has_saved()).map(|it| it.record(name));
        known.next().is_none_or(|first| known.all(|other| other == first))
    };
    if trainings.iter().all(|it| it.inputs == trainings[0].inputs)
        && [VALIDATION_ROWS_FILE, ScoreRules::FILE, TrainedRows::FILE]
            .into_iter()
            .all(have_one_record)
    {
        return None;
    }
    let all = Vec::from_iter(trainings.iter().map(|it| it.conditions(&view.metric)));
    let mut unlike = Unlike::default();
    unlike.check(&view.metric, &ids, &Vec::from_iter(&all));
    let causes = unlike.warnings("trials").into_iter().reduce(|a, b| format!("{a}; {b}"))?;
    Some(format!("{causes}; `fleetune eval --sweep NAME --data FILE` scores them on the same test"))
}
