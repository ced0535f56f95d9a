//! Trials of an earlier sweep that the stage of a pipeline can use, and those that the sweep lacks.
//!
//! Take a grid whose pipeline was stopped in its second trial, and whose file has gained a third value
//! since. The stage keeps the first trial, resumes the second and adds the third.

use std::collections::BTreeSet;

use fleetune_shared::recipe::SweepStrategy;
use fleetune_shared::sweep_ranking::Standings;
use fleetune_shared::{AgentName, StageWork, SweepPhase, SweepSpec, TrainSummary};

use super::control::open_gaps;
use super::coverage::Searched;
use super::extension::with_search_of;
use super::population::has_evolved;
use super::search::Search;
use crate::same_result::resumable_step;
use crate::state::pipeline_control::TrialRepeat;
use crate::state::sweep_control::ResumedTrial;
use crate::state::{Job, Phase, Stage, State, Sweep, SweepTrial, Values};

/// Reason why a trial is trained again or further.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lack {
    /// It was stopped before its end.
    Steps,
    /// It has failed or was cancelled, and no other trial has made up for it.
    Result,
    /// It is complete, but later stages need its weights, which were removed.
    Files,
}

/// Sweep whose trials count for a stage. It has ended, or a user has let it run again after its pipeline.
pub(crate) struct EarlierSweep<'a> {
    pub(crate) sweep: &'a Sweep,
    /// Specification of the stage under the sweep's name.
    pub(crate) spec: SweepSpec,
    /// Number of the first inputs of `spec` that the stage has brought. The others are those of extensions.
    own_inputs: usize,
    /// Trials beyond those of that specification, which extensions have added.
    pub(crate) trials_added: u64,
    /// Whether the stage has trials that the sweep never had.
    is_wider: bool,
    /// Lack of each trial.
    lacks: Vec<Option<Lack>>,
}

impl<'a> EarlierSweep<'a> {
    /// Returns the sweeps of the same user whose trials count for `spec`, sorted by name.
    pub(crate) fn all(state: &'a State, spec: &SweepSpec, is_all_tested: bool) -> Vec<Self> {
        let is_candidate = |sweep: &&Sweep| {
            sweep.spec.user == spec.user
                && (sweep.phase.is_final()
                    || state.pipelines_with_sweep(&sweep.spec.name).next().is_some())
                && sweep.spec.dtype_for == spec.dtype_for
                && sweep.spec.recipe.reads_rows_like(&spec.recipe)
        };
        let candidates = state.sweeps().filter(is_candidate);
        candidates.filter_map(|sweep| Self::of(state, sweep, spec, is_all_tested)).collect()
    }

    fn of(state: &State, sweep: &'a Sweep, spec: &SweepSpec, is_all_tested: bool) -> Option<Self> {
        let own_inputs = spec.inputs.len();
        let spec = with_files_of(sweep, spec, sweep.trials.iter().map(|it| &it.values))?;
        let (before, after) = (Searched::of(&sweep.spec).ok()?, Searched::of(&spec).ok()?);
        // A sweep that a user has extended still counts for the stage that it was begun for.
        let covers = |earlier: &Searched<'_>| earlier.require_covered_by(&after).is_ok();
        let of_stage = || Searched::of(spec_of_stage(state, sweep)?).ok();
        let is_covered = covers(&before);
        if !is_covered && !of_stage().is_some_and(|it| covers(&it)) {
            return None;
        }
        before.require_same_trials(sweep, &after).ok()?;
        let is_extended = !is_covered && after.require_covered_by(&before).is_ok();
        let extended = if is_extended { Some(with_values_of(sweep, &spec)?) } else { None };
        let after = extended.as_ref().map_or(Ok(after), Searched::of).ok()?;
        let trials_added = trials_beyond(sweep, &before, &after);
        let is_wider = after.count_trials(sweep, trials_added)
            > before.count_trials(sweep, sweep.trials_added);
        let search = after.search;
        if is_wider && search.strategy == SweepStrategy::Pbt && has_evolved(sweep) {
            return None;
        }
        let lacks = lacks(state, sweep, &search, is_all_tested);
        let spec = extended.unwrap_or(spec);
        Some(Self { sweep, spec, own_inputs, trials_added, is_wider, lacks })
    }

    /// Returns whether the stage can pass on its results as they are. It may have lost trials.
    pub(crate) fn is_usable(&self, state: &State) -> bool {
        state.has_stored_winner(self.sweep)
            && !self.is_wider
            && self.lacks.iter().flatten().all(|lack| *lack == Lack::Result)
    }

