//! A result's score beside one that needs no training.

use super::evidence::{Finding, Tally};

/// Score that needs no training.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    /// Words for it after "better than".
    pub(super) name: &'static str,
    pub(super) value: f64,
    /// The score that a result must beat. It is below `value` if that was measured on few rows.
    pub(super) sure: f64,
}

impl Baseline {
    pub(super) const START: &str = "the weights that it began with";

    pub(super) fn exact(name: &'static str, value: f64) -> Self {
        Self { name, value, sure: value }
    }

    /// Returns the baseline of the initial weights. Five right answers of five count as five of six.
    pub(super) fn of_start(tally: Tally) -> Self {
        Self { name: Self::START, value: tally.mean(), sure: tally.right / (tally.rows + 1.0) }
    }

    pub(super) fn or_higher(self, other: Self) -> Self {
        if other.sure > self.sure { other } else { self }
    }
}

/// Finding about one score.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    pub(super) finding: Finding,
    pub(super) score: String,
    pub(super) tally: Tally,
    pub(super) baseline: Baseline,
    /// Whether it is a share, and above the baseline's. It can then still be too low for a good result.
    pub(super) is_ahead: bool,
}

impl Comparison {
    /// Compares a score from 0 to 1. A perfect score passes even if the baseline is perfect too.
    pub(super) fn of(score: &str, tally: Tally, baseline: Baseline) -> Self {
        let is_perfect = tally.mean() >= 1.0 && baseline.value >= 1.0;
        let finding = if is_perfect { Finding::Good } else { tally.against(baseline.sure) };
        Self {
            finding,
            score: score.into(),
            tally,
            baseline,
            is_ahead: tally.mean() > baseline.value,
        }
    }

    /// Returns the comparison on held-out rows. If these leave doubt, the one `with_trained` rows counts if it is
    /// bad: a model that fails on its training rows fails on others, but success there may be memorisation.
    pub(super) fn or_if_bad(
        held_out: Option<Self>,
        with_trained: impl FnOnce() -> Option<Self>,
    ) -> Option<Self> {
        match held_out {
            Some(sure) if sure.finding != Finding::Doubt => Some(sure),
            doubt => with_trained().filter(|it| it.finding == Finding::Bad).or(doubt),
        }
    }

    /// Returns the first half of a warning; `None` unless the result is bad.
    pub(super) fn fault(&self) -> Option<String> {
        let Self { score, tally, baseline: Baseline { name, value, .. }, .. } = self;
        let how = if self.is_ahead { "hardly" } else { "no" };
        // A mean of an unknown number of rows counts as one.
        let rows =
            if tally.rows > 1.0 { format!(" on {:.0} rows", tally.rows) } else { String::new() };
        (self.finding == Finding::Bad).then(|| {
            format!(
                "the result is {how} better than {name}: {score} {:.4}{rows}, against {value:.4}",
                tally.mean()
            )
        })
    }

    /// Returns a note if the rows leave doubt.
    pub(super) fn doubt(&self) -> Option<String> {
        let Self { score, tally, baseline: Baseline { name, value, .. }, .. } = self;
        (self.finding == Finding::Doubt).then(|| {
            format!(
                "too few held-out rows ({:.0}) to tell whether the result is better than {name}: \
                 {score} {:.4}, against {value:.4}; test it on more rows",
                tally.rows,
                tally.mean()
            )
        })
    }
}
