//! Costs of work, by the whole time of its attempts: with evaluations, scorers, checkpoints and stalls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::card_speeds::FittedSpeed;
use super::comparison::{by_key, mean};
use super::row_length::RowLength;
use super::timings::WeightedTiming;
use super::work_kind::WorkKey;

/// Longest restart that is assumed while every timed start may have downloaded the base.
pub(crate) const RESTART_MS_ASSUMED: u64 = 60_000;
/// Spread that is assumed before attempts show their own, and the number of attempts that it counts as.
pub(crate) const SPREAD_ASSUMED: f64 = 0.25;
const SPREAD_WEIGHT: f64 = 2.0;
/// Margins of a cost that only similar work has shown, and of one that only other work has.
/// They are factors of 4 and 6, because the length of rows that have not run is unknown.
pub(crate) const MARGIN_SIMILAR: f64 = 1.4;
const MARGIN_OTHER: f64 = 1.8;
/// Least margin of a cost that was only timed on shared cards.
const MARGIN_SHARED: f64 = 0.4;

/// Cost of some work on a card of speed 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FittedCost {
    /// Milliseconds for 10⁶ parameters × most tokens.
    pub(crate) unit_ms: f64,
    /// Whether that is the time of steps without validation answers. It is not if their share is
    /// unknown, because all timed jobs were removed.
    pub(crate) lacks_validation: bool,
    pub(crate) start_ms: u64,
    /// Start on an agent that certainly has the base and the data.
    pub(crate) restart_ms: u64,
    pub(crate) spread: f64,
    pub(crate) margin: f64,
    /// Group of the cards that have run such work; `None` if none has.
    pub(crate) group: Option<usize>,
    /// Mean work of the timings.
    units: f64,
}

#[derive(Debug, Default)]
pub(crate) struct WorkCosts {
    same_work: BTreeMap<WorkKey, FittedCost>,
    /// Costs by [`WorkKey::on_any_data`] and by [`WorkKey::of_any_task`].
    similar_work: BTreeMap<WorkKey, FittedCost>,
    /// Cost of all work on text. Work that generates answers counts only if no other was timed.
    pub(crate) any_text: Option<FittedCost>,
    /// Rows in the timings of that cost.
    text_rows: Option<RowLength>,
}

impl WorkCosts {
    /// Fits the costs to timings, whose cards have these `speeds`. The `earlier` timings are of other
    /// kinds of work, and count only for their own.
    pub(super) fn of<'a>(
        mut timings: Vec<WeightedTiming<'a>>,
        earlier: &[WeightedTiming<'a>],
        speeds: &[FittedSpeed],
    ) -> Self {
        let costs_by = |key_of: fn(WorkKey) -> WorkKey| {
            let works =
                by_key(timings.iter().chain(earlier).map(|it| (key_of(it.timing.key), *it)))
                    .into_iter();
            BTreeMap::from_iter(
                works.filter_map(|(key, own)| Some((key, FittedCost::of(own, speeds)?))),
            )
        };
        let (same_work, mut similar_work) = (costs_by(|key| key), costs_by(WorkKey::on_any_data));
        similar_work.extend(costs_by(WorkKey::of_any_task));
        timings.retain(|it| it.timing.key.images.is_none());
        let has_rows = timings.iter().any(|it| it.timing.key.text.online.is_none());
        timings.retain(|it| !has_rows || it.timing.key.text.online.is_none());
        keep_comparable(&mut timings, speeds);
        let text_rows = RowLength::of(&timings).filter(|_| has_rows);
        let any_text = FittedCost::of(timings, speeds).map(|it| FittedCost {
            spread: SPREAD_ASSUMED,
            margin: MARGIN_OTHER,
            group: None,
            ..it
        });
        Self { same_work, similar_work, any_text, text_rows }
    }

    /// Returns the costs of a [summary](Self::summary).
    pub(super) fn of_summary(costs: &[(WorkKey, FittedCost)]) -> Self {
        Self { similar_work: costs.iter().copied().collect(), ..Self::default() }
    }

    /// Returns the costs of steps on any data. Starts are left out, because they do not grow with the
    /// steps, and the amount of work, because it describes single jobs.
    pub(super) fn summary(&self) -> Vec<(WorkKey, FittedCost)> {
        let of_steps =
            |cost: FittedCost| FittedCost { start_ms: 0, restart_ms: 0, units: 0.0, ..cost };
        self.similar_work.iter().map(|(key, cost)| (*key, of_steps(*cost))).collect()
    }

