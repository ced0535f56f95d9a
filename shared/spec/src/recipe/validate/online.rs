//! Validation of keys about reinforcement learning.

use super::super::enums::{FinetuningTask as Task, SwitchOrWord};
use super::super::{
    AdaptiveEntropy, Algorithm, Batching, Grpo, GrpoLoss, Online, OnlineDpo, Ppo, RecipeError,
    RecipeKeys, ReferenceSync, Reporting, RewardScaling, Rloo,
};
use super::generation::{check_output, generation};
use super::losses::one_loss;
use super::range::{Rules, SMALLEST, refuse};
use super::rewards::whole_models;
use crate::recipe::settings::scorer::Scorer;

pub(super) fn online(
    rules: Rules,
    file: &RecipeKeys,
    batching: Batching,
    rewards: &[Scorer],
) -> Result<Online, RecipeError> {
    let task = file.task.unwrap_or_default();
    let algorithm = match task {
        Task::Rloo => Algorithm::Rloo(rloo(rules, file)?),
        Task::OnlineDpo => Algorithm::OnlineDpo(OnlineDpo {
            beta: rules.number("beta", file.beta, 0.1, SMALLEST, 1e3)?,
            ipo: one_loss(file, &[("sigmoid", false), ("ipo", true)])?,
        }),
        Task::Ppo => Algorithm::Ppo(ppo(rules, file)?),
        Task::Generate => check_output(rules, file).map(|()| Algorithm::Generate)?,
        _ => Algorithm::Grpo(grpo(rules, file)?),
    };
    let in_backward = [("optimizer_in_backward", file.optimizer_in_backward == Some(true))];
    rules.absent(&in_backward, "for a task with `rewards`")?;
    let penalty = file.missing_eos_penalty;
    let mut online = Online {
        generation: generation(rules, file, batching)?,
        rewards: rewards.to_vec(),
        missing_eos_penalty: rules.number("missing_eos_penalty", penalty, 0.0, 0.0, 1e6)?,
        mask_truncated_completions: file.mask_truncated_completions.unwrap_or(false),
        reference_sync: reference_sync(rules, file, &algorithm)?,
        reporting: Reporting {
            log_completions: file.log_completions.unwrap_or(false),
            samples: rules.count(
                "num_completions_to_print",
                file.num_completions_to_print,
                4,
                0,
                16,
            )?,
            unique_prompts: file.log_unique_prompts.unwrap_or(false),
        },
        disable_dropout: matches!(task, Task::OnlineDpo | Task::Ppo),
        whole_reward_models: whole_models(file),
        algorithm,
    };
    online.disable_dropout |= online.compares_passes() && file.default_since(2, true, false);
    online.disable_dropout = file.disable_dropout.unwrap_or(online.disable_dropout);
    let moves_their_base = online.reference_sync.is_some() && online.reward_adapters() > 0;
    let when = "with a reward model, which shares the weights of the reference";
    rules.absent(&[("sync_ref_model", moves_their_base)], when)?;
    Ok(online)
}

fn reference_sync(
    rules: Rules,
    file: &RecipeKeys,
    algorithm: &Algorithm,
) -> Result<Option<ReferenceSync>, RecipeError> {
    let (alpha, steps) = (file.ref_model_mixup_alpha, file.ref_model_sync_steps);
    if file.sync_ref_model != Some(true) {
        return Ok(None);
    }
    let is_useless = file.use_peft != Some(false) || !algorithm.uses_reference();
    rules.absent(
        &[("sync_ref_model", is_useless)],
        "unless `use_peft` is false and `beta` above 0",
    )?;
    Ok(Some(ReferenceSync {
        alpha: rules.number("ref_model_mixup_alpha", alpha, 0.6, 0.0, 1.0)?,
        steps: rules.count("ref_model_sync_steps", steps, 512, 1, 1 << 40)? as u64,
    }))
}

