//! Settings of the tasks in which a model learns from its own answers.

use fleetune_basics::KV_BLOCK_TOKENS;

use super::super::policy_enums::{ImportanceSampling, KlEstimator, RewardAggregation};
use super::scorer::Scorer;

/// Reinforcement learning: sampling, rewards and the loss.
#[derive(Clone, Debug, PartialEq)]
pub struct Online {
    /// Loss and its settings.
    pub algorithm: Algorithm,
    /// Sampling of answers.
    pub generation: Generation,
    /// Functions that score answers. At least one, except for [`Algorithm::Generate`].
    pub rewards: Vec<Scorer>,
    /// Subtracted from the reward of an answer that does not end.
    pub missing_eos_penalty: f64,
    /// Whether answers that do not end are left out of the loss.
    pub mask_truncated_completions: bool,
    /// Movement of the reference towards the model, if any.
    pub reference_sync: Option<ReferenceSync>,
    /// Answers that the run shows.
    pub reporting: Reporting,
    /// Whether dropout is disabled.
    pub disable_dropout: bool,
    /// Configurations of the reward models that are no adapters, by their names.
    pub whole_reward_models: std::collections::BTreeMap<String, crate::ModelSpec>,
}

impl Online {
    /// Returns whether the loss compares the trained pass with one of an old or a reference policy.
    #[must_use]
    pub fn compares_passes(&self) -> bool {
        self.generation.steps() > 1 || self.algorithm.uses_reference()
    }

    /// Returns whether the loss of an answer depends on the others of its micro-batch.
    #[must_use]
    pub fn couples_rows(&self) -> bool {
        matches!(&self.algorithm, Algorithm::Grpo(grpo)
            if grpo.loss == GrpoLoss::Bnpo || grpo.top_entropy_quantile < 1.0)
    }

    /// Iterates over the reward models, as the recipe names them.
    pub fn reward_models(&self) -> impl Iterator<Item = &str> {
        self.rewards.iter().filter_map(Scorer::model)
    }

    /// Returns the number of reward models that are adapters on the policy's base.
    #[must_use]
    pub fn reward_adapters(&self) -> usize {
        self.reward_models().filter(|name| !self.whole_reward_models.contains_key(*name)).count()
    }

    /// Returns whether the run needs the base as it was before training: for a reference, a reward
    /// model or a value model.
    #[must_use]
    pub fn needs_other_models(&self) -> bool {
        self.algorithm.uses_reference() || self.reward_adapters() > 0
    }
}

/// Way from rewards to a loss.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "each has its settings")]
pub enum Algorithm {
    Grpo(Grpo),
    Rloo(Rloo),
    OnlineDpo(OnlineDpo),
    Ppo(Ppo),
    /// No loss: the answers are the result.
    Generate,
}

impl Algorithm {
    /// Returns whether answers are compared with the model before training.
    #[must_use]
    pub fn uses_reference(&self) -> bool {
        match self {
            Self::Grpo(Grpo { beta, .. }) | Self::Rloo(Rloo { beta, .. }) => *beta != 0.0,
            Self::OnlineDpo(_) | Self::Ppo(_) => true,
            Self::Generate => false,
        }
    }

    /// Returns the answers of each row that `per_device_train_batch_size` counts.
    #[must_use]
    pub fn answers_per_row(&self) -> usize {
        if matches!(self, Self::OnlineDpo(_)) { 2 } else { 1 }
    }
}

/// Sampling of answers. A generation serves [`Self::steps`] optimizer steps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Generation {
    /// Answers to one prompt.
    pub group: usize,
    /// Answers to one held-out prompt.
    pub group_eval: usize,
    /// Answers of a generation; a multiple of `group` and of `step_answers`.
    pub batch: usize,
    /// Answers of an optimizer step.
    pub step_answers: usize,
    /// Passes over a generation.
    pub iterations: usize,
    /// Answers that are decoded at a time; in training at most `batch`.
    pub wave: usize,
    /// Rounds that replace groups with equal rewards; 0 without `dynamic_sampling`.
    pub resample_rounds: usize,
    /// Maximum tokens of an answer.
    pub max_completion_length: usize,
    /// Divisor of the logits; 0, for the most likely token, only in `task: generate`.
    pub temperature: f64,
    /// Probability of the most likely tokens that can be drawn, if below 1.
    pub top_p: Option<f64>,
    /// Number of the most likely tokens that can be drawn, if limited.
    pub top_k: Option<usize>,
    /// Smallest probability that can be drawn, as a share of the largest.
    pub min_p: Option<f64>,
    /// Penalty for repeated tokens; 1 for none.
    pub repetition_penalty: f64,
}

impl Generation {
    /// Returns the prompts of a generation.
    #[must_use]
    pub fn prompts(&self) -> usize {
        self.batch / self.group
    }

    /// Returns the optimizer steps of one pass over a generation.
    #[must_use]
    pub fn steps_per_pass(&self) -> usize {
        self.batch / self.step_answers
    }

    /// Returns the optimizer steps that train on one generation.
    #[must_use]
    pub fn steps(&self) -> u64 {
        (self.steps_per_pass() * self.iterations) as u64
    }

