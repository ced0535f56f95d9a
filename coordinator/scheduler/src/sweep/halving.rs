//! Asynchronous successive halving (ASHA, Li et al. 2020) by promotion.
//!
//! Each trial pauses at rungs, which are fractions of its run. The best of a rung continue from their
//! checkpoints, as soon as a GPU is free:
//!
//! 1. The best ⌊n/η⌋ of the n results of a rung continue, from the highest rung down.
//! 2. Otherwise a new trial begins.
//! 3. Once a rung can get no more results, the best ⌈n/η⌉ of those that plain successive halving let
//!    through continue. So one trial always reaches the end, and which one does not depend on the
//!    order of results.

use std::collections::{BTreeMap, BTreeSet};

/// Number of a trial.
pub type TrialNumber = u64;

/// Results of a rung.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rung {
    /// Value of each trial that reached it. Smaller values are better.
    pub results: BTreeMap<TrialNumber, f64>,
    /// Trials that continued after it.
    pub promoted: BTreeSet<TrialNumber>,
}

/// Everything that the next step depends on.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SuccessiveHalving {
    /// All rungs; the last one is the end of the run.
    pub rungs: Vec<Rung>,
    /// Trials that run, each with the rung that it will reach next.
    pub running: BTreeMap<TrialNumber, usize>,
    /// Number of trials that have begun.
    pub begun: u64,
    /// Number of trials in total.
    pub trials: u64,
    /// Reduction factor η: 1/η of the trials continue after a rung.
    pub reduction: usize,
}

/// Work for a free GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Continue a trial to a rung.
    Promote(TrialNumber, usize),
    /// Begin a new trial.
    Begin(TrialNumber),
}

/// Returns the ends of all rungs as fractions of a run: 1, 1/η, 1/η², … down to `least`, in
/// ascending order.
#[must_use]
pub fn fractions(least: f64, reduction: usize) -> Vec<f64> {
    let mut fractions = vec![1.0];
    let mut divisor = 1.0;
    // Multiplication is exact, logarithms are not.
    loop {
        divisor *= reduction as f64;
        if reduction < 2 || 1.0 / divisor < least - 1e-9 {
            break;
        }
        fractions.push(1.0 / divisor);
    }
    fractions.reverse();
    fractions
}

/// Returns how many of the `results` of a rung continue while it can get more (rule 1).
pub(crate) fn open_quota(results: usize, reduction: usize) -> usize {
    results / reduction.max(1)
}

/// Returns how many of the `survivors` at a rung continue once it can get no more results (rule 3).
pub(crate) fn settled_quota(survivors: usize, reduction: usize) -> usize {
    survivors.div_ceil(reduction.max(1))
}

impl SuccessiveHalving {
    /// Returns all work that can begin now, the most useful first.
    #[must_use]
    pub fn next(&self) -> Vec<Next> {
        let survivors = self.survivors();
        let settled = survivors.len() - 1;
        let last = self.rungs.len().saturating_sub(1);
        let mut next = Vec::new();
        for (rung, results) in self.rungs.iter().enumerate().take(last).skip(settled).rev() {
            let ranked = results.ranked(results.results.keys().copied());
            let best = ranked.iter().take(open_quota(ranked.len(), self.reduction));
            next.extend(results.waiting(best, rung + 1));
        }
        if self.begun < self.trials {
            next.push(Next::Begin(self.begun));
        }
        for (rung, results) in self.rungs.iter().enumerate().take(settled) {
            next.extend(results.waiting(survivors[rung + 1].iter(), rung + 1));
        }
        next
    }

    /// Returns for each rung that can get no more results, and for the first one that can, the trials
    /// that plain successive halving lets through to it.
    fn survivors(&self) -> Vec<Vec<TrialNumber>> {
        let first: Vec<_> = self.rungs.first().into_iter().flat_map(|r| r.results.keys()).collect();
        let mut survivors = vec![first.into_iter().copied().collect::<Vec<_>>()];
        for (rung, results) in self.rungs.iter().enumerate().take(self.rungs.len().max(1) - 1) {
            let through = &survivors[rung];
            let is_open = self.begun < self.trials
                || self.running.values().any(|next| *next <= rung)
                || through.is_empty()
                || through.iter().any(|trial| !results.results.contains_key(trial));
            if is_open {
                break;
            }
            let mut ranked = results.ranked(through.iter().copied());
            ranked.truncate(settled_quota(ranked.len(), self.reduction));
            survivors.push(ranked);
        }
        survivors
    }
}

impl Rung {
    /// Sorts trials by their values, equal ones by number.
    fn ranked(&self, trials: impl Iterator<Item = TrialNumber>) -> Vec<TrialNumber> {
        let mut ranked: Vec<_> = trials.collect();
        ranked.sort_by(|a, b| self.results[a].total_cmp(&self.results[b]).then(a.cmp(b)));
        ranked
    }

