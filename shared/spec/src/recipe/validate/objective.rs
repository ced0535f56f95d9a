//! Validation of keys about the objective.

use super::super::enums::{FinetuningTask as Task, OneOrMany};
use super::super::keys::Key;
use super::super::{
    Batching, Cpo, CpoLoss, Dpo, DpoLoss, Kto, KtoLoss, Objective, RecipeError, RecipeKeys,
    RewardModelling, SupervisedFineTuning,
};
use super::losses::{loss, one_loss};
use super::online;
use super::range::{Rules, SMALLEST};
use crate::recipe::settings::scorer::Scorer;

/// Refuses the first key that only other tasks have.
pub(super) fn check_keys_of_task(rules: Rules, file: &RecipeKeys) -> Result<(), RecipeError> {
    let task = file.task.unwrap_or_default();
    // Every task may leave out the tools of the weights that it starts from.
    let drops_tools = file.tools.as_ref().is_some_and(Vec::is_empty);
    let is_set = |key: &Key| file.written(key).is_some() && !(drops_tools && key.name() == "tools");
    let foreign = Key::all().find(|key| !key.belongs_to(task) && is_set(key));
    // Every task may switch this loss off.
    let balances = task != Task::Sft && file.router_aux_loss_coef.is_some_and(|it| it != 0.0);
    let Some(name) = foreign.map(Key::name).or(balances.then_some("router_aux_loss_coef")) else {
        return Ok(());
    };
    let word = |task: &Task| serde_json::json!(task).as_str().unwrap_or_default().to_owned();
    let mut when = format!("where `task` is {}", word(&task));
    if let Some(key) = foreign.filter(|_| file.task.is_none()) {
        // `rewards` says most about the task that is meant.
        let key = Key::named("rewards").filter(|_| file.rewards.is_some()).unwrap_or(key);
        let tasks: Vec<String> = key.tasks.iter().map(word).collect();
        let choice = if tasks.len() > 1 { "one of " } else { "" };
        when += &format!(", its default; set `task` to {choice}{}", tasks.join(", "));
    }
    if name == "rewards" && Key::named("scorers").is_some_and(|key| key.belongs_to(task)) {
        when += "; to measure validation rows with these entries, list them under `scorers`";
    }
    rules.absent(&[(name, true)], &when)
}

pub(super) fn objective(
    rules: Rules,
    file: &RecipeKeys,
    batching: Batching,
    rewards: &[Scorer],
) -> Result<Objective, RecipeError> {
    let task = file.task.unwrap_or_default();
    let beta = |default| rules.number("beta", file.beta, default, SMALLEST, 1e3);
    let disable_dropout = file.disable_dropout.unwrap_or(true);
    Ok(match task {
        // A loop has the passes of SFT, and each of its commands names a loss.
        Task::Sft | Task::Loop => Objective::Sft(SupervisedFineTuning {
            label_smoothing: rules.number(
                "label_smoothing_factor",
                file.label_smoothing_factor,
                0.0,
                0.0,
                0.999,
            )?,
        }),
        Task::Dpo => Objective::Dpo(dpo(rules, file, beta(0.1)?, disable_dropout)?),
        Task::Kto => Objective::Kto(Kto {
            loss: one_loss(file, &KtoLoss::ALL)?,
            beta: beta(0.1)?,
            desirable_weight: rules.number(
                "desirable_weight",
                file.desirable_weight,
                1.0,
                0.0,
                1e3,
            )?,
            undesirable_weight: rules.number(
                "undesirable_weight",
                file.undesirable_weight,
                1.0,
                0.0,
                1e3,
            )?,
            precompute_reference: file.precompute_ref_log_probs.unwrap_or(false),
            disable_dropout,
        }),
        Task::Orpo => Objective::Orpo { beta: beta(0.1)?, disable_dropout },
        Task::Cpo | Task::Simpo => {
            let loss = match task {
                Task::Simpo => CpoLoss::Simpo,
                _ => one_loss(file, &CpoLoss::ALL)?,
            };
            let simpo = task == Task::Simpo;
            Objective::Cpo(Cpo {
                loss,
                beta: beta(if simpo { 2.0 } else { 0.1 })?,
                label_smoothing: rules.number(
                    "label_smoothing",
                    file.label_smoothing,
                    0.0,
                    0.0,
                    0.499,
                )?,
                alpha: rules.number("cpo_alpha", file.cpo_alpha, f64::from(!simpo), 0.0, 1e3)?,
                simpo_gamma: rules.number("simpo_gamma", file.simpo_gamma, 0.5, 0.0, 1e3)?,
                disable_dropout,
            })
        }
        Task::Grpo | Task::Rloo | Task::OnlineDpo | Task::Ppo | Task::Generate => {
            Objective::Online(Box::new(online::online(rules, file, batching, rewards)?))
        }
        Task::Reward => Objective::Reward(RewardModelling {
            center_rewards_coefficient: file
                .center_rewards_coefficient
                .map(|c| rules.number("center_rewards_coefficient", Some(c), 0.0, 0.0, 1e3))
                .transpose()?,
            disable_dropout,
        }),
    })
}

fn dpo(
    rules: Rules,
    file: &RecipeKeys,
    beta: f64,
    disable_dropout: bool,
) -> Result<Dpo, RecipeError> {
    let names = file.loss_type.as_ref().map_or(vec!["sigmoid".into()], OneOrMany::to_vec);
    let losses: Vec<DpoLoss> =
        names.iter().map(|name| loss(name, &DpoLoss::ALL)).collect::<Result<_, _>>()?;
    if losses.is_empty() {
        rules.refuse("loss_type", "an empty list", "at least one loss")?;
    }
    let weights = file.loss_weights.clone().unwrap_or(vec![1.0; losses.len()]);
    if weights.len() != losses.len() {
        let expected = format!("{}, one for each of `loss_type`", losses.len());
        rules.refuse("loss_weights", format!("{} numbers", weights.len()), expected)?;
    }
    for weight in &weights {
        rules.number("loss_weights", Some(*weight), 1.0, 0.0, 1e3)?;
    }
    let optional = |key, value: Option<f64>, high| {
        value.map(|v| rules.number(key, Some(v), 0.0, 0.0, high)).transpose()
    };
    Ok(Dpo {
        losses: losses.into_iter().zip(weights).collect(),
        beta,
        label_smoothing: rules.number("label_smoothing", file.label_smoothing, 0.0, 0.0, 0.499)?,
        f_divergence: file.f_divergence_type.unwrap_or_default(),
        f_alpha: rules.number(
            "f_alpha_divergence_coef",
            file.f_alpha_divergence_coef,
            0.5,
            SMALLEST,
            1e3,
        )?,
        ld_alpha: optional("ld_alpha", file.ld_alpha, 1.0)?,
        use_weighting: file.use_weighting.unwrap_or(false),
        discopop_tau: rules.number("discopop_tau", file.discopop_tau, 0.05, SMALLEST, 1e3)?,
        rpo_alpha: optional("rpo_alpha", file.rpo_alpha, 1e3)?,
        precompute_reference: file.precompute_ref_log_probs.unwrap_or(false),
        disable_dropout,
    })
}
