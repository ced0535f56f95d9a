//! Decisions of the leader about the sweeps of the fleet.

use fleetune_shared::recipe::SweepStrategy;
use fleetune_shared::view::JobPhase;
use fleetune_shared::{RungResult, SweepPhase};

use super::growth::grown;
use super::halving::{Next, Rung, SuccessiveHalving};
use super::limits::{invalid, spent, trials_left};
use super::population::{has_evolved, next_generation};
use super::ranks::Ranks;
use super::search::Search;
use super::stopped::results_for_pruning;
use super::tpe::Outcome;
use super::trial_job::{spec, target_rung};
use super::unlike_rows::final_note;
use crate::same_result::resuming;
use crate::state::{
    Agent, Command, Job, ResourceRequest, Room, State, Sweep, SweepTrial, TrialRung, TrialStart,
    Values,
};

/// Returns the commands that begin, continue and end trials, for all running sweeps.
///
/// Trials are queued ahead, so that no GPU waits for a decision: as many as the fleet has GPUs. If
/// their values depend on results, only one waits, unless it is too large for an idle GPU.
#[must_use]
pub fn decide(state: &State, now_ms: u64) -> Vec<Command> {
    let running = state.unfinished_sweeps().filter(|sweep| sweep.phase == SweepPhase::Running);
    running.flat_map(|sweep| decide_one(state, sweep, None, now_ms)).collect()
}

/// Returns the commands for a running sweep if `most` further GPUs were idle.
pub(crate) fn startable_trials(
    state: &State,
    sweep: &Sweep,
    most: usize,
    now_ms: u64,
) -> Vec<Command> {
    decide_one(state, sweep, Some(most), now_ms)
}

fn decide_one(state: &State, sweep: &Sweep, idle_gpus: Option<usize>, now_ms: u64) -> Vec<Command> {
    let name = || sweep.spec.name.clone();
    let end = |early| {
        vec![Command::EndSweep { sweep: name(), note: final_note(state, sweep, early), now_ms }]
    };
    if state.is_stopped_sweep(&sweep.spec.name) {
        return if state.unended_trials(sweep).is_empty() { end(None) } else { Vec::new() };
    }
    let search = match Search::of_keys(&sweep.spec.recipe) {
        Ok(search) => grown(state, sweep, search),
        Err(error) => return end(Some(error.to_string())),
    };
    let active: Vec<&Job> =
        sweep.trials.iter().filter_map(|trial| active_job(state, trial)).collect();
    let slots = free_slots(state, &search, &active, idle_gpus);
    // No rung is complete before the repeated trials have begun.
    if sweep.trials.iter().any(SweepTrial::awaits_job) {
        return begin_again(state, sweep, &search, slots, now_ms);
    }
    if let Some(note) = invalid(sweep) {
        return if active.is_empty() { end(Some(note)) } else { Vec::new() };
    }
    let is_population = search.strategy == SweepStrategy::Pbt;
    // Most rounds end here, before a plan copies the values of all trials.
    if slots == 0 && !active.is_empty() && !is_population {
        return Vec::new();
    }
    let mut plan = Plan::new(state, sweep, &search, now_ms);
    let mut commands = Vec::new();
    // Changed values free combinations, but a new trial could not catch up with the population.
    if is_population && (has_evolved(sweep) || !plan.begins() || plan.draw().is_none()) {
        if plan.note.is_none() {
            commands = next_generation(state, sweep, &search, slots, now_ms);
        }
        return if commands.is_empty() && active.is_empty() { end(plan.note) } else { commands };
    }
    for _ in 0..slots {
        let Some((number, until, begun)) = plan.next() else { break };
        commands.push(match begun {
            None => Command::PromoteTrial { sweep: name(), number, until, copy: None, now_ms },
            Some(values) => {
                let start = start(state, sweep, number, &values, until);
                Command::BeginTrial { sweep: name(), number, values, start, now_ms }
            }
        });
    }
    if commands.is_empty() && active.is_empty() { end(plan.note) } else { commands }
}

/// Returns the commands that begin the trials of `sweep retry` or of a takeover, at most `limit`.
fn begin_again(
    state: &State,
    sweep: &Sweep,
    search: &Search,
    limit: usize,
    now_ms: u64,
) -> Vec<Command> {
    let begin = |(number, trial): (u64, &SweepTrial)| {
        let earlier = state.job_to_resume(&sweep.spec.name, number);
        let least = if earlier.is_some() { 0 } else { rung_of_repeated(sweep, search, number) };
        let rung = least.max(trial.rung as usize);
        let values = trial.values.clone();
        let mut start = start(state, sweep, number, &values, target_rung(search, rung));
        if let (TrialStart::Job { spec, .. }, Some(earlier)) = (&mut start, earlier) {
            **spec = resuming(earlier, (**spec).clone());
        }
        Command::BeginTrial { sweep: sweep.spec.name.clone(), number, values, start, now_ms }
    };
    (0..)
        .zip(&sweep.trials)
        .filter(|(_, trial)| trial.awaits_job())
        .take(limit)
        .map(begin)
        .collect()
}