    fn waiting<'a>(
        &'a self,
        trials: impl Iterator<Item = &'a TrialNumber> + 'a,
        rung: usize,
    ) -> impl Iterator<Item = Next> + 'a {
        let waiting = trials.filter(|trial| !self.promoted.contains(trial));
        waiting.map(move |trial| Next::Promote(*trial, rung))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::random::RandomStream;
    use super::*;

    #[test]
    fn rungs_are_whole_powers() {
        assert_eq!(fractions(1.0 / 243.0, 3).len(), 6);
        assert_eq!(fractions(0.1, 3), [1.0 / 9.0, 1.0 / 3.0, 1.0]);
        assert_eq!(fractions(1.0, 3), [1.0]);
    }

    /// Repeats the questions and answers of `asha.json`, in which four GPUs of different speed work on
    /// recorded trials.
    #[test]
    fn free_gpus_get_the_recorded_work() {
        let text = include_str!("../../../../tests/fixtures/sweeps/asha.json");
        let fixture: Value = serde_json::from_str(text).unwrap();
        let rungs = fixture["rungs"].as_array().unwrap().len();
        let mut halving = SuccessiveHalving {
            rungs: vec![Rung::default(); rungs],
            trials: 48,
            reduction: fixture["eta"].as_u64().unwrap() as usize,
            ..SuccessiveHalving::default()
        };
        for (at, event) in fixture["log"].as_array().unwrap().iter().enumerate() {
            let number = |i: usize| event[i].as_u64().unwrap();
            if event[0] == "result" {
                let (trial, rung) = (number(1), number(2) as usize);
                halving.running.remove(&trial);
                halving.rungs[rung].results.insert(trial, event[3].as_f64().unwrap());
                continue;
            }
            let expected = event[1].as_array().map(|work| {
                let (trial, rung) = (work[1].as_u64().unwrap(), work[2].as_u64().unwrap());
                if work[0] == "begin" {
                    Next::Begin(trial)
                } else {
                    Next::Promote(trial, rung as usize)
                }
            });
            let next = halving.next().first().copied();
            assert_eq!(next, expected, "event {at}");
            match next {
                Some(Next::Begin(trial)) => {
                    halving.begun += 1;
                    halving.running.insert(trial, 0);
                }
                Some(Next::Promote(trial, rung)) => {
                    halving.rungs[rung - 1].promoted.insert(trial);
                    halving.running.insert(trial, rung);
                }
                None => {}
            }
        }
    }

    /// Runs trials on four GPUs of different speed. Returns the best final value, and the number of
    /// steps computed.
    fn run(curves: &[&Vec<(u64, f64)>], ends: &[u64]) -> (f64, u64) {
        const SPEEDS: [f64; 4] = [1.0, 2.0, 0.5, 1.0];
        let mut halving = SuccessiveHalving {
            rungs: vec![Rung::default(); ends.len()],
            trials: curves.len() as u64,
            reduction: 3,
            ..SuccessiveHalving::default()
        };
        let (mut steps, mut now) = (0, 0.0);
        // End of the work on each GPU, with its trial and rung.
        let mut busy: [Option<(f64, u64, usize)>; 4] = [None; 4];
        loop {
            for (gpu, work) in busy.iter_mut().enumerate().filter(|(_, work)| work.is_none()) {
                let (trial, rung) = match halving.next().first() {
                    Some(Next::Begin(trial)) => {
                        halving.begun += 1;
                        (*trial, 0)
                    }
                    Some(Next::Promote(trial, rung)) => {
                        halving.rungs[rung - 1].promoted.insert(*trial);
                        (*trial, *rung)
                    }
                    None => break,
                };
                let length = ends[rung] - rung.checked_sub(1).map_or(0, |below| ends[below]);
                steps += length;
                halving.running.insert(trial, rung);
                *work = Some((now + length as f64 / SPEEDS[gpu], trial, rung));
            }
            let first = (0..4).filter(|gpu| busy[*gpu].is_some());
            let first = first.min_by(|a, b| busy[*a].unwrap().0.total_cmp(&busy[*b].unwrap().0));
            let Some((end, trial, rung)) = first.and_then(|gpu| busy[gpu].take()) else { break };
            now = end;
            let curve = curves[trial as usize];
            let value = curve.iter().find(|(step, _)| *step == ends[rung]).unwrap().1;
            halving.running.remove(&trial);
            halving.rungs[rung].results.insert(trial, value);
        }
        let last = &halving.rungs.last().unwrap().results;
        (last.values().copied().fold(f64::INFINITY, f64::min), steps)
    }

    #[test]
    fn a_third_of_the_steps_finds_a_winner_as_good_as_all_of_them() {
        let text = include_str!("../../../../tests/fixtures/sweeps/curves.json");
        let fixture: Value = serde_json::from_str(text).unwrap();
        let trials = fixture["trials"].as_array().unwrap().iter();
        let finished = trials.filter(|trial| trial["end"] == "finished");
        let curves: Vec<Vec<(u64, f64)>> = finished
            .map(|trial| serde_json::from_value(trial["eval_loss"].clone()).unwrap())
            .collect();
        let (mut good, mut steps) = (0, 0);
        for draw in 0..100 {
            let mut draws = RandomStream::new(1, draw, "trials");
            let mut left: Vec<_> = curves.iter().collect();
            let mut pick = || left.swap_remove((draws.next() * left.len() as f64) as usize);
            let chosen: Vec<_> = (0..24).map(|_| pick()).collect();
            let last = chosen.iter().map(|curve| curve.last().unwrap().1);
            let best = last.fold(f64::INFINITY, f64::min);
            let (found, computed) = run(&chosen, &[27, 81, 243]);
            good += usize::from(found <= best * 1.02);
            steps += computed;
        }
        let share = steps as f64 / (100.0 * 24.0 * 243.0);
        assert!(good >= 90 && share < 0.34, "{good} of 100 draws, {share:.2} of the steps");
    }
}
