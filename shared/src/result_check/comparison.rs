//! A result's score beside one that needs no training.

use std::fmt;

use fleetune_analysis::baseline::{COMMONEST_ANSWER, COPIED_QUESTION};

use super::evidence::{Finding, Tally};

/// Way to answer without training. It is displayed as the words after "better than".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Untrained {
    Start,
    Chance,
    CopiedQuestion,
    CommonestAnswer,
    CommonestChoice,
}

impl Untrained {
    /// Returns the trivial answer that has this name in the analysis.
    pub(super) fn trivial(name: &str) -> Self {
        match name {
            COPIED_QUESTION => Self::CopiedQuestion,
            COMMONEST_ANSWER => Self::CommonestAnswer,
            _ => Self::CommonestChoice,
        }
    }
}

impl fmt::Display for Untrained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Start => "the weights that it began with",
            Self::Chance => "chance",
            Self::CopiedQuestion => "a copy of the question",
            Self::CommonestAnswer => "always giving the commonest answer",
            Self::CommonestChoice => "always taking the commonest choice",
        })
    }
}

/// Score that needs no training.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    pub(super) source: Untrained,
    pub(super) value: f64,
    /// The score that a result must beat. It is below `value` if that was measured on few rows.
    pub(super) sure: f64,
    /// Number of the rows on which it was measured, unless these are the rows of the result.
    rows: Option<f64>,
}

impl Baseline {
    pub(super) fn exact(source: Untrained, value: f64) -> Self {
        Self { source, value, sure: value, rows: None }
    }

    /// Returns the baseline of the initial weights. Five right answers of five count as five of six.
    pub(super) fn of_start(tally: Tally) -> Self {
        Self {
            source: Untrained::Start,
            value: tally.mean(),
            sure: tally.right / (tally.rows + 1.0),
            rows: Some(tally.rows).filter(|rows| *rows > 0.0),
        }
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
    /// Whether the result is a classifier that mostly answers with labels, and is right in only one class.
    pub(super) finds_one_class: bool,
    /// Whether the run has trained on some of the rows of `tally`.
    has_training_rows: bool,
}

impl Comparison {
    /// Compares a score from 0 to 1. A perfect score passes even if the baseline is perfect too.
    pub(super) fn of(score: &str, tally: Tally, baseline: Baseline) -> Self {
        let is_perfect = tally.mean() >= 1.0 && baseline.value >= 1.0;
        let finding = if is_perfect { Finding::Good } else { tally.against(baseline.sure) };
        Self {
            is_ahead: tally.mean() > baseline.value,
            ..Self::found(finding, score, tally, baseline)
        }
    }

    /// Returns a comparison whose finding follows from another rule.
    pub(super) fn found(finding: Finding, score: &str, tally: Tally, baseline: Baseline) -> Self {
        Self {
            finding,
            score: score.into(),
            tally,
            baseline,
            is_ahead: false,
            finds_one_class: false,
            has_training_rows: false,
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
            doubt => {
                let bad = with_trained().filter(|it| it.finding == Finding::Bad);
                bad.map(|it| Self { has_training_rows: true, ..it }).or(doubt)
            }
        }
    }

    /// Returns the first half of a warning; `None` unless the result is bad.
    pub(super) fn fault(&self) -> Option<String> {
        let Self { score, tally, baseline: Baseline { source, value, .. }, .. } = self;
        let how = if self.is_ahead { "hardly" } else { "no" };
        // A mean of an unknown number of rows counts as one.
        let rows =
            if tally.rows > 1.0 { format!(" on {:.0} rows", tally.rows) } else { String::new() };
        let which = if self.has_training_rows { " that include training rows" } else { "" };
        let other_rows = self.baseline.rows.filter(|rows| *rows != tally.rows);
        let other_rows = other_rows.map(|rows| format!(" on {rows:.0} rows")).unwrap_or_default();
        (self.finding == Finding::Bad).then(|| {
            format!(
                "the result is {how} better than {source}: {score} {:.4}{rows}{which}, against \
                 {value:.4}{other_rows}",
                tally.mean()
            )
        })
    }

    /// Returns a note if the rows leave doubt.
    pub(super) fn doubt(&self) -> Option<String> {
        let Self { score, tally, baseline: Baseline { source, value, .. }, .. } = self;
        (self.finding == Finding::Doubt).then(|| {
            format!(
                "too few held-out rows ({:.0}) to tell whether the result is better than {source}: \
                 {score} {:.4}, against {value:.4}; test it on more rows",
                tally.rows,
                tally.mean()
            )
        })
    }
}
