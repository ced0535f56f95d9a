//! The latest timed attempts of each card. They are replicated, so the limits here belong to the
//! protocol number. All conclusions are drawn in [`super::speed_fit`], which any version may change.

use fleetune_shared::{Attempt, GpuFamily, JobId};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::work_kind::WorkKey;

/// Maximum number of timed cards, and separately of shared ones. The oldest entry is removed.
pub(crate) const CARDS_MAX: usize = 1024;
/// Maximum number of timings of a card, and of those with the same work.
const TIMINGS_MAX: usize = 16;
const SAME_WORK_MAX: usize = 4;
/// Maximum number of further kinds of work, of which a card keeps one timing each.
const KINDS_MAX: usize = 16;

/// Time that an attempt has taken for some steps.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AttemptTiming {
    pub(crate) attempt: (JobId, Attempt),
    pub(crate) key: WorkKey,
    /// Work of the steps, in 10⁶ parameters × most tokens; above 0.
    pub(crate) units: f64,
    /// Duration of the steps, with their evaluations and checkpoints; above 0.
    pub(crate) run_ms: u64,
    /// Time from the reservation to the first step.
    pub(crate) start_ms: u64,
    /// Speed of the steps by the trainer's clock, in 10⁶ parameters × real tokens per second; above
    /// 0. It is their median. Version 0.6.0 took the mean, or one step.
    pub(crate) token_rate: Option<f64>,
    /// Number of other jobs on the card.
    pub(crate) others: u32,
    /// Date of the report.
    pub(crate) at_ms: u64,
    /// If the attempt streams blocks: the predicted factor by which their copies lengthen `run_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) slowdown: Option<f64>,
}

impl AttemptTiming {
    /// Returns the number of jobs that took turns on the card.
    pub(super) fn sharers(&self) -> f64 {
        f64::from(self.others) + 1.0
    }

    /// Returns the speed of the steps, unless it includes the copies of streamed blocks.
    pub(super) fn resident_token_rate(&self) -> Option<f64> {
        self.token_rate.filter(|_| self.slowdown.is_none())
    }

    /// Returns whether the steps include time that is not the card's: other jobs' turns, rewards, or
    /// the copies of streamed blocks.
    pub(super) fn has_waiting_steps(&self) -> bool {
        self.others > 0 || self.key.text.online.is_some() || self.slowdown.is_some()
    }
}

/// Timing as a fit reads it.
#[derive(Clone, Copy)]
pub(super) struct WeightedTiming<'a> {
    /// Position of its card among those of the fit.
    pub(super) card: usize,
    pub(super) timing: &'a AttemptTiming,
    pub(super) weight: f64,
    /// Its time as a multiple of that without validation answers, if its job still exists.
    pub(super) validation_factor: Option<f64>,
    /// Fingerprint of its rewards, if its job has any and still exists.
    pub(super) rewards: Option<u64>,
    /// Whether the card had run the same work before, so that this start downloaded no base.
    pub(super) is_repeat: bool,
}

impl WeightedTiming<'_> {
    /// Returns the time without the share of validation answers and of streamed blocks.
    pub(super) fn steps_ms(&self) -> f64 {
        let factor = self.validation_factor.unwrap_or(1.0) * self.timing.slowdown.unwrap_or(1.0);
        self.timing.run_ms as f64 / factor
    }

    /// Returns the logarithm of the milliseconds for a unit of work, alone on the card.
    pub(super) fn ln_unit_ms(&self) -> f64 {
        (self.steps_ms() / self.timing.units / self.timing.sharers()).ln()
    }
}

/// Fact that the leader has taken from a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum TimingChange {
    /// These attempts share the card.
    Shared(Vec<(JobId, Attempt)>),
    /// An attempt that shared the card has it alone since this step and time.
    Alone { attempt: (JobId, Attempt), since: (u64, u64) },
    /// An attempt has made progress. This replaces its earlier timing.
    Timed(AttemptTiming),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TimedCard {
    pub(super) family: GpuFamily,
    /// Value of [`CardTimings::changes`] at its last timing.
    pub(super) change: u64,
    /// Newest first.
    pub(super) latest: Vec<AttemptTiming>,
    /// The newest timing of each [kind](WorkKey::of_any_task) that `latest` has lost, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier_kinds: Vec<AttemptTiming>,
}

