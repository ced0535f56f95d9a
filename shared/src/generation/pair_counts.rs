//! Outcomes of `keep: pairs`.

use serde::{Deserialize, Serialize};

/// Numbers of prompts by the outcome of their pairing.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the metrics of the same names are documented")]
pub struct PairCounts {
    pub equal_rewards: u64,
    pub below_min_reward: u64,
    pub unusable: u64,
    pub expected_chosen: u64,
}

impl PairCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.equal_rewards += other.equal_rewards;
        self.below_min_reward += other.below_min_reward;
        self.unusable += other.unusable;
        self.expected_chosen += other.expected_chosen;
    }

    pub(super) fn metrics(self) -> [(&'static str, u64); 4] {
        [
            ("pairs/equal_rewards", self.equal_rewards),
            ("pairs/below_min_reward", self.below_min_reward),
            ("pairs/unusable", self.unusable),
            ("pairs/expected_chosen", self.expected_chosen),
        ]
    }

    /// Says why prompts gave no pair, and what changes that. `None` if all gave one.
    #[must_use]
    pub fn describe(self) -> Option<String> {
        let causes = [
            (
                self.equal_rewards,
                "without a difference in reward (raise `num_generations` or `temperature`, or set \
                 `include_expected: true`)",
            ),
            (self.below_min_reward, "below `min_reward`"),
            (
                self.unusable,
                "whose answers are empty, cut off or without a reward (raise \
                 `max_completion_length`, or check the rewards)",
            ),
        ];
        let found = causes.iter().filter(|(count, _)| *count > 0);
        let found = Vec::from_iter(found.map(|(count, cause)| format!("{count} {cause}")));
        (!found.is_empty()).then(|| format!("prompts without a pair: {}", found.join(", ")))
    }
}
