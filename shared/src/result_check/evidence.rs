//! Binomial tests of scores on few rows. Each test errs for at most one in ten results of the quality that it names.

use std::ops::Add;

use fleetune_analysis::statistics::{chance_of_at_least, chance_of_at_most};

/// Highest chance of each wrong finding.
const ERROR_MAX: f64 = 0.1;
/// A good result closes this share of the gap between a baseline and a perfect score. It thus ranks 65 % of pairs
/// rightly, where chance ranks 50 %.
const GOOD_GAIN: f64 = 0.3;
/// Shares of faulty answers of a good and of a bad model.
const GOOD_FAULTS: f64 = 0.05;
const BAD_FAULTS: f64 = 0.25;
/// One of this many answers may be faulty, however many there are.
const ANSWERS_PER_FAULT: usize = 10;

/// Outcome of a test, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Good,
    /// The rows are too few to tell.
    Doubt,
    Bad,
}

/// Sum of the scores of some rows, each from 0 to 1.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) right: f64,
    pub(super) rows: f64,
}

impl Tally {
    pub(super) fn of(scores: impl IntoIterator<Item = f64>) -> Self {
        scores.into_iter().fold(Self::default(), |sum, right| sum + Self { right, rows: 1.0 })
    }

    pub(super) fn with_mean(mean: f64, rows: f64) -> Self {
        Self { right: mean * rows, rows }
    }

    /// Returns the mean score, or 0 without rows.
    pub(super) fn mean(self) -> f64 {
        if self.rows > 0.0 { self.right / self.rows } else { 0.0 }
    }

    /// Returns `Good` if a model that scores `baseline` would rarely do as well, and else `Bad` if a good
    /// model would rarely do as badly. Scores between 0 and 1 vary less than the 0 and 1 that are assumed here.
    pub(super) fn against(self, baseline: f64) -> Finding {
        let Self { right, rows } = self;
        let good = baseline + GOOD_GAIN * (1.0 - baseline);
        if chance_of_at_least(right, rows, baseline) <= ERROR_MAX {
            Finding::Good
        } else if chance_of_at_most(right, rows, good) <= ERROR_MAX {
            Finding::Bad
        } else {
            Finding::Doubt
        }
    }
}

impl Add for Tally {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { right: self.right + other.right, rows: self.rows + other.rows }
    }
}

/// Judges the number of `faulty` answers among `all`. Ten answers are good with no fault and bad with three, and
/// thirty leave no doubt.
pub(super) fn of_faults(faulty: usize, all: usize) -> Finding {
    let is_frequent = faulty * ANSWERS_PER_FAULT > all;
    let (faulty, all) = (faulty as f64, all as f64);
    // A run may look twice, after ten answers and after all.
    if is_frequent && chance_of_at_least(faulty, all, GOOD_FAULTS) <= ERROR_MAX / 2.0 + f64::EPSILON
    {
        Finding::Bad
    } else if chance_of_at_most(faulty, all, BAD_FAULTS) <= ERROR_MAX {
        Finding::Good
    } else {
        Finding::Doubt
    }
}
