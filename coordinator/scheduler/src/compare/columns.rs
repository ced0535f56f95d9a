//! Order of a comparison's metrics in the tables of the command line and of the web page.

use fleetune_shared::main_score::MainScore;
use fleetune_shared::recipe::known_metrics::KnownMetric;
use fleetune_shared::tool_use::is_tool_metric;

use super::column_names::score_in;
use super::report::{Comparison, MetricSource};
use super::run::WholeRun;

/// Returns the names of the metrics in the order of their columns, beginning with the ranking one.
///
/// The KL divergence leads the other held-out metrics, because it is the price of a higher reward.
/// Among those of evaluation jobs, the score that ranks comes first, unless it is the loss. The main
/// scores of these jobs follow. A metric that is no score has a column only if it ranks.
#[must_use]
pub fn metric_columns(runs: &[WholeRun], comparison: &Comparison) -> Vec<String> {
    let ranking = MainScore::of_training(score_in(&comparison.metric));
    let place = |score: &str| {
        let evaluations = runs.iter().flat_map(|run| &run.evaluations);
        let mut mains = evaluations.filter_map(|it| it.job.main_score.as_ref());
        let ranks = ranking.is(score) && !ranking.is("loss");
        (!ranks, MainScore::place(mains.find(|it| it.is(score)), score))
    };
    let mut metrics = Vec::from_iter(&comparison.metrics);
    metrics.retain(|it| it.name == comparison.metric || is_score(&it.name));
    if let [_, others @ ..] = metrics.as_mut_slice() {
        others.sort_by_cached_key(|it| {
            (
                it.source,
                it.name != "eval_objective/kl",
                (it.source == MetricSource::EvalJob).then(|| place(score_in(&it.name))),
            )
        });
    }
    metrics.into_iter().map(|it| it.name.clone()).collect()
}

/// Returns whether a column measures quality, unlike the lengths of completions or the use of tools.
fn is_score(column: &str) -> bool {
    let describes_run = KnownMetric::named(score_in(column)).is_some_and(|it| it.goal.is_none());
    !describes_run && !is_tool_metric(column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_that_only_describe_a_run_are_no_scores() {
        for score in ["eval_reward", "eval_rewards/sql/mean", "eval_kl", "own@t.csv", "train_loss"]
        {
            assert!(is_score(score), "{score}");
        }
        for other in [
            "eval_completions/min_terminated_length",
            "eval_rewards/sql/std",
            "reward_std@t.csv",
            "eval_tools/failure_frequency",
        ] {
            assert!(!is_score(other), "{other}");
        }
    }
}
