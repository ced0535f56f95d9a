//! Choice and weights of the stored timings, from which [`CardSpeeds`] and [`WorkCosts`] are fitted.
//! A fit is never stored or hashed, so any version may change it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use fleetune_shared::{GpuFamily, JobId};
use serde::{Deserialize, Serialize};

use super::card_speeds::CardSpeeds;
use super::comparison::by_key;
use super::timings::{
    AttemptTiming, CARDS_MAX, CardTimings, TimedCard, TimingChange, WeightedTiming,
};
use super::work_costs::WorkCosts;
use super::work_kind::WorkKind;

const DAY_MS: u64 = 86_400_000;
/// Duration beside which the first seconds and the last save of an attempt matter little.
const LONG_MS: f64 = 600_000.0;
/// A card is forgotten once its timings are this much older than the fleet's newest, and the fleet
/// has had this many timings for each card. So idle days alone forget nothing.
const STALE_MS: u64 = 3 * DAY_MS;
const STALE_CHANGES: u64 = 8;
/// Maximum number of timings in a fit, which follows every checkpoint. Each card has an equal part.
const FITTED_MAX: usize = 2 * CARDS_MAX;

/// Returns the work of a timed job; `None` if the job was removed.
type WorkOf<'a> = &'a dyn Fn(JobId) -> Option<WorkKind>;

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

    pub(crate) fn fit(&self, work_of: WorkOf<'_>) -> &SpeedFit {
        self.fit.get_or_init(|| SpeedFit::of(&self.stored, work_of, &[]))
    }

    /// Replaces the fit until the next timing.
    pub(crate) fn set_fit(&mut self, fit: SpeedFit) {
        self.fit = Arc::new(fit.into());
    }

    pub(crate) fn apply(
        &mut self,
        card: u64,
        family: GpuFamily,
        change: TimingChange,
        keeps_kinds: bool,
    ) {
        if matches!(change, TimingChange::Timed(_)) {
            self.fit = Arc::default();
        }
        self.stored.apply(card, family, change, keeps_kinds);
    }
}

#[derive(Debug)]
pub(crate) struct SpeedFit {
    pub(crate) speeds: CardSpeeds,
    pub(crate) costs: WorkCosts,
}

impl SpeedFit {
    /// Fits the timings. A simulation may give the `known` speeds of some cards.
    pub(crate) fn of(
        stored: &CardTimings,
        work_of: WorkOf<'_>,
        known: &[(u64, GpuFamily, f64)],
    ) -> Self {
        let cards = recent_cards(stored);
        let part = FITTED_MAX / cards.len().max(1);
        let mut timings = Vec::new();
        for (position, (_, card)) in cards.iter().enumerate() {
            // Timings whose steps wait say little, and so must not age the others.
            let mut newer = [0, 0];
            for (at, timing) in card.latest.iter().enumerate().take(part) {
                // Each newer timing of the card, and each day before its newest, halves the weight.
                let days = (card.latest[0].at_ms.abs_diff(timing.at_ms) / DAY_MS).min(16);
                let newer = &mut newer[usize::from(timing.has_waiting_steps())];
                let weight = 0.5_f64.powi(*newer + days as i32);
                *newer += 1;
                let is_repeat = card.latest[at + 1..].iter().any(|it| it.key == timing.key);
                let single = single_timing(position, card, timing, work_of);
                timings.push(WeightedTiming { weight, is_repeat, ..single });
            }
        }
        discount_short(&mut timings);
        let mut speeds = CardSpeeds::of(&cards, &timings, stored.changes);
        speeds.replace(known);
        let by_position: Vec<_> = cards.iter().map(|(id, _)| speeds.cards[id]).collect();
        let earlier = of_other_kinds(&cards, part, &timings, work_of);
        Self { costs: WorkCosts::of(timings, &earlier, &by_position), speeds }
    }
}

/// Returns a timing of the card at `position`, with full weight and as the first of its work.
fn single_timing<'a>(
    position: usize,
    card: &TimedCard,
    timing: &'a AttemptTiming,
    work_of: WorkOf<'_>,
) -> WeightedTiming<'a> {
    let work = work_of(timing.attempt.0);
    WeightedTiming {
        card: position,
        timing,
        weight: 1.0,
        validation_factor: work.map(|it| it.validation.factor(card.family.device)),
        rewards: work.and_then(|it| it.rewards),
        is_repeat: false,
    }
}

/// Returns the newest timing of each kind of work that is not among the `fitted` ones, which are the
/// first `part` of each card.
fn of_other_kinds<'a>(
    cards: &[(u64, &'a TimedCard)],
    part: usize,
    fitted: &[WeightedTiming<'_>],
    work_of: WorkOf<'_>,
) -> Vec<WeightedTiming<'a>> {
    let mut kinds = BTreeSet::from_iter(fitted.iter().map(|it| it.timing.key.of_any_task()));
    let mut others = Vec::new();
    for (position, &(_, card)) in cards.iter().enumerate() {
        let unfitted = card.latest.iter().skip(part).chain(&card.earlier_kinds);
        let unknown = unfitted.filter(|it| !kinds.contains(&it.key.of_any_task()));
        others.extend(unknown.map(|it| (position, card, it)));
    }
    others.sort_by_key(|(.., it)| Reverse(it.at_ms));
    others.retain(|(.., it)| kinds.insert(it.key.of_any_task()));
    others.into_iter().map(|(at, card, it)| single_timing(at, card, it, work_of)).collect()
}

/// Lowers the weight of short times beside longer runs of the same work: a run of one minute beside
/// one of ten has a hundredth of its weight. The last save distorts a short time, and a card that
/// throttles has its full speed at first.
fn discount_short(timings: &mut [WeightedTiming<'_>]) {
    for same in by_key(timings.iter_mut().map(|it| (it.timing.key, it))).into_values() {
        let units_max = same.iter().map(|it| it.timing.units).fold(0.0, f64::max);
        for it in same {
            let length = (it.timing.run_ms as f64 / LONG_MS).max(it.timing.units / units_max);
            it.weight *= length.min(1.0).powi(2);
        }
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
