//! Advantages of answers over the others to the same prompt, from their rewards.
//!
//! The answers to one prompt are `group` neighbours. An answer that no reward scored is left out of
//! means and deviations, and has the advantage 0.

use std::collections::BTreeMap;

use fleetune_shared::Scores;
use fleetune_shared::recipe::settings::scorer::Scorer;
use fleetune_shared::recipe::{Algorithm, Grpo, RewardAggregation, RewardScaling, Rloo};

use super::Moments;
use super::answer::indicator;

/// Added to a standard deviation before the division, as in TRL.
const DEVIATION_MIN: f64 = 1e-4;
/// Standardised values below this are rounding errors of 0.
const NEGLIGIBLE: f64 = 1e-12;

/// Returns the weighted sum of each answer's scores. `scores` has one list for each of `rewards`.
#[must_use]
pub fn weighted_sums(rewards: &[Scorer], scores: &[Scores]) -> Scores {
    let total = |answer: usize| {
        let each = rewards.iter().zip(scores);
        let weighted = each.filter_map(|(reward, scores)| Some(reward.weight * scores[answer]?));
        weighted.reduce(|sum, score| sum + score)
    };
    (0..scores.first().map_or(0, Vec::len)).map(total).collect()
}

/// Returns whether two answers of a group differ in their reward.
#[must_use]
pub fn has_spread(rewards: &[Option<f64>]) -> bool {
    Moments::of_scores(rewards).variance > 0.0
}

/// Returns the advantages of GRPO (arXiv 2402.03300).
#[must_use]
pub fn grpo_advantages(
    settings: &Grpo,
    rewards: &[Scorer],
    scores: &[Scores],
    group: usize,
) -> Vec<f64> {
    if settings.aggregation == RewardAggregation::NormalizeThenSum {
        return or_zero(standardized(&normalized_totals(rewards, scores, group)));
    }
    let totals = weighted_sums(rewards, scores);
    let all = Moments::of_scores(&totals);
    or_zero(totals.chunks(group).flat_map(|totals| {
        let own = Moments::of_scores(totals);
        let divisor = match settings.scaling {
            RewardScaling::Group => own.deviation() + DEVIATION_MIN,
            RewardScaling::Batch => all.deviation() + DEVIATION_MIN,
            RewardScaling::None => 1.0,
        };
        totals.iter().map(move |total| total.map(|total| (total - own.mean) / divisor))
    }))
}

/// Returns the advantages of RLOO (arXiv 2402.14740): each reward minus the mean of the others in its
/// group. `kl` has `Σ (ln π − ln π_ref)` of each answer.
#[must_use]
pub fn leave_one_out(
    settings: &Rloo,
    totals: &[Option<f64>],
    kl: &[f64],
    group: usize,
) -> Vec<f64> {
    let penalized = |(total, kl): (Option<f64>, &f64)| Some(total? - settings.beta * kl);
    let rewards: Scores = clipped(settings, totals).into_iter().zip(kl).map(penalized).collect();
    let advantages = rewards.chunks(group).flat_map(|rewards| {
        let (mean, count) = (Moments::of_scores(rewards).mean, rewards.iter().flatten().count());
        let factor = (count > 1).then(|| count as f64 / (count - 1) as f64);
        rewards.iter().map(move |reward| Some(((*reward)? - mean) * factor?))
    });
    let advantages: Scores = advantages.collect();
    or_zero(if settings.normalize_advantages { standardized(&advantages) } else { advantages })
}

/// Returns TRL's metrics of rewards. Those that are undefined, such as the deviation of one score,
/// are left out. `totals` has the reward of each answer.
#[must_use]
pub fn metrics_of_rewards(
    algorithm: &Algorithm,
    rewards: &[Scorer],
    scores: &[Scores],
    totals: &[Option<f64>],
    group: usize,
) -> BTreeMap<String, f64> {
    let all = Moments::of_scores(totals);
    let mut metrics = vec![("reward".to_owned(), all.mean), ("reward_std".into(), all.deviation())];
    for (Scorer { name, .. }, scores) in rewards.iter().zip(scores) {
        let own = Moments::of_scores(scores);
        metrics.push((format!("rewards/{name}/mean"), own.mean));
        metrics.push((format!("rewards/{name}/std"), own.deviation()));
    }
    if group > 1 {
        let share = flat_share(algorithm, rewards, scores, totals, group);
        metrics.push(("frac_reward_zero_std".into(), share));
    }
    metrics.into_iter().filter(|(_, value)| !value.is_nan()).collect()
}

/// Returns the share of groups whose rewards are all equal. As in TRL, all answers are one group
/// where their deviation divides the advantages.
fn flat_share(
    algorithm: &Algorithm,
    rewards: &[Scorer],
    scores: &[Scores],
    totals: &[Option<f64>],
    group: usize,
) -> f64 {
    let (totals, group) = match algorithm {
        Algorithm::Grpo(it) if it.aggregation == RewardAggregation::NormalizeThenSum => {
            (normalized_totals(rewards, scores, group), usize::MAX)
        }
        Algorithm::Grpo(it) if it.scaling == RewardScaling::Batch => (totals.to_vec(), usize::MAX),
        Algorithm::Rloo(it) => (clipped(it, totals), group),
        _ => (totals.to_vec(), group),
    };
    let is_flat = |totals| indicator(Moments::of_scores(totals).variance == 0.0);
    Moments::of(totals.chunks(group).map(is_flat)).mean
}

/// Returns the weighted sum of each answer's scores, each standardised within its group.
fn normalized_totals(rewards: &[Scorer], scores: &[Scores], group: usize) -> Scores {
    let within_groups = |scores: &Scores| scores.chunks(group).flat_map(standardized).collect();
    weighted_sums(rewards, &Vec::from_iter(scores.iter().map(within_groups)))
}

fn clipped(settings: &Rloo, totals: &[Option<f64>]) -> Scores {
    let [low, high] = settings.reward_clip_range.unwrap_or([f64::MIN, f64::MAX]);
    totals.iter().map(|total| total.map(|total| total.clamp(low, high))).collect()
}

/// Subtracts the mean and divides by the deviation. A single score becomes 0.
fn standardized(scores: &[Option<f64>]) -> Scores {
    let moments = Moments::of_scores(scores);
    let standardize = |score: f64| (score - moments.mean) / (moments.deviation() + DEVIATION_MIN);
    let significant = |value: f64| if value.abs() > NEGLIGIBLE { value } else { 0.0 };
    scores.iter().map(|score| score.map(standardize).map(significant)).collect()
}

fn or_zero(advantages: impl IntoIterator<Item = Option<f64>>) -> Vec<f64> {
    advantages.into_iter().map(|it| it.filter(|it| !it.is_nan()).unwrap_or(0.0)).collect()
}
