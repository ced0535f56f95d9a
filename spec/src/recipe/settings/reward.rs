//! Functions that score answers, as the recipe's `rewards` names them.

use std::time::Duration;

/// Entry of `rewards`.
#[derive(Clone, Debug, PartialEq)]
pub struct Reward {
    /// Name in metrics, unique in its recipe.
    pub name: String,
    /// Factor of its scores in the sum of all rewards.
    pub weight: f64,
    /// Source of the scores.
    pub kind: RewardKind,
}

/// Source of scores.
#[derive(Clone, Debug, PartialEq)]
pub enum RewardKind {
    /// Pure function of an answer and its row.
    Builtin(Builtin),
    /// Adapter from `task: reward`: a folder or a job, as written.
    Model(String),
    /// Program or server, which the trainer cannot reach by itself.
    External(External),
}

/// Pure function of an answer and its row.
#[derive(Clone, Debug, PartialEq)]
pub enum Builtin {
    /// Jinja expression.
    Expression(String),
}

/// Program or server that scores answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct External {
    /// Receiver of the answers.
    pub target: Target,
    /// Longest wait for the scores of a generation.
    pub timeout: Duration,
}

/// Receiver of the answers of an [`External`] reward.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// Program and its arguments; not empty.
    Command(Vec<String>),
    /// URL that takes POST requests.
    Http(String),
}

impl Reward {
    /// Returns the reward model as the recipe names it, if this is one.
    #[must_use]
    pub fn model(&self) -> Option<&str> {
        match &self.kind {
            RewardKind::Model(model) => Some(model),
            _ => None,
        }
    }

    /// Returns the program or server, if this is one.
    #[must_use]
    pub fn external(&self) -> Option<&External> {
        match &self.kind {
            RewardKind::External(external) => Some(external),
            _ => None,
        }
    }
}
