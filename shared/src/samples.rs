//! Sample answers of a job, as a coordinator keeps and sends them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SampleAnswer;

/// Some completions of one generation. Their texts are untrusted,
/// [shortened](limits.md#jobs-in-a-fleet) and otherwise unchanged. Escape them before you show
/// them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Samples {
    /// First optimizer step that trains on them.
    pub step: u64,
    /// Completions with their rewards.
    pub answers: Vec<SampleAnswer>,
}

impl Samples {
    /// Maximum number of answers.
    pub const ANSWERS_MAX: usize = 16;
    /// Maximum length of a prompt and of an answer, in characters.
    pub const TEXT_CHARS_MAX: usize = 2_000;
    /// Maximum number of named rewards of an answer.
    pub const REWARDS_MAX: usize = 64;
    /// Maximum length of a reward's name, in characters.
    pub const NAME_CHARS_MAX: usize = 100;

    /// Removes everything beyond the limits, and numbers that JSON cannot hold. A shortened text
    /// ends with an ellipsis.
    #[must_use]
    pub fn bounded(self) -> Self {
        let answers = self.answers.into_iter().take(Self::ANSWERS_MAX).map(|answer| {
            let rewards = answer.rewards.into_iter().filter(|(_, score)| score.is_finite());
            let named = |(name, score)| (shortened(name, Self::NAME_CHARS_MAX), score);
            SampleAnswer {
                prompt: shortened(answer.prompt, Self::TEXT_CHARS_MAX),
                completion: shortened(answer.completion, Self::TEXT_CHARS_MAX),
                reward: answer.reward.filter(|reward| reward.is_finite()),
                rewards: rewards.take(Self::REWARDS_MAX).map(named).collect(),
                advantage: answer.advantage.filter(|advantage| advantage.is_finite()),
            }
        });
        Self { step: self.step, answers: answers.collect() }
    }
}

fn shortened(text: String, chars_max: usize) -> String {
    match text.chars().nth(chars_max) {
        Some(_) => text.chars().take(chars_max - 1).chain(['…']).collect(),
        None => text,
    }
}
