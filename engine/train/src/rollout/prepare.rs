//! From scored answers to what steps train on: advantages, and the log-probabilities and values of
//! the time of sampling.

use fleetune_compute::memory;
use fleetune_model::Model;
use fleetune_shared::phase::Phase;
use fleetune_shared::recipe::{Algorithm, KlEstimator, Ppo};

use super::answer::Answer;
use super::companions::Companions;
use super::context::Context;
use super::passes::{by_answer, positions, value_rows};
use super::score::{Scored, by_reward, totals};
use crate::objective::{
    Episode, MetricAccumulator, grpo_advantages, kl_estimate, leave_one_out, ppo_targets,
};
use crate::step_source::{Halt, Metrics};
use crate::{Observer, Result};

/// Returns whether an answer has a gradient. In GRPO, one without an advantage costs no pass, unless
/// `beta`, an entropy bonus, `bnpo` or `top_entropy_quantile` needs it.
pub(super) fn needs_pass(context: &Context<'_>, answer: &Answer) -> bool {
    let whatever_advantage = match &context.online.algorithm {
        Algorithm::Grpo(grpo) => {
            grpo.beta != 0.0 || context.has_entropy_bonus() || context.online.couples_rows()
        }
        Algorithm::Rloo(_) | Algorithm::Generate => false,
        Algorithm::OnlineDpo(_) | Algorithm::Ppo(_) => true,
    };
    !answer.masked && (whatever_advantage || answer.advantage != 0.0)
}

/// Completes the answers of a generation, and returns metrics of that work.
pub(super) fn prepare(
    context: &Context<'_>,
    (model, companions): (&mut Model, &mut Companions),
    scored: &mut [Scored],
    observer: &dyn Observer,
) -> Result<Metrics, Halt> {
    let _phase = Phase::begin("computing reference log-probabilities", 0);
    let (online, totals) = (context.online, totals(scored));
    let (group, mut metrics) = (online.generation.group, MetricAccumulator::default());
    let advantages = match &online.algorithm {
        Algorithm::Grpo(grpo) => {
            grpo_advantages(grpo, context.rewards.scorers(), &by_reward(scored), group)
        }
        // RLOO's need the log-probabilities.
        _ => vec![0.0; totals.len()],
    };
    let mut answers = Vec::from_iter(scored.iter_mut().map(|scored| &mut scored.answer));
    // Without the baseline of a group, an answer without a reward would count as one with 0.
    let needs_rewards = matches!(online.algorithm, Algorithm::OnlineDpo(_) | Algorithm::Ppo(_));
    for (at, (answer, advantage)) in answers.iter_mut().zip(advantages).enumerate() {
        let is_unscored = || totals[at / group * group..][..group].contains(&None);
        answer.advantage = advantage;
        answer.score = totals[at].filter(|_| needs_rewards);
        answer.masked = (online.mask_truncated_completions && !answer.ended)
            || (needs_rewards && is_unscored());
    }

    let is_rloo = matches!(online.algorithm, Algorithm::Rloo(_));
    let mut needed = Vec::from_iter(answers.iter_mut().map(|it| &mut **it));
    needed.retain(|answer| needs_pass(context, answer) || (is_rloo && !answer.masked));
    // The KL penalty of these is a part of the reward.
    let penalizes = matches!(online.algorithm, Algorithm::Ppo(_))
        || (is_rloo && online.algorithm.uses_reference());
    if penalizes || online.generation.steps() > 1 {
        fill_logps(context, model, &mut needed, |answer| &mut answer.old, observer)?;
    }
    let of_reference = |model: &mut Model| {
        fill_logps(context, model, &mut needed, |it| &mut it.reference, observer)
    };
    companions.with_reference(model, of_reference).transpose()?;

    match &online.algorithm {
        Algorithm::Rloo(rloo) => {
            let mut kl = Vec::with_capacity(answers.len());
            for answer in &answers {
                let estimate =
                    |(old, reference): (&f64, &f64)| kl_estimate(KlEstimator::K1, *old, *reference);
                let of_tokens =
                    Vec::from_iter(answer.old.iter().zip(&answer.reference).map(estimate));
                kl.push(of_tokens.iter().sum::<f64>());
                metrics.add("kl", of_tokens);
            }
            let advantages = leave_one_out(rloo, &totals, &kl, group);
            answers.iter_mut().zip(advantages).for_each(|(it, advantage)| it.advantage = advantage);
        }
        Algorithm::Ppo(ppo) => {
            let targets =
                |model: &mut Model| fill_targets(context, ppo, model, &mut needed, observer);
            metrics = companions.with_value(model, targets).transpose()?.unwrap_or_default();
        }
        Algorithm::Grpo(_) | Algorithm::OnlineDpo(_) | Algorithm::Generate => {}
    }
    Ok(metrics.means())
}

/// Sets a list of each answer to its log-probabilities under `model`.
pub(super) fn fill_logps(
    context: &Context<'_>,
    model: &Model,
    answers: &mut [&mut Answer],
    list: fn(&mut Answer) -> &mut Vec<f64>,
    observer: &dyn Observer,
) -> Result<(), Halt> {
    let found = in_passes(context, answers, observer, |pass| {
        let logps = model.policy(&context.limits.batch(pass), context.temperature(), false)?.logps;
        Ok(by_answer(pass, &logps, Answer::counted).into_iter().map(Vec::from).collect())
    })?;
    answers.iter_mut().zip(found).for_each(|(answer, logps)| *list(answer) = logps);
    Ok(())
}

/// Sets the targets of PPO with the values of `model`.
fn fill_targets(
    context: &Context<'_>,
    settings: &Ppo,
    model: &Model,
    answers: &mut [&mut Answer],
    observer: &dyn Observer,
) -> Result<MetricAccumulator, Halt> {
    let longest = context.online.generation.max_completion_length;
    let values = in_passes(context, answers, observer, |pass| {
        let batch = context.limits.batch(pass);
        let values = model.scores_at(&batch, &value_rows(&batch, pass, longest))?;
        Ok(by_answer(pass, &values, |it| positions(it, longest))
            .into_iter()
            .map(Vec::from)
            .collect())
    })?;
    let episodes = answers.iter().zip(&values).map(|(answer, values)| Episode {
        logps: &answer.old,
        reference: &answer.reference,
        values,
        score: answer.score.unwrap_or_default(),
    });
    let (targets, metrics) = ppo_targets(settings, &Vec::from_iter(episodes));
    answers.iter_mut().zip(targets).for_each(|(answer, targets)| answer.targets = targets);
    Ok(metrics)
}

/// Returns a list for each answer, which `compute` makes for the answers of one pass at a time.
fn in_passes(
    context: &Context<'_>,
    answers: &[&mut Answer],
    observer: &dyn Observer,
    compute: impl Fn(&[&Answer]) -> Result<Vec<Vec<f64>>>,
) -> Result<Vec<Vec<f64>>, Halt> {
    let (answers, mut found) = (Vec::from_iter(answers.iter().map(|it| &**it)), Vec::new());
    for pass in context.limits.split(&answers) {
        Halt::if_requested(observer)?;
        found.extend(compute(pass)?);
        memory::check()?;
    }
    Ok(found)
}