/// Returns the first rung that a repeated trial runs to. One that cannot catch up with its
/// population runs to its end alone.
pub(super) fn rung_of_repeated(sweep: &Sweep, search: &Search, number: u64) -> usize {
    let is_late = search.strategy == SweepStrategy::Pbt && has_evolved(sweep);
    if is_late { search.rungs.len() - 1 } else { search.first_rung(number) }
}

/// Returns the job of a trial that is queued or on a GPU.
fn active_job<'a>(state: &'a State, trial: &SweepTrial) -> Option<&'a Job> {
    state.job(trial.job?).filter(|job| is_active(job))
}

/// Returns whether a job is queued or on a GPU.
fn is_active(job: &Job) -> bool {
    matches!(job.phase.kind(), JobPhase::Queued | JobPhase::Assigned | JobPhase::Running)
}

/// Returns whether one of the `agents` lends a GPU that none of the `waiting` trials fits, and that is idle apart
/// from workers.
fn has_starved_gpu(state: &State, agents: &[&Agent], waiting: &[&Job]) -> bool {
    let requests = Vec::from_iter(waiting.iter().map(|job| ResourceRequest::for_job(job)));
    let mut idle = agents
        .iter()
        .filter(|it| state.jobs_on(&it.name).all(|job| state.is_spare_worker(job)))
        .filter(|it| state.is_open(it, state.clock_ms()))
        .filter(|it| !it.has_other_protocol());
    idle.any(|agent| requests.iter().all(|it| state.fit(it, &Room::without_jobs(agent)).is_err()))
}

/// Returns how many trials may be queued now: for `idle_gpus`, or else for the fleet's own GPUs.
fn free_slots(state: &State, search: &Search, active: &[&Job], idle_gpus: Option<usize>) -> usize {
    let agents: Vec<_> = state.agents().filter(|agent| agent.is_schedulable()).collect();
    let waiting: Vec<&Job> =
        active.iter().copied().filter(|job| job.phase.kind() == JobPhase::Queued).collect();
    let ahead = if search.is_adaptive() && !waiting.is_empty() {
        usize::from(has_starved_gpu(state, &agents, &waiting))
    } else if search.is_adaptive() {
        1
    } else {
        agents.len().max(1)
    };
    let concurrent = search.concurrent_max.unwrap_or(u64::MAX) as usize;
    let ahead = match search.is_adaptive() {
        true => ahead.min(agents.len().max(1).saturating_sub(waiting.len())),
        false => ahead.saturating_sub(waiting.len()),
    };
    idle_gpus.unwrap_or(ahead).min(concurrent.saturating_sub(active.len()))
}

/// Returns the job of a new trial, or the reason why it cannot begin.
fn start(
    state: &State,
    sweep: &Sweep,
    number: u64,
    values: &Values,
    until: TrialRung,
) -> TrialStart {
    match spec(state, &sweep.spec, number, values) {
        Ok(spec) => TrialStart::Job { spec: Box::new(spec), until },
        Err(message) => TrialStart::Invalid { message },
    }
}

/// Next trials of a sweep, while commands are collected.
struct Plan<'a> {
    sweep: &'a Sweep,
    search: &'a Search,
    ranks: Ranks,
    /// Successive halving, with the first rung of its trials. Hyperband has several.
    brackets: Vec<(usize, SuccessiveHalving)>,
    /// Values of all trials, including those of this plan.
    taken: Vec<Values>,
    /// Number of new trials that may begin.
    left: u64,
    /// Reason why the sweep ends early.
    note: Option<String>,
    state: &'a State,
}

impl<'a> Plan<'a> {
    fn new(state: &'a State, sweep: &'a Sweep, search: &'a Search, now_ms: u64) -> Self {
        let trials_max = search.trials_wanted(sweep.trials_added);
        let note = search.budget.and_then(|budget| spent(state, sweep, budget, now_ms));
        let mut plan = Self {
            sweep,
            search,
            ranks: Ranks::new(sweep, search),
            brackets: Vec::new(),
            taken: sweep.trials.iter().map(|trial| trial.values.clone()).collect(),
            left: match note {
                None => trials_left(state, sweep, trials_max),
                Some(_) => search.seeds.left_after(sweep.trials.len()),
            },
            note,
            state,
        };
        for (number, trial) in sweep.trials.iter().enumerate() {
            plan.enter(number as u64, trial);
        }
        plan
    }

    /// Returns the index of the bracket whose trials begin at this rung.
    fn bracket(&mut self, first: usize) -> usize {
        let index = self.brackets.iter().position(|(rung, _)| *rung == first);
        index.unwrap_or_else(|| {
            let rungs = vec![Rung::default(); self.search.rungs.len() - first];
            let reduction = self.search.reduction;
            let bracket = SuccessiveHalving { rungs, reduction, ..SuccessiveHalving::default() };
            self.brackets.push((first, bracket));
            self.brackets.len() - 1
        })
    }

