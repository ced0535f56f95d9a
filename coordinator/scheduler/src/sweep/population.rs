//! Population-based training (Jaderberg et al. 2017) in generations.
//!
//! All trials train to the next rung and wait for each other. The worst quarter then continues from
//! checkpoints of the best quarter with changed values. The decisions depend only on results and the
//! seed, so they are the same in any order of events.

use super::search::Search;
use super::trial_job::{spec, target_rung};
use crate::state::{Command, State, Sweep, SweepTrial, TrialCopy};

/// Part of the population that is replaced after each generation.
const REPLACED: f64 = 0.25;

/// Returns the commands that let waiting trials continue, at most `limit`.
pub(super) fn next_generation(
    state: &State,
    sweep: &Sweep,
    search: &Search,
    limit: usize,
    now_ms: u64,
) -> Vec<Command> {
    let alive = || sweep.trials.iter().filter(|trial| survives(state, trial));
    let Some(rung) = alive().map(|trial| trial.rung).min() else { return Vec::new() };
    let result = |trial: &SweepTrial| {
        let result = trial.results.iter().find(|result| result.rung == rung);
        result.copied().filter(|result| result.value.is_some_and(f64::is_finite))
    };
    if alive().any(|trial| result(trial).is_none()) {
        return Vec::new();
    }
    // Trials that have continued or ended since then still count, so that the ranking stays the same
    // until all have continued.
    let mut ranked: Vec<(u64, _)> =
        (0..).zip(&sweep.trials).filter_map(|(number, it)| Some((number, result(it)?))).collect();
    ranked.sort_by(|a, b| a.1.compare(&b.1, search.goal).then(a.0.cmp(&b.0)));
    let replaced = ((ranked.len() as f64 * REPLACED).ceil() as usize).min(ranked.len() / 2);
    let waits = |number: &u64| {
        let trial = &sweep.trials[*number as usize];
        trial.rung == rung && survives(state, trial)
    };
    let (kept, worst) = ranked.split_at(ranked.len() - replaced);
    let next = target_rung(search, rung as usize + 1);
    let promote = |number: u64, copy| Command::PromoteTrial {
        sweep: sweep.spec.name.clone(),
        number,
        until: next,
        copy,
        now_ms,
    };
    let copied = |number: u64| {
        let chance = search.chance(number, &format!("parent {rung}"));
        let from = kept[(chance * replaced as f64) as usize].0;
        let values = search.perturb(number, rung, &sweep.trials[from as usize].values);
        // Without a parent, for example because a user cancelled it, the trial continues unchanged.
        let spec = spec(state, &sweep.spec, number, &values).ok().filter(|_| waits(&from));
        promote(number, spec.map(|spec| Box::new(TrialCopy { from, values, spec })))
    };
    // Copies come first: the checkpoint of a better trial changes when it continues.
    let copies = worst.iter().map(|it| it.0).filter(waits).map(copied);
    let others = kept.iter().map(|it| it.0).filter(waits).map(|number| promote(number, None));
    copies.chain(others).take(limit).collect()
}

/// Returns whether a trial takes part in the next generation.
fn survives(state: &State, trial: &SweepTrial) -> bool {
    let job = trial.job.and_then(|job| state.job(job));
    trial.excluded.is_none() && !trial.skips_rung(0) && job.is_some_and(|job| !job.is_final())
}

/// Returns whether a population has left its first generation.
pub(super) fn has_evolved(sweep: &Sweep) -> bool {
    sweep.trials.iter().any(|trial| trial.rung > 0 && !trial.skips_rung(0))
}
