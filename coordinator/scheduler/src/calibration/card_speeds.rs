//! Relative speeds of cards, by the median speed of their steps. Evaluations, checkpoints and stalls
//! do not change that median; they count in [`super::work_costs`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use fleetune_shared::GpuFamily;
use serde::{Deserialize, Serialize};

use super::comparison::{Comparison, Observation, by_key, mean};
use super::timings::{TimedCard, WeightedTiming};

/// Weight of a comparison between jobs whose data may differ.
const OTHER_DATA_WEIGHT: f64 = 0.25;
/// Weight of steps that also wait for rewards, copies or the card's other jobs. It is so low that they
/// decide only between cards that have had no better comparison for days.
const WAITING_STEPS_WEIGHT: f64 = 0.001;
/// Weight of the whole time of an attempt. It decides only until steps are reported.
const WHOLE_TIME_WEIGHT: f64 = 0.0001;
/// Fewest and most jobs that each other card gets before a card is tried again.
const RETRY_JOBS_MIN: u64 = 4;
const RETRY_JOBS_MAX: u64 = 64;

/// Speed of a card or a GPU model, where the fastest card has 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FittedSpeed {
    pub(crate) speed: f64,
    /// Number of the group of cards with which it was compared. The largest group has 0.
    pub(crate) group: usize,
}

#[derive(Debug, Default)]
pub(crate) struct CardSpeeds {
    pub(crate) cards: HashMap<u64, FittedSpeed>,
    /// Median card of each GPU model, in the largest group that has one.
    pub(crate) families: BTreeMap<GpuFamily, FittedSpeed>,
    /// Groups with their GPU models.
    pub(crate) members: BTreeSet<(usize, GpuFamily)>,
    /// Cards that should be tried again, because only a new timing can correct a low speed.
    pub(crate) passed_over: BTreeSet<u64>,
}

impl CardSpeeds {
    /// Fits the speeds of `cards` to their `timings`. The fleet has had `changes` timings in all.
    pub(super) fn of(
        cards: &[(u64, &TimedCard)],
        timings: &[WeightedTiming<'_>],
        changes: u64,
    ) -> Self {
        let Comparison { ln_speeds, mut groups } = compare(cards.len(), timings);
        // The order of equal groups must not depend on which has reported last.
        groups.sort_by_key(|it| (Reverse(it.len()), it.iter().map(|at| cards[*at].0).min()));
        let mut found = Self { passed_over: passed_over(cards, changes), ..Self::default() };
        // Logarithm of the token rate at speed 1.
        let mut ln_scale: Option<f64> = None;
        for (group, members) in groups.iter().enumerate() {
            // Groups have no work in common. To get on one scale, each is shifted: by the GPU models
            // that a larger group has too, else by its token rates, else to equal fastest cards.
            let by_models = mean(members.iter().filter_map(|at| {
                Some((found.families.get(&cards[*at].1.family)?.speed.ln() - ln_speeds[*at], 1.0))
            }));
            let ln_rate = mean(members.iter().filter_map(|at| {
                let plain =
                    cards[*at].1.latest.iter().filter(|it| !it.has_waiting_steps() && !it.key.int8);
                // Small models leave a card partly idle, so its best rate says most.
                let best = plain.filter_map(|it| it.token_rate).reduce(f64::max)?;
                Some((best.ln() - ln_speeds[*at], 1.0))
            }));
            let fastest = members.iter().map(|at| ln_speeds[*at]).fold(f64::MIN, f64::max);
            let shift = by_models.or_else(|| Some(ln_rate? - ln_scale?)).unwrap_or(-fastest);
            ln_scale = ln_scale.or_else(|| Some(ln_rate? - shift));
            let fitted = |at: usize| FittedSpeed { speed: (ln_speeds[at] + shift).exp(), group };
            found.cards.extend(members.iter().map(|at| (cards[*at].0, fitted(*at))));
            let models = by_key(members.iter().map(|at| (cards[*at].1.family, fitted(*at))));
            for (family, mut own) in models {
                own.sort_by(|a, b| a.speed.total_cmp(&b.speed));
                found.families.entry(family).or_insert(own[own.len() / 2]);
                found.members.insert((group, family));
            }
        }
        let fastest = found.cards.values().map(|it| it.speed).fold(0.0, f64::max);
        for fitted in found.cards.values_mut().chain(found.families.values_mut()) {
            fitted.speed /= fastest;
        }
        found
    }

    /// Replaces the speeds of some cards by known ones, which need no further try.
    pub(super) fn replace(&mut self, known: &[(u64, GpuFamily, f64)]) {
        for &(card, family, speed) in known {
            self.cards.insert(card, FittedSpeed { speed, group: 0 });
            self.members.insert((0, family));
            self.passed_over.remove(&card);
        }
    }
}

/// Compares the cards that have run the same or similar work, with the same rewards.
fn compare(cards: usize, timings: &[WeightedTiming<'_>]) -> Comparison {
    let (mut same_work, mut similar_work, mut whole_times) = (Vec::new(), Vec::new(), Vec::new());
    for it in timings {
        let (key, card) = (it.timing.key, it.card);
        let share = if it.timing.has_waiting_steps() { WAITING_STEPS_WEIGHT } else { 1.0 };
        let observed = |ln_time, weight: f64| Observation { card, ln_time, weight: weight * share };
        whole_times
            .push(((key, it.rewards), observed(it.ln_unit_ms(), it.weight * WHOLE_TIME_WEIGHT)));
        if let Some(rate) = it.timing.resident_token_rate() {
            let ln_time = -(rate * it.timing.sharers()).ln();
            same_work.push(((key, it.rewards), observed(ln_time, it.weight)));
            let similar = observed(ln_time, it.weight * OTHER_DATA_WEIGHT);
            similar_work.push(((key.of_any_length(), it.rewards), similar));
        }
    }
    let works = [same_work, similar_work, whole_times].map(by_key);
    Comparison::of(cards, works.into_iter().flat_map(BTreeMap::into_values).collect())
}

/// Returns the cards that have had no job while the others had several each.
///
/// The wait doubles with each try. Of two cards, the slower is tried again after 4 jobs on the
/// other. If it is still slow, the next tries follow after about 10, 20, 40 and then 64 jobs.
fn passed_over(cards: &[(u64, &TimedCard)], changes: u64) -> BTreeSet<u64> {
    let others = cards.len().saturating_sub(1).max(1) as u64;
    let newest_job = cards.iter().map(|(_, card)| card.latest[0].attempt.0.0).max().unwrap_or(0);
    let mut found = BTreeSet::new();
    for (id, card) in cards {
        let last_job = card.latest[0].attempt.0.0;
        let last_wait = card.latest.get(1).map_or(0, |it| last_job.saturating_sub(it.attempt.0.0));
        let wait = (2 * last_wait).clamp(RETRY_JOBS_MIN * others, RETRY_JOBS_MAX * others);
        // The numbers of jobs run ahead while the card has a long job, and the count of timings
        // while another card has one. The smaller difference is close to the jobs that it missed.
        if (newest_job - last_job).min(changes - card.change) >= wait {
            found.insert(*id);
        }
    }
    found
}
