//! Choice of the stored answers by which the best jobs of a comparison are tested against each other.

use std::collections::BTreeSet;

use fleetune_analysis::Metric;
use fleetune_analysis::labels::MACRO_F1;
use fleetune_shared::recipe::metric::is_scorer_metric;
use fleetune_shared::recipe::{eval_metric_name, reward_of_metric};
use fleetune_shared::{ArtifactFile, JobId};

use super::metrics::{data_names, evaluation_on};
use super::order::rank;
use super::report::{Comparison, MetricSource, Row};
use super::run::WholeRun;

/// Maximum number of jobs whose answers are read.
pub(super) const CONTENDERS_MAX: usize = 8;

/// Jobs whose values in one column count their stored answers.
#[derive(Clone, Debug)]
pub struct Contest {
    /// The ranking metric, or else the nearest column that counts stored answers of two jobs.
    pub column: String,
    /// Metric of that column.
    pub metric: Metric,
    /// At least two jobs, best first by the ranking metric.
    pub contenders: Vec<Contender>,
}

/// Job with its answers.
#[derive(Clone, Debug)]
pub struct Contender {
    /// The training job.
    pub job: JobId,
    /// Job that keeps the answers: the same, or its evaluation.
    pub answers_of: JobId,
    /// File of the answers.
    pub file: ArtifactFile,
}

/// Jobs whose values in one column follow from their stored answers, by any score.
#[derive(Clone, Debug)]
pub struct ScoreContest {
    /// The ranking metric, or else the nearest such column of two jobs.
    pub column: String,
    /// Name of that score in the answers.
    pub score: String,
    /// At least two jobs, best first by the ranking metric.
    pub contenders: Vec<Contender>,
}

/// Returns the contest by right and wrong answers in the comparison of `runs`, if two of them keep answers.
#[must_use]
pub fn verdict_contest(runs: &[WholeRun], comparison: &Comparison) -> Option<Contest> {
    let (column, metric, contenders) = nearest(runs, comparison, |score, _| counting(score))?;
    Some(Contest { column, metric, contenders })
}

/// Returns the contest by any score in the comparison of `runs`, if two of them keep answers.
#[must_use]
pub fn score_contest(runs: &[WholeRun], comparison: &Comparison) -> Option<ScoreContest> {
    let (column, _, contenders) = nearest(runs, comparison, stored_score)?;
    Some(ScoreContest { score: parts(&column).0.into(), column, contenders })
}

/// Kind of a score that stored answers have. Where none ranks the jobs, the first kind is tested.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StoredScore {
    Scorer,
    Reward,
    Verdicts(Metric),
    MacroF1,
}

fn counting(score: &str) -> Option<Metric> {
    Metric::ALL.iter().copied().find(|it| it.name() == score)
}

fn stored_score(score: &str, data: Option<&str>) -> Option<StoredScore> {
    let in_training = eval_metric_name(score);
    if score == MACRO_F1 {
        Some(StoredScore::MacroF1)
    } else if score == "reward" || reward_of_metric(&in_training).is_some() {
        // A training does not keep the completions that its rewards score.
        data.map(|_| StoredScore::Reward)
    } else if is_scorer_metric(&in_training) {
        Some(StoredScore::Scorer)
    } else {
        counting(score).map(StoredScore::Verdicts)
    }
}

/// Returns whether the values of a column follow from stored answers.
pub(super) fn is_of_answers(column: &str) -> bool {
    let (score, data) = parts(column);
    stored_score(score, data).is_some()
}

/// Returns the column nearest to the ranking metric for which two jobs keep answers, with its kind
/// and those jobs. `kind_of` gets the [`parts`] of a column, and returns `None` to pass it over.
fn nearest<K: Ord>(
    runs: &[WholeRun],
    comparison: &Comparison,
    kind_of: impl Fn(&str, Option<&str>) -> Option<K>,
) -> Option<(String, K, Vec<Contender>)> {
    let ranking = comparison.metrics.first().filter(|_| comparison.is_ranked())?;
    let measured = comparison.metrics.iter().filter(|it| it.source != MetricSource::Training);
    let measured = measured.filter(|it| !comparison.unranked.contains(&it.name));
    let columns = measured.filter_map(|column| {
        let (score, data) = parts(&column.name);
        let kind = kind_of(score, data)?;
        Some(((column != ranking, data != parts(&ranking.name).1), kind, &column.name))
    });
    let nearest_first = BTreeSet::from_iter(columns);
    let (names, mut rows) = (data_names(runs), comparison.jobs.clone());
    rank(&mut rows, runs, ranking);
    let contender = |row: &Row, column: &str| {
        let step = row.metrics.get(column)?.step?;
        let run = runs.iter().find(|run| Some(run.job.id) == row.job())?;
        let keeper = match parts(column) {
            (_, Some(data)) => &evaluation_on(run, &names, data)?.job,
            (_, None) => &run.job,
        };
        // The checkpoint of a running job can be older than its last evaluation.
        let files =
            keeper.weights(None).filter(|it| keeper.artifact.is_some() || it.step == step)?;
        let file = files.answers()?.clone();
        Some(Contender { job: run.job.id, answers_of: keeper.id, file })
    };
    nearest_first.into_iter().find_map(|(_, kind, column)| {
        let all = rows.iter().filter_map(|row| contender(row, column));
        let contenders = Vec::from_iter(all.take(CONTENDERS_MAX));
        (contenders.len() > 1).then(|| (column.clone(), kind, contenders))
    })
}

/// Splits a column into its name in `fleetune eval`, and the data file of its evaluation jobs.
fn parts(column: &str) -> (&str, Option<&str>) {
    match column.split_once('@') {
        Some((score, data)) => (score, Some(data)),
        None => (column.trim_start_matches("eval_"), None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_answers_have_scorers_verdicts_and_the_rewards_of_evaluation_jobs() {
        for (column, wanted) in [
            ("eval_rougeL", Some(StoredScore::Scorer)),
            ("execution@test.csv", Some(StoredScore::Scorer)),
            ("eval_macro_f1", Some(StoredScore::MacroF1)),
            ("acc@test.csv", Some(StoredScore::Verdicts(Metric::Acc))),
            ("rewards/sql/mean@test.csv", Some(StoredScore::Reward)),
            ("eval_reward", None),
            ("eval_loss", None),
            ("perplexity@test.csv", None),
        ] {
            let (score, data) = parts(column);
            assert_eq!(stored_score(score, data), wanted, "{column}");
        }
    }
}
