//! The gate of an alias: what it demands of a new version, its evidence and its outcome.
//!
//! ```text
//!   GateJobs ──the leader──▶ GateDecision ──the state──▶ Promotion
//! ```
//!
//! The candidate is the version that is to get the alias, and the incumbent is the one that has it.
//! `fleetune_scheduler::registry::gate` has the rule.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::JobId;
use crate::main_score::MainScore;
use crate::model_names::Alias;
use crate::recipe::SweepGoal;

/// Most files on which one promotion is tested.
pub const GATE_TESTS_MAX: usize = 8;

/// Condition that a candidate must meet on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GateDemand {
    /// A gain beyond the noise.
    Better,
    /// At most a small loss, which is within the noise.
    NoWorse,
    /// At most a loss within the noise. A registering stage without a gate demands this.
    NotKnownWorse,
}

/// Direction in which one score improves. A file of answers does not say that, but a recipe can.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScoreGoal {
    /// The score.
    pub score: MainScore,
    /// Its direction.
    pub direction: SweepGoal,
}

/// Evaluation jobs of both versions on one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GateJobs {
    /// Condition on that file.
    pub demand: GateDemand,
    /// Evaluation of the candidate.
    pub candidate: JobId,
    /// Evaluation of the incumbent.
    pub incumbent: JobId,
    /// Direction of a score, by the recipe that the scorers come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<ScoreGoal>,
}

/// Finding of a gate on one file. Every user of the fleet may read it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GateTest {
    /// Name of the file.
    pub data: String,
    /// `better` or `no_worse`; `not_known_worse` for a registering stage without a gate.
    #[schemars(with = "String")]
    pub demand: GateDemand,
    /// Whether the candidate has met that demand.
    pub passed: bool,
    /// Evaluation job of the version that is to get the alias.
    pub candidate: JobId,
    /// Evaluation job of the version that had the alias.
    pub incumbent: JobId,
    /// Difference in the main score; `null` if the evaluations cannot be compared.
    pub change: Option<ScoreChange>,
    /// Why they cannot be compared, or `null`.
    pub obstacle: Option<String>,
}

/// Difference between two versions in one score.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScoreChange {
    /// Name of the score.
    pub score: String,
    /// `maximize` if higher values count as better, and else `minimize`.
    #[schemars(with = "String")]
    pub direction: SweepGoal,
    /// Its value for the incumbent, on the rows that are scored for both. Without stored answers, each
    /// version has the value of all its rows.
    pub before: f64,
    /// The same for the candidate.
    pub after: f64,
    /// Improvement on those rows. It is negative for a loss, whichever end of the scale is the better one.
    pub gain: f64,
    /// Number of those rows.
    pub rows: u64,
    /// One-sided p-value of that gain or loss; `null` if only the scores are stored, and no answers.
    pub p_value: Option<f64>,
}

/// The leader's findings about a move of an alias.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GateDecision {
    /// The alias.
    pub alias: Alias,
    /// Number of the incumbent; `None` if the alias did not exist. The findings hold only for it.
    pub from: Option<u64>,
    /// Finding on each file.
    pub tests: Vec<GateTest>,
}

/// What became of an alias at its gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionOutcome {
    /// It has moved to the candidate.
    Promoted,
    /// It stood for the candidate already.
    Unchanged,
    /// It stays, because the candidate has failed a test.
    Rejected,
    /// It stays, because it no longer stands for the version that was tested.
    AliasMoved,
}

/// Attempt to move an alias through its gate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Promotion {
    /// The alias.
    #[schemars(with = "String")]
    pub alias: Alias,
    /// Number of its version when the tests began; `null` if the alias did not exist.
    pub from: Option<u64>,
    /// Number of the candidate.
    pub to: u64,
    /// `promoted`; `unchanged` if the candidate had the alias already; `rejected` if it has failed a
    /// test; or `alias_moved` if somebody has moved the alias meanwhile.
    #[schemars(with = "String")]
    pub outcome: PromotionOutcome,
    /// Finding on each file.
    pub tests: Vec<GateTest>,
}

impl Promotion {
    /// Returns the outcome of a decision about the version `to`, while the alias stands for `current`.
    #[must_use]
    pub fn of(decision: GateDecision, to: u64, current: Option<u64>) -> Self {
        let GateDecision { alias, from, mut tests } = decision;
        // A pipeline learns only after its tests that its result is the incumbent.
        if from == Some(to) {
            tests.clear();
        }
        let outcome = if current == Some(to) {
            PromotionOutcome::Unchanged
        } else if current != from {
            PromotionOutcome::AliasMoved
        } else if tests.iter().all(|test| test.passed) {
            PromotionOutcome::Promoted
        } else {
            PromotionOutcome::Rejected
        };
        Self { alias, from, to, outcome, tests }
    }

    /// Returns whether the candidate has the alias afterwards.
    #[must_use]
    pub fn has_alias(&self) -> bool {
        matches!(self.outcome, PromotionOutcome::Promoted | PromotionOutcome::Unchanged)
    }

    /// Returns the outcome in words, without the tests.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { alias, to, .. } = self;
        match (self.outcome, self.from) {
            (PromotionOutcome::Promoted, Some(from)) => {
                format!("promoted: `{alias}` has moved from version {from} to {to}")
            }
            (PromotionOutcome::Promoted, None) => {
                format!("promoted: `{alias}` is new, so version {to} has no rival")
            }
            (PromotionOutcome::Unchanged, _) => format!("`{alias}` is version {to} already"),
            (PromotionOutcome::Rejected, Some(from)) => {
                format!("not promoted: `{alias}` stays at version {from}")
            }
            (PromotionOutcome::Rejected, None) => format!("not promoted: `{alias}` is not set"),
            (PromotionOutcome::AliasMoved, _) => format!(
                "not promoted: `{alias}` was changed meanwhile; promote version {to} again to test \
                 it against the present version"
            ),
        }
    }
}

/// Returns the word for the values that are better in a direction.
#[must_use]
pub fn better_end(direction: SweepGoal) -> &'static str {
    if direction == SweepGoal::Maximize { "higher" } else { "lower" }
}

impl fmt::Display for GateTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data = &self.data;
        let Some(ScoreChange { score, direction, before, after, gain, rows, p_value }) =
            &self.change
        else {
            let why = self.obstacle.as_deref().unwrap_or_default();
            return write!(f, "not comparable on {data}: {why}");
        };
        let verdict = match (self.demand, self.passed) {
            (GateDemand::Better, true) => "better",
            (GateDemand::Better, false) if *gain > 0.0 => "better only within the noise",
            (GateDemand::Better, false) => "not better",
            (_, true) => "no worse",
            (_, false) => "worse",
        };
        let chance = match *p_value {
            Some(p) if p < 0.001 => "p < 0.001".into(),
            Some(p) => format!("p = {p:.3}"),
            None => "no stored answers to test".into(),
        };
        let end = better_end(*direction);
        write!(f, "{verdict} on {data}: {score} {before:.4} to {after:.4} ")?;
        write!(f, "({end} is better, {rows} rows, {chance})")
    }
}