    /// Returns whether its pipeline or a trial is being stopped. Only the end shows what the trials lack.
    pub(crate) fn is_stopping(&self, state: &State) -> bool {
        let mut jobs = self.sweep.trials.iter().filter_map(|trial| state.job(trial.job?));
        match state.running_pipeline_with(self.sweep) {
            Some(pipeline) => state.is_stopping_pipeline(&pipeline.spec.name),
            None => jobs.any(Job::is_stopping),
        }
    }

    /// Returns whether the files that extensions have brought are still stored, as far as trials need them again.
    pub(crate) fn has_inputs(&self, state: &State) -> bool {
        let added = &self.spec.inputs[self.own_inputs..];
        if added.is_empty() {
            return true;
        }
        let Ok(searched) = Searched::of(&self.spec) else { return false };
        let begun = Vec::from_iter(self.sweep.trials.iter().map(|it| &it.values));
        let all = searched.count_trials(self.sweep, self.trials_added);
        let new = searched
            .search_after(self.sweep)
            .next_values(&begun, all.saturating_sub(begun.len() as u64));
        let trials = self.sweep.trials.iter().zip(&self.lacks);
        let repeated = trials.filter(|(trial, lack)| lack.is_some() || trial.awaits_job());
        let to_train = repeated.map(|(trial, _)| &trial.values).chain(&new);
        let needed =
            to_train.filter_map(|it| self.spec.inputs_of(it)).filter(|it| added.contains(it));
        let mut missing =
            BTreeSet::from_iter(needed.flat_map(|it| &it.files).map(|it| it.file.blob));
        if !missing.is_empty() {
            state.files_needed(&BTreeSet::new()).for_each(|file| _ = missing.remove(&file.blob));
        }
        missing.is_empty()
    }

    /// Returns whether the sweep would train anything if it ran again.
    pub(crate) fn has_work_left(&self) -> bool {
        self.sweep.phase != SweepPhase::Ended
            || self.is_wider
            || self.lacks.iter().any(Option::is_some)
    }

    /// Returns the steps of each trial that need not be trained again.
    pub(crate) fn kept_steps(&self, state: &State) -> Vec<u64> {
        let steps = |((number, trial), lack): ((u64, &SweepTrial), &Option<Lack>)| match lack {
            None if trial.awaits_job() => {
                resumable_step(state.job_to_resume(&self.spec.name, number)?)
            }
            None => trial.results.last().filter(|it| it.value.is_some()).map(|it| it.step),
            Some(_) => resumable_step(state.job(trial.job?)?),
        };
        (0..).zip(&self.sweep.trials).zip(&self.lacks).filter_map(steps).collect()
    }

    /// Returns the trials that are trained again or further.
    pub(crate) fn repeats(&self, state: &State) -> Vec<TrialRepeat> {
        let mut repeats = Vec::new();
        for ((number, trial), lack) in (0..).zip(&self.sweep.trials).zip(&self.lacks) {
            let Some(lack) = *lack else { continue };
            let resumed = trial.job.and_then(|job| state.job(job)).and_then(|job| {
                Some(ResumedTrial {
                    from: job.id,
                    pause: pause_of(job, trial, resumable_step(job)?),
                })
            });
            // A complete trial has earned its place, so it is not pruned on its way.
            let rung = if lack == Lack::Files { trial.rung } else { 0 };
            repeats.push(TrialRepeat { trial: number, rung, resumed });
        }
        repeats
    }
}

/// Returns the agent and the totals of a trial's pause, if its checkpoint at `step` is that of the pause.
fn pause_of(job: &Job, trial: &SweepTrial, step: u64) -> Option<(AgentName, Box<TrainSummary>)> {
    job.pause_at()?;
    let result = trial.results.last().filter(|it| it.rung == trial.rung)?;
    let summary = match &job.phase {
        _ if step < job.steps_to_run(job.steps_total)? => return None,
        Phase::Succeeded { summary, .. } => (**summary).clone(),
        _ => TrainSummary { steps: step, ..TrainSummary::default() },
    };
    Some((job.agent()?.clone(), Box::new(TrainSummary { eval_metric: result.value, ..summary })))
}

