//! Speeds of cards and costs of work that explain the stored timings. They are derived, never stored
//! and never hashed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use fleetune_shared::{GpuFamily, JobId};
use serde::{Deserialize, Serialize};

use super::comparison::{Comparison, Lap, mean};
use super::estimate_key::Log2Bucket;
use super::row_length::RowLength;
use super::throughput::{Speed, ThroughputStats};
use super::timings::{AttemptTiming, CARDS_MAX, CardTimings, TimedCard, TimingChange};
use super::validation::ValidationWork;
use super::work_kind::WorkKey;

const DAY_MS: u64 = 86_400_000;
/// A card is forgotten once its timings are this much older than the fleet's newest, and the fleet
/// has had this many timings for each card. So idle days alone forget nothing.
const STALE_MS: u64 = 3 * DAY_MS;
const STALE_CHANGES: u64 = 8;
/// Maximum number of timings in a fit, which follows every checkpoint. Each card has an equal part.
const FITTED_MAX: usize = 2 * CARDS_MAX;
/// Duration beside which an attempt's last evaluation, saving and upload matter little.
const LONG_MS: f64 = 600_000.0;
/// Weight of a comparison by tokens per second, whose jobs may have had different data.
const TOKEN_WEIGHT: f64 = 0.25;
/// Weight of a time on a shared card, whose jobs need not have overlapped throughout.
const SHARED_WEIGHT: f64 = 0.1;
/// Spread that is assumed before attempts show their own, and the number of attempts that it counts as.
pub(crate) const SPREAD_ASSUMED: f64 = 0.25;
const SPREAD_WEIGHT: f64 = 2.0;
/// Margins of a cost that only similar work has shown, and of one that only other work has.
/// They are factors of 4 and 6, because the length of rows that have not run is unknown.
pub(crate) const MARGIN_SIMILAR: f64 = 1.4;
const MARGIN_OTHER: f64 = 1.8;
/// Least margin of a cost that was only timed on shared cards.
const MARGIN_SHARED: f64 = 0.4;

/// Returns the validation answers of a timed job; `None` if the job was removed.
type ValidationOf<'a> = &'a dyn Fn(JobId) -> Option<ValidationWork>;

/// Timings with their fit, which copies of the state share until the next timing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct FittedTimings {
    stored: CardTimings,
    #[serde(skip)]
    fit: Arc<OnceLock<SpeedFit>>,
}

impl PartialEq for FittedTimings {
    fn eq(&self, other: &Self) -> bool {
        self.stored == other.stored
    }
}

impl FittedTimings {
    pub(crate) fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    pub(crate) fn stored(&self) -> &CardTimings {
        &self.stored
    }

    pub(crate) fn fit(&self, validation_of: ValidationOf<'_>) -> &SpeedFit {
        self.fit.get_or_init(|| SpeedFit::of(&self.stored, validation_of))
    }

    pub(crate) fn apply(&mut self, card: u64, family: GpuFamily, change: TimingChange) {
        if matches!(change, TimingChange::Timed(_)) {
            self.fit = Arc::default();
        }
        self.stored.apply(card, family, change);
    }
}

/// Speed of a card or a GPU model.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FittedSpeed {
    pub(crate) speed: f64,
    /// Number of the group of cards with which it was compared. The largest group has 0.
    pub(crate) group: usize,
}

/// Cost of some work on a card of speed 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FittedCost {
    /// Milliseconds for 10⁶ parameters × most tokens.
    pub(crate) unit_ms: f64,
    /// Whether that is the time of steps without validation answers. It is not if their share is
    /// unknown, because all timed jobs were removed.
    pub(crate) lacks_validation: bool,
    pub(crate) start_ms: u64,
    pub(crate) spread: f64,
    pub(crate) margin: f64,
    /// Group of the cards that have run such work; `None` if none has.
    pub(crate) group: Option<usize>,
    /// Mean work of the timings.
    units: f64,
}

#[derive(Debug, Default)]
pub(crate) struct SpeedFit {
    pub(crate) cards: HashMap<u64, FittedSpeed>,
    /// Median card of each GPU model, in the largest group that has one.
    pub(crate) families: BTreeMap<GpuFamily, FittedSpeed>,
    /// Groups with their GPU models.
    pub(crate) members: BTreeSet<(usize, GpuFamily)>,
    same_work: BTreeMap<WorkKey, FittedCost>,
    similar_work: BTreeMap<WorkKey, FittedCost>,
    /// Cost of all work on text that generates nothing.
    pub(crate) any_text: Option<FittedCost>,
    /// Rows in the timings of that cost.
    text_rows: Option<RowLength>,
}

