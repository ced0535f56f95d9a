//! The latest timed attempts of each card. They are replicated, so the limits here belong to the
//! level of the log. All conclusions are drawn in [`super::speed_fit`], which any version may change.

use fleetune_shared::{Attempt, GpuFamily, JobId};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::work_kind::WorkKey;

/// Maximum number of cards. The one that has gone longest without a change is removed.
const CARDS_MAX: usize = 1024;
/// Maximum number of timings of a card, and of those with the same work.
const TIMINGS_MAX: usize = 16;
const SAME_WORK_MAX: usize = 4;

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
    /// The trainer's own figure at its end, in 10⁶ parameters × real tokens per second; above 0.
    pub(crate) token_rate: Option<f64>,
    /// Number of other jobs on the card.
    pub(crate) others: u32,
    /// Date of the report.
    pub(crate) at_ms: u64,
}

/// Fact that the leader has taken from a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum TimingChange {
    /// These attempts share the card.
    Shared(Vec<(JobId, Attempt)>),
    /// An attempt has made progress. This replaces its earlier timing.
    Timed(AttemptTiming),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TimedCard {
    pub(super) family: GpuFamily,
    /// Value of [`CardTimings::changes`] at its last change.
    pub(super) change: u64,
    /// Attempts that last shared it.
    shared: Vec<(JobId, Attempt)>,
    /// Newest first.
    pub(super) latest: Vec<AttemptTiming>,
}

/// Timings by the fingerprint of their card.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CardTimings {
    pub(super) cards: OrdMap<u64, TimedCard>,
    /// Number of changes so far.
    pub(super) changes: u64,
}

impl CardTimings {
    /// Returns the number of jobs with which an attempt has shared its card, even if they have ended.
    pub(crate) fn others(&self, card: u64, attempt: (JobId, Attempt)) -> u32 {
        let card = self.cards.get(&card).filter(|card| card.shared.contains(&attempt));
        card.map_or(0, |card| card.shared.len() as u32 - 1)
    }

    pub(super) fn apply(&mut self, card: u64, family: GpuFamily, change: TimingChange) {
        self.changes += 1;
        let card = self.cards.entry(card).or_default();
        (card.family, card.change) = (family, self.changes);
        match change {
            TimingChange::Shared(attempts) => card.shared = attempts,
            TimingChange::Timed(timing) => card.add(timing),
        }
        if self.cards.len() > CARDS_MAX {
            let oldest = self.cards.iter().min_by_key(|(_, card)| card.change).map(|(id, _)| *id);
            if let Some(oldest) = oldest {
                self.cards.remove(&oldest);
            }
        }
    }
}

impl TimedCard {
    fn add(&mut self, new: AttemptTiming) {
        let mut alike = 1;
        self.latest.retain(|old| {
            if (old.key, old.others == 0) != (new.key, new.others == 0) {
                return true;
            }
            alike += usize::from(old.attempt != new.attempt);
            old.attempt != new.attempt && alike <= SAME_WORK_MAX
        });
        self.latest.insert(0, new);
        self.latest.truncate(TIMINGS_MAX);
    }
}