/// Attempts that last shared a card, even if some have ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sharing {
    pub(crate) attempts: Vec<(JobId, Attempt)>,
    /// Step and time since which the only one of them has had the card alone.
    pub(crate) alone_since: Option<(u64, u64)>,
}

/// Timings by the fingerprint of their card.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CardTimings {
    pub(super) cards: OrdMap<u64, TimedCard>,
    shared: OrdMap<u64, Sharing>,
    /// Number of timings so far.
    pub(super) changes: u64,
}

impl CardTimings {
    pub(super) fn is_empty(&self) -> bool {
        self.cards.is_empty() && self.shared.is_empty()
    }

    /// Returns the record of an attempt that has shared its card.
    pub(crate) fn sharing(&self, card: u64, attempt: (JobId, Attempt)) -> Option<&Sharing> {
        self.shared.get(&card).filter(|it| it.attempts.contains(&attempt))
    }

    /// Returns the latest timing of an attempt.
    pub(crate) fn latest(&self, card: u64, attempt: (JobId, Attempt)) -> Option<&AttemptTiming> {
        self.cards.get(&card)?.latest.iter().find(|it| it.attempt == attempt)
    }

    /// Applies a change. Unless it `keeps_kinds`, a displaced timing is lost.
    pub(super) fn apply(
        &mut self,
        card: u64,
        family: GpuFamily,
        change: TimingChange,
        keeps_kinds: bool,
    ) {
        match change {
            TimingChange::Shared(attempts) => {
                self.shared.insert(card, Sharing { attempts, alone_since: None });
            }
            TimingChange::Alone { attempt, since } => {
                self.shared
                    .insert(card, Sharing { attempts: vec![attempt], alone_since: Some(since) });
            }
            TimingChange::Timed(timing) => {
                self.changes += 1;
                let card = self.cards.entry(card).or_default();
                (card.family, card.change) = (family, self.changes);
                if let Some(displaced) = card.add(timing).filter(|_| keeps_kinds) {
                    card.keep_kind(displaced);
                }
            }
        }
        trim(&mut self.cards, |it| it.change);
        trim(&mut self.shared, |it| it.attempts.iter().map(|(job, _)| *job).max());
    }
}

/// Removes the card that is first in `order`, if there is one too many.
fn trim<V: Clone, K: Ord>(cards: &mut OrdMap<u64, V>, order: impl Fn(&V) -> K) {
    if cards.len() > CARDS_MAX {
        let first = cards.iter().min_by_key(|it| order(it.1)).map(|(id, _)| *id);
        if let Some(first) = first {
            cards.remove(&first);
        }
    }
}

impl TimedCard {
    /// Adds a timing, and returns the oldest if there is no room for it any more.
    fn add(&mut self, new: AttemptTiming) -> Option<AttemptTiming> {
        let mut alike = 1;
        self.latest.retain(|old| {
            if (old.key, old.others == 0) != (new.key, new.others == 0) {
                return true;
            }
            alike += usize::from(old.attempt != new.attempt);
            old.attempt != new.attempt && alike <= SAME_WORK_MAX
        });
        self.latest.insert(0, new);
        self.earlier_kinds.retain(|old| old.key.of_any_task() != new.key.of_any_task());
        let displaced = self.latest.get(TIMINGS_MAX).copied();
        self.latest.truncate(TIMINGS_MAX);
        displaced
    }

    /// Keeps a displaced timing if it was the last of its kind.
    fn keep_kind(&mut self, displaced: AttemptTiming) {
        if self.latest.iter().all(|it| it.key.of_any_task() != displaced.key.of_any_task()) {
            self.earlier_kinds.insert(0, displaced);
            self.earlier_kinds.truncate(KINDS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_cards_are_bounded_and_displace_no_timed_one() {
        let mut timings = CardTimings::default();
        timings.cards.insert(0, TimedCard::default());
        for card in 1..=1_030 {
            let attempts = vec![(JobId(card), Attempt(1))];
            timings.apply(card, GpuFamily::default(), TimingChange::Shared(attempts), true);
        }
        assert_eq!((timings.cards.len(), timings.changes), (1, 0));
        assert!(timings.shared.keys().copied().eq(7..=1_030));
    }
}
