//! Conversions of the rewards of a run and of its sample answers.

use fleetune_shared::{RewardProgress, SampleAnswer, Samples};

use super::convert_struct;
use crate::v1;

convert_struct! {
    infallible SampleAnswer, SampleAnswer:
    prompt, completion, reward, rewards, advantage,
}
convert_struct! {
    infallible RewardProgress, RewardProgress:
    reward, reward_first, eval_reward, eval_reward_best, kl, completion_length,
}

impl From<Samples> for v1::Samples {
    fn from(samples: Samples) -> Self {
        Self { step: samples.step, answers: samples.answers.into_iter().map(Into::into).collect() }
    }
}

/// Samples beyond their limits are shortened and not refused, because a refusal would end the
/// session of an agent.
impl From<v1::Samples> for Samples {
    fn from(sent: v1::Samples) -> Self {
        let answers = sent.answers.into_iter().take(Self::ANSWERS_MAX).map(Into::into).collect();
        Self { step: sent.step, answers }.bounded()
    }
}
