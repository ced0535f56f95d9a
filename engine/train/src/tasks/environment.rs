//! The `get_reward` of an environment in an evaluation. It is one of the rewards if the recipe has
//! rewards in training, and otherwise a scorer.

use fleetune_shared::recipe::settings::scorer::{HasScorers, Scorer, ScorerRole};
use fleetune_shared::recipe::settings::tools::HasTools;

use super::item::Scoring;
use super::options::EvalOptions;
use crate::answering::tools::{has_environment, with_environment};

impl EvalOptions {
    fn role_of_environment(&self) -> ScorerRole {
        if self.online().is_some() { ScorerRole::Reward } else { ScorerRole::Metric }
    }

    /// Returns the rewards or the scorers by which the answers are scored.
    pub(super) fn scoring_as(&self, role: ScorerRole) -> Vec<Scorer> {
        let tools = self.toolbox.as_ref().filter(|_| role == self.role_of_environment());
        with_environment(self.scorers_as(role), tools, role)
    }

    /// Returns the lists that score each answer. A check before the run has no toolbox, so any
    /// environment counts as one with `get_reward`.
    pub(super) fn scoring(&self) -> Scoring {
        let has = |role| {
            !self.scoring_as(role).is_empty()
                || (has_environment(self) && role == self.role_of_environment())
        };
        Scoring {
            has_rewards: has(ScorerRole::Reward),
            has_scorers: has(ScorerRole::Metric),
            loss_needs_calls: self.tools().is_some() && self.defaults().tool_loss_needs_calls,
        }
    }
}