    /// Returns the mean units of work in the timings of the same work.
    pub(crate) fn typical_units(&self, key: WorkKey) -> Option<f64> {
        Some(self.same_work.get(&key)?.units)
    }

    /// Returns the cost of work by the closest that has run: itself, the same on other data, either
    /// with the other arithmetic, another task of its kind, or any work on text.
    pub(crate) fn cost(&self, key: WorkKey) -> Option<FittedCost> {
        if let Some(cost) = self.same_work.get(&key) {
            return Some(*cost);
        }
        let (spread, margin) = (SPREAD_ASSUMED, MARGIN_SIMILAR);
        let other = key.with_int8(!key.int8);
        let similar = (self.similar_work.get(&key.on_any_data()))
            .or_else(|| self.same_work.get(&other))
            .or_else(|| self.similar_work.get(&other.on_any_data()))
            .or_else(|| self.similar_work.get(&key.of_any_task()));
        if let Some(cost) = similar {
            return Some(FittedCost { spread, margin, ..*cost });
        }
        let cost = self.any_text.filter(|_| key.images.is_none())?;
        // Generated answers are no rows of data.
        let rows = self.text_rows.filter(|_| key.text.online.is_none());
        let factor = rows.map_or(1.0, |it| it.cost_factor(key));
        Some(FittedCost { unit_ms: cost.unit_ms * factor, ..cost })
    }
}

impl FittedCost {
    /// Returns the cost by the [comparable](keep_comparable) timings.
    fn of(mut timings: Vec<WeightedTiming<'_>>, speeds: &[FittedSpeed]) -> Option<Self> {
        // The timing of a removed job includes its validation answers, which the others are rid of.
        if timings.iter().any(|it| it.validation_factor.is_some_and(|factor| factor > 1.0)) {
            timings.retain(|it| it.validation_factor.is_some());
        }
        let (is_shared, group) = keep_comparable(&mut timings, speeds)?;
        let cost = |it: &WeightedTiming<'_>| it.ln_unit_ms() + speeds[it.card].speed.ln();
        let ln_cost = mean(timings.iter().map(|it| (cost(it), it.weight)))?;
        let squares: f64 = timings.iter().map(|it| (cost(it) - ln_cost).powi(2)).sum();
        // A card's first timing has gone into its speed, so only the further ones show a spread.
        let further = timings.windows(2).filter(|pair| pair[0].card == pair[1].card).count() as f64;
        let assumed = SPREAD_WEIGHT * SPREAD_ASSUMED.powi(2);
        let spread = ((squares + assumed) / (further + SPREAD_WEIGHT)).sqrt();
        // A little more than the 80 % interval of a mean.
        let margin = 0.03 + 1.3 * spread / (timings.len() as f64).sqrt();
        let mut starts: Vec<u64> = timings.iter().map(|it| it.timing.start_ms).collect();
        starts.sort_unstable();
        // The lower quartile leaves out the starts that fetched the base, unless most of them did.
        let start_ms = starts[(starts.len() - 1) / 4];
        let restarts = timings.iter().filter(|it| it.is_repeat).map(|it| it.timing.start_ms);
        Some(Self {
            unit_ms: ln_cost.exp(),
            lacks_validation: timings.iter().any(|it| it.validation_factor.is_some()),
            start_ms,
            restart_ms: start_ms.min(restarts.min().unwrap_or(RESTART_MS_ASSUMED)),
            spread,
            margin: if is_shared { margin.max(MARGIN_SHARED) } else { margin },
            group: Some(group),
            units: mean(timings.iter().map(|it| (it.timing.units, 1.0)))?,
        })
    }
}

/// Keeps the timings of the largest group that has any, and those on a shared card, with streamed
/// blocks or in INT8 only if there are no others. Returns whether they are shared, and their group.
fn keep_comparable(
    timings: &mut Vec<WeightedTiming<'_>>,
    speeds: &[FittedSpeed],
) -> Option<(bool, usize)> {
    let rank = |it: &WeightedTiming<'_>| {
        (
            it.timing.others > 0,
            it.timing.slowdown.is_some(),
            speeds[it.card].group,
            it.timing.key.int8,
        )
    };
    let best @ (is_shared, _, group, _) = timings.iter().map(rank).min()?;
    timings.retain(|it| rank(it) == best);
    Some((is_shared, group))
}
