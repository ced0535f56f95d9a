//! Conversions of the rewards of a run and of its sample answers.

use fleetune_shared::{RewardProgress, SampleAnswer, Samples};

use crate::v1;

impl From<RewardProgress> for v1::RewardProgress {
    fn from(progress: RewardProgress) -> Self {
        Self {
            reward: progress.reward,
            reward_first: progress.reward_first,
            eval_reward: progress.eval_reward,
            eval_reward_best: progress.eval_reward_best,
            kl: progress.kl,
            completion_length: progress.completion_length,
        }
    }
}

impl From<v1::RewardProgress> for RewardProgress {
    fn from(sent: v1::RewardProgress) -> Self {
        Self {
            reward: sent.reward,
            reward_first: sent.reward_first,
            eval_reward: sent.eval_reward,
            eval_reward_best: sent.eval_reward_best,
            kl: sent.kl,
            completion_length: sent.completion_length,
        }
    }
}

impl From<Samples> for v1::Samples {
    fn from(samples: Samples) -> Self {
        let answer = |answer: SampleAnswer| v1::SampleAnswer {
            prompt: answer.prompt,
            completion: answer.completion,
            reward: answer.reward,
            rewards: answer.rewards.into_iter().collect(),
            advantage: answer.advantage,
        };
        Self { step: samples.step, answers: samples.answers.into_iter().map(answer).collect() }
    }
}

/// Samples beyond their limits are shortened and not refused, because a refusal would end the
/// session of an agent.
impl From<v1::Samples> for Samples {
    fn from(sent: v1::Samples) -> Self {
        let answer = |sent: v1::SampleAnswer| SampleAnswer {
            prompt: sent.prompt,
            completion: sent.completion,
            reward: sent.reward,
            rewards: sent.rewards.into_iter().collect(),
            advantage: sent.advantage,
        };
        let answers = sent.answers.into_iter().take(Self::ANSWERS_MAX).map(answer).collect();
        Self { step: sent.step, answers }.bounded()
    }
}