/// Timing with the position of its card.
#[derive(Clone, Copy)]
struct Weighted<'a> {
    card: usize,
    timing: &'a AttemptTiming,
    /// Its time as a multiple of that without validation answers, if its job still exists.
    validation_factor: Option<f64>,
    /// Weight by its age.
    weight: f64,
    /// The same for its time, which says less if it is short.
    time_weight: f64,
}

impl SpeedFit {
    fn of(stored: &CardTimings, validation_of: ValidationOf<'_>) -> Self {
        let cards = recent_cards(stored);
        let each = FITTED_MAX / cards.len().max(1);
        let mut all: Vec<Weighted<'_>> = cards
            .iter()
            .enumerate()
            .flat_map(|(at, it)| weighted(at, it.1, validation_of).take(each))
            .collect();
        discount_short(&mut all);
        let mut fit = Self::default();
        fit.add_cards(&cards, compare(cards.len(), &all));
        let speeds: Vec<FittedSpeed> = cards.iter().map(|(id, _)| fit.cards[id]).collect();
        let costs = |key: fn(WorkKey) -> WorkKey| -> BTreeMap<WorkKey, FittedCost> {
            let works = by_key(all.iter().map(|it| (key(it.timing.key), *it))).into_iter();
            works.filter_map(|(key, own)| Some((key, FittedCost::of(own, &speeds)?))).collect()
        };
        fit.same_work = costs(std::convert::identity);
        fit.similar_work = costs(WorkKey::on_any_data);
        let is_plain = |key: WorkKey| key.images.is_none() && key.text.online.is_none();
        let mut plain: Vec<_> = all.iter().copied().filter(|it| is_plain(it.timing.key)).collect();
        keep_comparable(&mut plain, &speeds);
        let rows: Vec<_> =
            plain.iter().map(|it| (it.timing, it.steps_ms(), it.time_weight)).collect();
        fit.text_rows = RowLength::of(&rows);
        fit.any_text = FittedCost::of(plain, &speeds).map(|it| FittedCost {
            spread: SPREAD_ASSUMED,
            margin: MARGIN_OTHER,
            group: None,
            ..it
        });
        fit
    }

    /// Puts all groups on one scale: by the GPU models that a larger group has too, else by
    /// parameters × tokens per second, else with equal fastest cards. The fastest of all gets 1.
    fn add_cards(&mut self, cards: &[(u64, &TimedCard)], comparison: Comparison) {
        let Comparison { ln_speeds, mut groups } = comparison;
        // The order of equal groups must not depend on which has reported last.
        groups.sort_by_key(|it| (Reverse(it.len()), it.iter().map(|at| cards[*at].0).min()));
        // Logarithm of the token rate at speed 1.
        let mut ln_scale: Option<f64> = None;
        for (group, members) in groups.iter().enumerate() {
            let known = members.iter().filter_map(|at| {
                Some((self.families.get(&cards[*at].1.family)?.speed.ln() - ln_speeds[*at], 1.0))
            });
            let fastest = members.iter().map(|at| ln_speeds[*at]).fold(f64::MIN, f64::max);
            let ln_rate = mean(members.iter().filter_map(|at| {
                let alone = cards[*at].1.latest.iter().filter(|it| it.others == 0);
                // Small models leave a card partly idle, so its best rate says most.
                let best = alone.filter_map(|it| it.token_rate).reduce(f64::max)?;
                Some((best.ln() - ln_speeds[*at], 1.0))
            }));
            let shift = mean(known).or_else(|| Some(ln_rate? - ln_scale?)).unwrap_or(-fastest);
            ln_scale = ln_scale.or_else(|| Some(ln_rate? - shift));
            let fitted = |at: usize| FittedSpeed { speed: (ln_speeds[at] + shift).exp(), group };
            self.cards.extend(members.iter().map(|at| (cards[*at].0, fitted(*at))));
            let models = by_key(members.iter().map(|at| (cards[*at].1.family, fitted(*at))));
            for (family, mut own) in models {
                own.sort_by(|a, b| a.speed.total_cmp(&b.speed));
                self.families.entry(family).or_insert(own[own.len() / 2]);
                self.members.insert((group, family));
            }
        }
        let fastest = self.cards.values().map(|it| it.speed).fold(0.0, f64::max);
        for fitted in self.cards.values_mut().chain(self.families.values_mut()) {
            fitted.speed /= fastest;
        }
    }

    /// Returns whether the state keeps no further card without forgetting one that counts.
    pub(crate) fn is_full(&self) -> bool {
        self.cards.len() >= CARDS_MAX
    }