    /// Adds the state of a trial to its bracket.
    fn enter(&mut self, number: u64, trial: &SweepTrial) {
        let first = self.search.first_rung(number);
        let (results, is_lost) = (results_for_pruning(trial), trial.excluded.is_some());
        if (is_lost && results.is_empty()) || trial.pruned || trial.skips_rung(first) {
            return;
        }
        let job = trial.job.and_then(|job| self.state.job(job));
        let is_active = active_job(self.state, trial).is_some();
        let is_paused = job.is_some_and(|job| job.phase.kind() == JobPhase::Paused);
        let bracket = self.bracket(first);
        let bracket = &mut self.brackets[bracket].1;
        let rung_of = |rung: u32| (rung as usize).saturating_sub(first);
        // A diverged trial is the worst of every rung, so that the next best takes its place.
        let diverged = results.last().filter(|last| last.value.is_none());
        for result in results {
            let value = self.ranks.of(diverged.unwrap_or(result));
            bracket.rungs[rung_of(result.rung)].results.insert(number, value);
        }
        let reached = rung_of(trial.rung);
        for rung in &mut bracket.rungs[..reached] {
            rung.promoted.insert(number);
        }
        if is_active {
            bracket.running.insert(number, reached);
        } else if is_lost {
            // It is the worst of the later rungs, which must not wait for it.
            for rung in &mut bracket.rungs[reached..] {
                rung.results.insert(number, f64::INFINITY);
                rung.promoted.insert(number);
            }
        } else if let Some(last) = results.last().filter(|_| !is_paused) {
            // It diverged or is complete: its last value also counts for later rungs.
            for (index, rung) in (last.rung..).zip(&mut bracket.rungs[rung_of(last.rung)..]) {
                let value = self.ranks.of(&RungResult { rung: index, ..*last });
                rung.results.entry(number).or_insert(value);
                rung.promoted.insert(number);
            }
        }
    }

    /// Returns whether new trials may begin.
    fn begins(&self) -> bool {
        self.left > 0
    }

    /// Returns the next trial, where it pauses, and its values if it is new.
    fn next(&mut self) -> Option<(u64, TrialRung, Option<Values>)> {
        let begins = self.begins();
        // A population continues all at once, see `next_generation`.
        let is_population = self.search.strategy == SweepStrategy::Pbt;
        let brackets = self.brackets.iter_mut().filter(|_| !is_population);
        for (first, bracket) in brackets {
            // Once no trial begins, rungs can be complete, and their best trials continue.
            (bracket.begun, bracket.trials) = (0, u64::from(begins));
            let promotion = bracket.next().into_iter().find_map(|next| match next {
                Next::Promote(number, rung) => Some((number, rung)),
                Next::Begin(_) => None,
            });
            if let Some((number, rung)) = promotion {
                bracket.rungs[rung - 1].promoted.insert(number);
                bracket.running.insert(number, rung);
                let until = target_rung(self.search, *first + rung);
                return Some((number, until, None));
            }
        }
        if !begins {
            return None;
        }
        let number = self.taken.len() as u64;
        let Some(values) = self.draw() else {
            // The brackets are closed, which may let more trials continue.
            self.left = 0;
            return self.next();
        };
        let first = self.search.first_rung(number);
        let bracket = self.bracket(first);
        self.brackets[bracket].1.running.insert(number, 0);
        self.taken.push(values.clone());
        self.left -= 1;
        Some((number, target_rung(self.search, first), Some(values)))
    }

    /// Returns the values of a new trial, or `None` if all have been tried.
    fn draw(&self) -> Option<Values> {
        let taken: Vec<&Values> = self.taken.iter().collect();
        self.search.values(taken.len() as u64, &taken, || self.observations())
    }

    /// Returns what earlier trials tell the sampler.
    fn observations(&self) -> Vec<(u64, Values, Outcome)> {
        let last_rung = self.search.rungs.len() - 1;
        let of = |(number, trial): (usize, &SweepTrial)| {
            if trial.excluded.is_some() {
                return None;
            }
            let last = trial.results.last();
            let value = last.map(|last| (last.step, self.ranks.of(last)));
            let outcome = if active_job(self.state, trial).is_some() {
                Outcome::Running
            } else {
                match (last, value) {
                    (Some(last), Some((_, value))) if last.rung as usize == last_rung => {
                        Outcome::Finished(value)
                    }
                    _ => Outcome::Stopped(value),
                }
            };
            Some((number as u64, trial.values.clone(), outcome))
        };
        let begun = self.taken.iter().enumerate().skip(self.sweep.trials.len());
        let begun = begun.map(|(number, it)| (number as u64, it.clone(), Outcome::Running));
        self.sweep.trials.iter().enumerate().filter_map(of).chain(begun).collect()
    }
}