/// Returns `spec` under the name of `sweep`, with the files for these `values` that only an extension has brought.
fn with_files_of<'a>(
    sweep: &Sweep,
    spec: &SweepSpec,
    values: impl Iterator<Item = &'a Values>,
) -> Option<SweepSpec> {
    let own = spec.inputs.len();
    let mut spec = SweepSpec { name: sweep.spec.name.clone(), ..spec.clone() };
    let (recipe, earlier) = (spec.recipe.clone(), &sweep.spec.recipe);
    // The recipe lists the towers in the order of the inputs.
    let mut visions = Vec::from_iter((0..own).map(|at| recipe.vision_of_inputs(at).cloned()));
    for values in values {
        if let (None, Some(inputs)) = (spec.inputs_of(values), sweep.spec.inputs_of(values)) {
            let at = sweep.spec.inputs.iter().position(|it| it == inputs)?;
            visions.push(earlier.vision_of_inputs(at).cloned());
            spec.inputs.push(inputs.clone());
        }
    }
    if spec.inputs.len() == own {
        return Some(spec);
    }
    Some(SweepSpec { recipe: recipe.with_visions(visions), ..spec })
}

/// Returns `spec` with the values and the size that extensions have given to `sweep`, also those of trials that have
/// not begun.
fn with_values_of(sweep: &Sweep, spec: &SweepSpec) -> Option<SweepSpec> {
    let spec = with_files_of(sweep, spec, sweep.spec.inputs.iter().map(|it| &it.values))?;
    let recipe = with_search_of(spec.recipe.clone(), &sweep.spec.recipe);
    Some(SweepSpec { recipe, ..spec })
}

/// Returns the specification with which the latest pipeline has begun a sweep or taken it over.
fn spec_of_stage<'a>(state: &'a State, sweep: &Sweep) -> Option<&'a SweepSpec> {
    let own = Stage::Sweep { sweep: sweep.spec.name.clone(), reused: false };
    let pipelines = state.pipelines_with_sweep(&sweep.spec.name);
    let owners = pipelines.filter(|it| state.sweep_of_stage(it, &own).is_some());
    let stages = owners.filter_map(|it| Some((it, it.stages.iter().position(|it| *it == own)?)));
    let (latest, stage) = stages.max_by_key(|(pipeline, _)| pipeline.submitted_ms)?;
    match &latest.spec.stages[stage].work {
        StageWork::Sweep { spec } => Some(spec),
        StageWork::Job { .. } | StageWork::Register { .. } => None,
    }
}

/// Returns the `trials_added` with which `sweep` keeps the trials of its extensions under `after`.
fn trials_beyond(sweep: &Sweep, before: &Searched<'_>, after: &Searched<'_>) -> u64 {
    if after.search.grown_max.is_some() {
        return sweep.trials_added;
    }
    let sizes = after.search_after(sweep).grid_size().zip(after.search.grid_size());
    let outside_grid = sizes.map_or(0, |(with_begun, own)| with_begun - own);
    let wanted = before.count_trials(sweep, sweep.trials_added);
    outside_grid.max(wanted.saturating_sub(after.search.trials_max))
}

fn lacks(state: &State, sweep: &Sweep, search: &Search, is_all_tested: bool) -> Vec<Option<Lack>> {
    let gaps = open_gaps(state, sweep);
    let lack = |(number, trial): (usize, &SweepTrial)| {
        let was_stopped = match trial.job.map(|job| state.job(job)) {
            Some(Some(job)) => job.was_stopped(),
            // Only a job tells of its stop. Without the job, the phase of the sweep and the rung do.
            Some(None) => state.final_result(trial).is_some_and(|result| {
                sweep.phase == SweepPhase::Cancelled
                    || result.rung as usize + 1 < search.rungs.len()
            }),
            None => false,
        };
        if was_stopped { Some(Lack::Steps) } else { gaps.contains(&number).then_some(Lack::Result) }
    };
    let mut lacks = Vec::from_iter(sweep.trials.iter().enumerate().map(lack));
    let is_open = sweep.phase != SweepPhase::Ended || lacks.iter().any(Option::is_some);
    let mut kept: Standings = state.standings(sweep);
    let is_stored =
        |number: usize| sweep.trials[number].job.is_some_and(|job| state.is_stored(job));
    // A trial that is trained again may end worse, and the next best is then needed too.
    loop {
        for (result, lack) in kept.results.iter_mut().zip(&lacks) {
            result.take_if(|_| lack.is_some());
        }
        let mut lost = State::needed_trials(&kept, is_open, is_all_tested);
        lost.retain(|number| kept.results[*number].is_some() && !is_stored(*number));
        if lost.is_empty() {
            return lacks;
        }
        lost.into_iter().for_each(|number| lacks[number] = Some(Lack::Files));
    }
}