    /// Returns the mean units of work in the timings of the same work.
    pub(crate) fn typical_units(&self, key: WorkKey) -> Option<f64> {
        Some(self.same_work.get(&key)?.units)
    }

    /// Returns the cost of work by the closest that has run: itself, the same on other data, a job of
    /// its kind in `finished`, whose timings are gone, or any work on text.
    pub(crate) fn cost(&self, key: WorkKey, finished: &ThroughputStats) -> Option<FittedCost> {
        let similar = || {
            let cost = self.similar_work.get(&key.on_any_data())?;
            Some(FittedCost { spread: SPREAD_ASSUMED, margin: MARGIN_SIMILAR, ..*cost })
        };
        let earlier = |(family, fitted): (&GpuFamily, &FittedSpeed)| {
            Some(FittedCost {
                unit_ms: finished.of_job(*family, key.job_key())?.unit_ms() * fitted.speed,
                lacks_validation: false,
                start_ms: 0,
                spread: SPREAD_ASSUMED,
                margin: MARGIN_SIMILAR,
                group: Some(fitted.group),
                units: 1.0,
            })
        };
        let timed = self.same_work.get(&key).copied().or_else(similar);
        let known = timed.or_else(|| self.families.iter().find_map(earlier));
        known.or_else(|| {
            let cost = self.any_text.filter(|_| key.images.is_none())?;
            // Generated answers are no rows of data.
            let rows = self.text_rows.filter(|_| key.text.online.is_none());
            let factor = rows.map_or(1.0, |it| it.cost_factor(key));
            Some(FittedCost { unit_ms: cost.unit_ms * factor, ..cost })
        })
    }

    /// Sets the speed of each kind of job on each GPU model that was compared: the mean of the tasks
    /// that share the kind. The start is left out, because it does not grow with the steps.
    pub(crate) fn summarize(&self, summary: &mut ThroughputStats) {
        let mut times = Vec::new();
        for (key, cost) in &self.similar_work {
            for (_, family) in self.members.iter().filter(|it| Some(it.0) == cost.group) {
                let unit_ms = cost.unit_ms / self.families[family].speed;
                times.push(((*family, key.job_key()), unit_ms.ln()));
            }
        }
        for ((family, job), tasks) in by_key(times.into_iter()) {
            let ln_unit_ms = tasks.iter().sum::<f64>() / tasks.len() as f64;
            summary.replace(family, job, Speed::of_unit_ms(ln_unit_ms.exp()));
        }
    }
}

/// Keeps the timings of the largest group that has any, and those on a shared card only if there
/// are no others. Returns whether they are shared, and their group.
fn keep_comparable(
    timings: &mut Vec<Weighted<'_>>,
    speeds: &[FittedSpeed],
) -> Option<(bool, usize)> {
    let rank = |it: &Weighted<'_>| (it.timing.others > 0, speeds[it.card].group);
    let best = timings.iter().map(rank).min()?;
    timings.retain(|it| rank(it) == best);
    Some(best)
}

impl FittedCost {
    /// Returns the cost by the [comparable](keep_comparable) timings.
    fn of(mut timings: Vec<Weighted<'_>>, speeds: &[FittedSpeed]) -> Option<Self> {
        // The timing of a removed job includes its validation answers, which the others are rid of.
        if timings.iter().any(|it| it.validation_factor.is_some_and(|factor| factor > 1.0)) {
            timings.retain(|it| it.validation_factor.is_some());
        }
        let (is_shared, group) = keep_comparable(&mut timings, speeds)?;
        let cost = |it: &Weighted<'_>| it.ln_unit_ms() + speeds[it.card].speed.ln();
        let ln_cost = mean(timings.iter().map(|it| (cost(it), it.time_weight)))?;
        let squares: f64 = timings.iter().map(|it| (cost(it) - ln_cost).powi(2)).sum();
        let freedom = timings.windows(2).filter(|pair| pair[0].card == pair[1].card).count() as f64;
        let assumed = SPREAD_WEIGHT * SPREAD_ASSUMED.powi(2);
        let spread = ((squares + assumed) / (freedom + SPREAD_WEIGHT)).sqrt();
        // A little more than the 80 % interval of a mean.
        let margin = 0.03 + 1.3 * spread / (timings.len() as f64).sqrt();
        let mut starts: Vec<u64> = timings.iter().map(|it| it.timing.start_ms).collect();
        starts.sort_unstable();
        Some(Self {
            unit_ms: ln_cost.exp(),
            lacks_validation: timings.iter().any(|it| it.validation_factor.is_some()),
            // The lower quartile leaves out the starts that fetched the base.
            start_ms: starts[(starts.len() - 1) / 4],
            spread,
            margin: if is_shared { margin.max(MARGIN_SHARED) } else { margin },
            group: Some(group),
            units: mean(timings.iter().map(|it| (it.timing.units, 1.0)))?,
        })
    }
}

