//! PPO for language models (arXiv 1707.06347, 2203.02155), as in the `PPOTrainer` of TRL 1.12.
//!
//! An answer has one *position* for each token, and one more after its last token unless it has the
//! maximum length. Its score is the reward of the last position.

use fleetune_shared::recipe::{KlEstimator, Ppo};
use serde::{Deserialize, Serialize};

use super::answer::indicator;
use super::clipping::Clipping;
use super::{Answer, MetricAccumulator, Moments, PolicyLoss, StepSize};

/// An answer at the time of sampling.
#[derive(Clone, Copy, Debug)]
pub struct Episode<'a> {
    /// Log-probabilities of its tokens under the policy.
    pub logps: &'a [f64],
    /// The same under the reference.
    pub reference: &'a [f64],
    /// Value of each position.
    pub values: &'a [f64],
    /// Sum of its rewards.
    pub score: f64,
}

/// Targets of training on one answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Targets {
    /// Whitened advantage of each token.
    pub advantages: Vec<f64>,
    /// Return of each position.
    pub returns: Vec<f64>,
    /// Value of each position at the time of sampling.
    pub values: Vec<f64>,
}

/// Returns a token's estimate of the KL divergence of the policy from the reference, in nats.
#[must_use]
pub fn kl_estimate(estimator: KlEstimator, logp: f64, reference: f64) -> f64 {
    let gap = reference - logp;
    match estimator {
        KlEstimator::K1 => -gap,
        KlEstimator::K3 => gap.exp_m1() - gap,
    }
}

/// Returns the targets of a generation by generalised advantage estimation (arXiv 1506.02438), and
/// its metrics.
#[must_use]
pub fn ppo_targets(settings: &Ppo, episodes: &[Episode<'_>]) -> (Vec<Targets>, MetricAccumulator) {
    let mut metrics = MetricAccumulator::default();
    let mut rewards: Vec<Vec<f64>> =
        episodes.iter().map(|episode| rewards(settings, episode, &mut metrics)).collect();
    if settings.whiten_rewards {
        whiten(rewards.iter_mut().flatten().collect(), true);
    }
    let estimate = |(episode, rewards): (&Episode<'_>, Vec<f64>)| {
        let (mut advantages, mut later) = (vec![0.0; rewards.len()], (0.0, 0.0));
        for (at, (reward, value)) in rewards.iter().zip(episode.values).enumerate().rev() {
            let surprise = reward + settings.gamma * later.0 - value;
            advantages[at] = surprise + settings.gamma * settings.lam * later.1;
            later = (*value, advantages[at]);
        }
        let returns = advantages.iter().zip(episode.values).map(|(gain, value)| gain + value);
        let returns = returns.collect();
        advantages.truncate(episode.logps.len());
        Targets { advantages, returns, values: episode.values.to_vec() }
    };
    let mut targets: Vec<Targets> = episodes.iter().zip(rewards).map(estimate).collect();
    whiten(targets.iter_mut().flat_map(|targets| &mut targets.advantages).collect(), false);
    (targets, metrics)
}

/// Returns the reward of each position: the KL penalty, and the score at the end.
fn rewards(settings: &Ppo, episode: &Episode<'_>, metrics: &mut MetricAccumulator) -> Vec<f64> {
    let each = episode.logps.iter().zip(episode.reference);
    let kl = each.map(|(logp, reference)| kl_estimate(settings.kl_estimator, *logp, *reference));
    let (kl, total) = (kl.clone(), kl.sum::<f64>());
    metrics.add("kl", kl.clone());
    metrics.add("objective/kl", [total]);
    metrics.add("objective/entropy", [-episode.logps.iter().sum::<f64>()]);
    metrics.add("objective/scores", [episode.score]);
    metrics.add("objective/non_score_reward", [-settings.kl_coef * total]);
    metrics.add("objective/rlhf_reward", [episode.score - settings.kl_coef * total]);
    let mut rewards: Vec<f64> = kl.map(|kl| -settings.kl_coef * kl).collect();
    rewards.resize(episode.values.len(), 0.0);
    if let Some(last) = rewards.last_mut() {
        *last += episode.score;
    }
    rewards
}

/// Scales values to a deviation of 1, and moves their mean to 0 unless it is kept.
fn whiten(values: Vec<&mut f64>, keeps_mean: bool) {
    let Moments { mean, variance } = Moments::of(values.iter().map(|value| **value));
    // A single value has no variance.
    let (deviation, shift) =
        ((variance.max(0.0) + 1e-8).sqrt(), if keeps_mean { mean } else { 0.0 });
    values.into_iter().for_each(|value| *value = (*value - mean) / deviation + shift);
}

/// Returns the share of `answers` in the policy loss of their step.
#[must_use]
pub fn ppo_policy(
    settings: &Ppo,
    size: StepSize,
    answers: &[Answer<'_>],
    targets: &[&Targets],
) -> PolicyLoss {
    let bounds = Clipping::around_one(settings.cliprange, settings.cliprange);
    let mut result = PolicyLoss::default();
    for (answer, targets) in answers.iter().zip(targets) {
        for (log_ratio, advantage) in answer.log_ratios().zip(&targets.advantages) {
            let ratio = log_ratio.exp();
            let (loss, derivative) = bounds.loss(ratio, *advantage);
            result.loss += loss / size.tokens;
            result.gradient.logps.push(derivative / size.tokens);
            result.metrics.add("loss/policy_avg", [loss]);
            result.metrics.add("policy/clipfrac_avg", [indicator(loss > -ratio * advantage)]);
            result.metrics.add("policy/approxkl_avg", [0.5 * log_ratio * log_ratio]);
            result.metrics.add("val/ratio", [ratio]);
        }
        for name in ["entropy", "policy/entropy_avg"] {
            result.metrics.add(name, answer.entropies.iter().copied());
        }
    }
    result
}

/// Returns `vf_coef` times the share of some answers in the value loss of a step with `positions`
/// positions, and its gradient for `values`. These are the present values of all their positions.
#[must_use]
pub fn ppo_value(
    settings: &Ppo,
    positions: f64,
    values: &[f64],
    targets: &[&Targets],
    metrics: &mut MetricAccumulator,
) -> (f64, Vec<f64>) {
    let (weight, reach) = (settings.vf_coef / positions, settings.cliprange_value);
    let each = targets.iter().flat_map(|targets| targets.values.iter().zip(&targets.returns));
    let (mut loss, mut gradient) = (0.0, Vec::with_capacity(values.len()));
    for (value, (old, target)) in values.iter().zip(each) {
        let near = value.max(old - reach).min(old + reach);
        let (free, held) = ((value - target).powi(2), (near - target).powi(2));
        loss += weight * 0.5 * free.max(held);
        gradient.push(if free >= held { weight * (value - target) } else { 0.0 });
        metrics.add("loss/value_avg", [0.5 * free.max(held)]);
        metrics.add("val/clipfrac_avg", [indicator(held > free)]);
    }
    (loss, gradient)
}