fn grpo(rules: Rules, file: &RecipeKeys) -> Result<Grpo, RecipeError> {
    let number = |key, value, default| rules.number(key, value, default, 0.0, 1e3);
    let positive = |key, value, default| rules.number(key, value, default, SMALLEST, 1e3);
    let optional = |key, value: Option<f64>| value.map(|_| number(key, value, 0.0)).transpose();
    let loss = one_loss(file, &GrpoLoss::ALL)?;
    let epsilon = number("epsilon", file.epsilon, 0.2)?;
    let high = if loss == GrpoLoss::Cispo { 5.0 } else { epsilon };
    let lowest = number("entropy_coef_min", file.entropy_coef_min, 0.0)?;
    let adaptive = AdaptiveEntropy {
        range: [lowest, rules.number("entropy_coef_max", file.entropy_coef_max, 1.0, lowest, 1e3)?],
        delta: number("entropy_coef_delta", file.entropy_coef_delta, 0.005)?,
        target: number("entropy_target", file.entropy_target, 0.2)?,
    };
    let quantile = file.top_entropy_quantile;
    Ok(Grpo {
        loss,
        beta: number("beta", file.beta, 0.0)?,
        epsilon,
        epsilon_high: number("epsilon_high", file.epsilon_high, high)?,
        delta: optional("delta", file.delta)?,
        level: file.importance_sampling_level.unwrap_or_default(),
        scaling: scaling(file)?,
        aggregation: file.multi_objective_aggregation.unwrap_or_default(),
        top_entropy_quantile: rules.number("top_entropy_quantile", quantile, 1.0, 0.0, 1.0)?,
        entropy_coef: number("entropy_coef", file.entropy_coef, 0.0)?,
        adaptive_entropy: (file.use_adaptive_entropy == Some(true)).then_some(adaptive),
        off_policy_mask_threshold: optional(
            "off_policy_mask_threshold",
            file.off_policy_mask_threshold,
        )?,
        use_bias_correction_kl: file.use_bias_correction_kl.unwrap_or(true),
        sapo_temperatures: [
            positive("sapo_temperature_pos", file.sapo_temperature_pos, 1.0)?,
            positive("sapo_temperature_neg", file.sapo_temperature_neg, 1.05)?,
        ],
        vespo: [
            (
                number("vespo_k_pos", file.vespo_k_pos, 2.0)?,
                positive("vespo_lambda_pos", file.vespo_lambda_pos, 3.0)?,
            ),
            (
                number("vespo_k_neg", file.vespo_k_neg, 3.0)?,
                positive("vespo_lambda_neg", file.vespo_lambda_neg, 2.0)?,
            ),
        ],
    })
}

fn scaling(file: &RecipeKeys) -> Result<RewardScaling, RecipeError> {
    match &file.scale_rewards {
        None | Some(SwitchOrWord::Switch(true)) => Ok(RewardScaling::Group),
        Some(SwitchOrWord::Switch(false)) => Ok(RewardScaling::None),
        Some(SwitchOrWord::Word(word)) => match word.as_str() {
            "group" => Ok(RewardScaling::Group),
            "batch" => Ok(RewardScaling::Batch),
            "none" => Ok(RewardScaling::None),
            _ => refuse("scale_rewards", word, "one of group, batch, none"),
        },
    }
}

fn rloo(rules: Rules, file: &RecipeKeys) -> Result<Rloo, RecipeError> {
    let epsilon = rules.number("epsilon", file.epsilon, 0.2, 0.0, 1e3)?;
    Ok(Rloo {
        beta: rules.number("beta", file.beta, 0.05, 0.0, 1e3)?,
        epsilon,
        epsilon_high: rules.number("epsilon_high", file.epsilon_high, epsilon, 0.0, 1e3)?,
        normalize_advantages: file.normalize_advantages.unwrap_or(false),
        reward_clip_range: match file.reward_clip_range.as_deref() {
            None => None,
            Some(&[low, high]) if low < high => Some([low, high]),
            Some(other) => {
                return refuse(
                    "reward_clip_range",
                    format!("{other:?}"),
                    "two numbers, the smaller first",
                );
            }
        },
    })
}

fn ppo(rules: Rules, file: &RecipeKeys) -> Result<Ppo, RecipeError> {
    let number = |key, value, default| rules.number(key, value, default, 0.0, 1e3);
    Ok(Ppo {
        kl_coef: number("kl_coef", file.kl_coef, 0.05)?,
        kl_estimator: file.kl_estimator.unwrap_or_default(),
        cliprange: number("cliprange", file.cliprange, 0.2)?,
        cliprange_value: number("cliprange_value", file.cliprange_value, 0.2)?,
        vf_coef: number("vf_coef", file.vf_coef, 0.1)?,
        gamma: rules.number("gamma", file.gamma, 1.0, 0.0, 1.0)?,
        lam: rules.number("lam", file.lam, 0.95, 0.0, 1.0)?,
        whiten_rewards: file.whiten_rewards.unwrap_or(false),
    })
}