impl Weighted<'_> {
    /// Returns the time without the share of validation answers.
    fn steps_ms(&self) -> f64 {
        self.timing.run_ms as f64 / self.validation_factor.unwrap_or(1.0)
    }

    /// Returns the logarithm of the milliseconds for a unit of work. Jobs on one card take turns.
    fn ln_unit_ms(&self) -> f64 {
        let timing = self.timing;
        (self.steps_ms() / timing.units / (f64::from(timing.others) + 1.0)).ln()
    }

    fn lap(&self, ln_time: f64, weight: f64) -> Lap {
        Lap { card: self.card, ln_time, weight }
    }
}

/// Returns the cards whose timings still count, the most recent first.
fn recent_cards(stored: &CardTimings) -> Vec<(u64, &TimedCard)> {
    let timed = stored.cards.iter().filter(|(_, card)| !card.latest.is_empty());
    let mut cards: Vec<(u64, &TimedCard)> = timed.map(|(id, card)| (*id, card)).collect();
    cards.sort_by_key(|(_, card)| Reverse(card.change));
    let newest_ms = cards.first().map_or(0, |(_, card)| card.latest[0].at_ms);
    let is_fresh = |card: &TimedCard| card.latest[0].at_ms.abs_diff(newest_ms) < STALE_MS;
    let changes = STALE_CHANGES * cards.iter().filter(|it| is_fresh(it.1)).count() as u64;
    cards.retain(|it| is_fresh(it.1) || stored.changes - it.1.change < changes);
    cards
}

/// Returns the timings of a card. Each newer one, and each day before the newest, halves the weight.
fn weighted<'a>(
    card: usize,
    timed: &'a TimedCard,
    validation_of: ValidationOf<'_>,
) -> impl Iterator<Item = Weighted<'a>> {
    timed.latest.iter().enumerate().map(move |(newer, timing)| {
        let days = (timed.latest[0].at_ms.abs_diff(timing.at_ms) / DAY_MS).min(16);
        let weight = 0.5_f64.powi(newer as i32 + days as i32);
        let validation_factor =
            validation_of(timing.attempt.0).map(|it| it.factor(timed.family.device));
        Weighted { card, timing, validation_factor, weight, time_weight: weight }
    })
}

/// Lowers the weight of short times beside longer runs of the same work. A fixed overhead distorts
/// them in inverse proportion to their length, but keeps runs of equal length in the right order.
fn discount_short(all: &mut [Weighted<'_>]) {
    for same in by_key(all.iter_mut().map(|it| (it.timing.key, it))).into_values() {
        let units_max = same.iter().map(|it| it.timing.units).fold(0.0, f64::max);
        for it in same {
            let length = (it.timing.run_ms as f64 / LONG_MS).max(it.timing.units / units_max);
            it.time_weight *= length.min(1.0).powi(2);
        }
    }
}

/// Compares cards by the attempts that had them alone: by the time of the same work, and by the
/// tokens per second of similar work. A card without such an attempt has only its shared times.
fn compare(cards: usize, all: &[Weighted<'_>]) -> Comparison {
    let alone = || all.iter().filter(|it| it.timing.others == 0);
    let timed_alone: BTreeSet<usize> = alone().map(|it| it.card).collect();
    let shared = all.iter().filter(|it| !timed_alone.contains(&it.card));
    let times = alone().map(|it| (it, 1.0)).chain(shared.map(|it| (it, SHARED_WEIGHT)));
    let by_time = by_key(
        times.map(|(it, weight)| (it.timing.key, it.lap(it.ln_unit_ms(), weight * it.time_weight))),
    );
    let by_tokens = by_key(alone().filter_map(|it| {
        let mut key = it.timing.key.on_any_data();
        key.text.length = Log2Bucket::of(0);
        Some((key, it.lap(-it.timing.token_rate?.ln(), TOKEN_WEIGHT * it.weight)))
    }));
    Comparison::of(cards, by_time.into_values().chain(by_tokens.into_values()).collect())
}

/// Returns the values of each key, in their order.
fn by_key<K: Ord, V>(items: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut map: BTreeMap<K, Vec<V>> = BTreeMap::new();
    for (key, value) in items {
        map.entry(key).or_default().push(value);
    }
    map
}
