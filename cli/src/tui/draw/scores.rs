//! Scores of jobs in the tables of the overview.

use fleetune_shared::main_score::MainScore;
use fleetune_shared::overview::Overview;
use fleetune_shared::view::JobSummary;
use ratatui::style::Stylize;
use ratatui::text::{Line, Span};

use super::WARNING;
use super::text::UNKNOWN;
use crate::output::{sanitize_line, score_mark};

/// Metrics whose values every listed job has in fields of their own.
const LISTED: [&str; 4] = ["eval_reward", "eval_loss", "reward", "loss"];

/// Returns the name under which a metric is shown.
pub(super) fn metric_name(metric: &str) -> String {
    match metric {
        "loss" | "reward" => format!("training {metric}"),
        "eval_loss" | "eval_reward" => metric.replace("eval_", "val "),
        _ => sanitize_line(metric.strip_prefix("eval_").unwrap_or(metric)),
    }
}

/// Returns the metric that ranks a job with its value, unless it is one of [`LISTED`].
fn own_metric<'a>(fleet: &'a Overview, job: &'a JobSummary) -> Option<(&'a str, f64)> {
    if let Some(chosen) = &job.chosen_by {
        return Some((chosen.metric.as_str(), chosen.value));
    }
    // An old recording states it only in the sweep.
    let sweep = fleet.sweeps.iter().find(|sweep| Some(&sweep.name) == job.sweep.as_ref())?;
    if LISTED.contains(&sweep.metric.as_str()) {
        return None;
    }
    let trial = sweep.trials.iter().find(|trial| trial.job == Some(job.id))?;
    Some((sweep.metric.as_str(), trial.results.last()?.value?))
}

/// Returns the held-out reward or loss of a job, and before an evaluation that of its training.
fn listed_metric(job: &JobSummary) -> Option<(&'static str, f64)> {
    let values = match job.rewards {
        Some(it) => [it.eval_reward, None, Some(it.reward), None],
        None => [None, job.eval_loss, None, job.loss],
    };
    LISTED.into_iter().zip(values).find_map(|(metric, value)| Some((metric, value?)))
}

/// Returns the value that ranks a job, and then its name, which a narrow column cuts first. An arrow
/// marks a held-out loss or reward that has become worse.
pub(super) fn score(fleet: &Overview, job: &JobSummary) -> Line<'static> {
    if !job.kind().trains() && !job.results.is_empty() {
        return Line::from(results(job));
    }
    let (value, metric) = match (own_metric(fleet, job), listed_metric(job)) {
        (Some((metric, value)), _) => (Span::from(figure(value)), metric),
        (None, Some((metric, value))) => match decline(job) {
            Some((arrow, _)) => (format!("{}{arrow}", figure(value)).fg(WARNING), metric),
            None => (Span::from(figure(value)), metric),
        },
        (None, None) => return Line::from(UNKNOWN),
    };
    Line::from(vec![value, format!(" {}", metric_name(metric)).dim()])
}

/// Returns whether a job's [`score`] is another value than the loss or reward of its training.
pub(super) fn has_separate_score(fleet: &Overview, job: &JobSummary) -> bool {
    listed_metric(job).is_some_and(|(metric, _)| metric.starts_with("eval_"))
        || own_metric(fleet, job).is_some()
}

/// Returns the best held-out reward or loss so far, if that is what ranks the job.
pub(super) fn best_held_out(fleet: &Overview, job: &JobSummary) -> Option<f64> {
    if own_metric(fleet, job).is_some() {
        return None;
    }
    job.rewards.map_or(job.eval_loss_best, |it| it.eval_reward_best)
}

/// Returns a job's scores on tasks, with their names.
pub(super) fn results(job: &JobSummary) -> String {
    let scores = MainScore::sorted(job.main_score.as_ref(), &job.results);
    let scores = scores.into_iter().filter_map(|(name, value)| {
        Some(format!("{name} {}", fleetune_card::figures::figure(name, *value)?))
    });
    sanitize_line(&scores.collect::<Vec<_>>().join(", ")) + &score_mark(job)
}

/// Returns a number in at most seven characters, with up to four decimals. Scores have any scale.
pub(super) fn figure(value: f64) -> String {
    let mut texts = (0..=4_usize).rev().map(|digits| format!("{value:.digits$}"));
    texts.find(|text| text.len() <= 7).unwrap_or_else(|| format!("{value:.0e}"))
}

/// Returns an arrow and a description if the last evaluation was clearly worse than the best one.
/// Rewards have a larger tolerance than losses, because sampled answers make them noisy.
pub(super) fn decline(job: &JobSummary) -> Option<(char, &'static str)> {
    match job.rewards {
        Some(rewards) => {
            let (last, best) = rewards.eval_reward.zip(rewards.eval_reward_best)?;
            (last < best - 0.1 * best.abs()).then_some(('↓', "validation reward falls"))
        }
        None => {
            let (last, best) = job.eval_loss.zip(job.eval_loss_best)?;
            (last > best * 1.02).then_some(('↑', "validation loss rises"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reward_of_any_scale_fits_its_column() {
        let texts = [0.5, -0.5, -12.345_67, 123_456.0, -1e9].map(figure);
        assert_eq!(texts, ["0.5000", "-0.5000", "-12.346", "123456", "-1e9"]);
    }
}