    /// Returns the tokens that the cache holds for a wave of the longest answers to prompts of
    /// `prompt_tokens`. The answers to one prompt share its full blocks if `shares_prefixes`.
    #[must_use]
    pub fn cache_tokens(&self, prompt_tokens: usize, shares_prefixes: bool) -> usize {
        let prompts = if shares_prefixes { self.wave.div_ceil(self.group) } else { self.wave };
        // An answer has its own copy of the prompt's last block, and the queue keeps one block spare.
        let answer =
            self.max_completion_length.next_multiple_of(KV_BLOCK_TOKENS) + 2 * KV_BLOCK_TOKENS;
        prompts * (prompt_tokens / KV_BLOCK_TOKENS * KV_BLOCK_TOKENS) + self.wave * answer
    }
}

/// Answers that a run shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reporting {
    /// Whether all answers are written to a file.
    pub log_completions: bool,
    /// Sample answers of each generation.
    pub samples: usize,
    /// Whether the samples have different prompts.
    pub unique_prompts: bool,
}

/// Movement of the reference towards the model (TR-DPO, arXiv 2404.09656).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReferenceSync {
    /// Share of the model in the new reference.
    pub alpha: f64,
    /// Optimizer steps between two moves.
    pub steps: u64,
}

/// GRPO and related losses, as in TRL's `GRPOConfig`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Grpo {
    /// Loss of a token, and the way in which tokens add up.
    pub loss: GrpoLoss,
    /// Weight of the KL term.
    pub beta: f64,
    /// The ratio is clipped below `1 − epsilon`.
    pub epsilon: f64,
    /// The ratio is clipped above `1 + epsilon_high`; for [`GrpoLoss::Cispo`] above `epsilon_high`.
    pub epsilon_high: f64,
    /// Largest unclipped ratio.
    pub delta: Option<f64>,
    /// Unit that has a ratio.
    pub level: ImportanceSampling,
    /// Divisor of advantages.
    pub scaling: RewardScaling,
    /// Combination of several rewards.
    pub aggregation: RewardAggregation,
    /// Share of the tokens, by descending entropy, that have a policy loss.
    pub top_entropy_quantile: f64,
    /// Weight of the entropy bonus; its first value with `adaptive_entropy`.
    pub entropy_coef: f64,
    /// Control of `entropy_coef`, if any.
    pub adaptive_entropy: Option<AdaptiveEntropy>,
    /// Largest fall of the mean log-probability of an answer with a negative advantage.
    pub off_policy_mask_threshold: Option<f64>,
    /// Whether the KL term is multiplied by the token's ratio.
    pub use_bias_correction_kl: bool,
    /// Temperatures of [`GrpoLoss::Sapo`] for positive and other advantages.
    pub sapo_temperatures: [f64; 2],
    /// `(k, λ)` of [`GrpoLoss::Vespo`] for advantages from 0 up, and for negative ones.
    pub vespo: [(f64, f64); 2],
}

/// Loss of GRPO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "TRL's names; the objective gives each its formula")]
pub enum GrpoLoss {
    Dapo,
    Grpo,
    Bnpo,
    DrGrpo,
    Luspo,
    Cispo,
    Sapo,
    Vespo,
}

impl GrpoLoss {
    /// All losses by their names in TRL, the default first.
    pub const ALL: [(&str, Self); 8] = [
        ("dapo", Self::Dapo),
        ("grpo", Self::Grpo),
        ("bnpo", Self::Bnpo),
        ("dr_grpo", Self::DrGrpo),
        ("luspo", Self::Luspo),
        ("cispo", Self::Cispo),
        ("sapo", Self::Sapo),
        ("vespo", Self::Vespo),
    ];
}

/// Rewards whose standard deviation divides advantages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewardScaling {
    /// Those of the answers to the same prompt.
    Group,
    /// Those of the whole generation.
    Batch,
    /// Advantages are not divided.
    None,
}

/// Control of the entropy bonus (arXiv 2505.22312).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdaptiveEntropy {
    /// Smallest and largest weight.
    pub range: [f64; 2],
    /// Change of the weight in a step.
    pub delta: f64,
    /// Entropy in nats up to which the bonus applies and its weight grows.
    pub target: f64,
}

/// RLOO, as in TRL's `RLOOConfig`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rloo {
    /// Weight of the KL penalty in the reward.
    pub beta: f64,
    /// The ratio is clipped below `1 − epsilon`.
    pub epsilon: f64,
    /// The ratio is clipped above `1 + epsilon_high`.
    pub epsilon_high: f64,
    /// Whether the advantages of a generation are standardised.
    pub normalize_advantages: bool,
    /// Smallest and largest reward.
    pub reward_clip_range: Option<[f64; 2]>,
}

/// Online DPO, as in TRL's `OnlineDPOConfig`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OnlineDpo {
    /// Strength of the regularisation towards the reference model.
    pub beta: f64,
    /// Whether the loss is IPO's instead of the sigmoid.
    pub ipo: bool,
}

/// PPO, as in the `PPOConfig` of TRL 1.12.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ppo {
    /// Weight of the KL penalty in the reward.
    pub kl_coef: f64,
    /// Estimator of that penalty.
    pub kl_estimator: KlEstimator,
    /// The ratio is clipped to `1 ± cliprange`.
    pub cliprange: f64,
    /// Values are clipped to this distance from those of the generation.
    pub cliprange_value: f64,
    /// Weight of the value loss.
    pub vf_coef: f64,
    /// Discount of later rewards.
    pub gamma: f64,
    /// The λ of generalised advantage estimation.
    pub lam: f64,
    /// Whether rewards are scaled to a deviation of 1.
    pub whiten_rewards: bool,
}
