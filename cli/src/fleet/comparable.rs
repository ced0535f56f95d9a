//! Warnings beside a table with the scores of several evaluation jobs.

use std::collections::BTreeSet;

use fleetune_proto::Client;
use fleetune_scheduler::compare::comparable::{EvaluationJob, evaluation_warnings};
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::view::JobView;
use fleetune_shared::{JobId, job_ranges};

use super::pull::read_stored;
use crate::output::{Output, sanitize_line};

/// Warns of scores that are not comparable. Each evaluation comes with its job in the table.
pub(crate) async fn warn_of_incomparable(
    client: &Client,
    evaluations: Vec<(JobId, JobView)>,
    output: &Output,
) {
    for warning in warnings(&read_if_unlike(client, evaluations).await) {
        output.warn(&sanitize_line(&warning));
    }
}

/// Does the same for the tests of a pipeline. Those differ in their tools on purpose, which gets only a note.
pub(crate) async fn warn_of_incomparable_stages(
    client: &Client,
    evaluations: Vec<(JobId, JobView)>,
    output: &Output,
) {
    let mut by_tools: Vec<Vec<(JobId, EvaluationJob)>> = Vec::new();
    for test in read_if_unlike(client, evaluations).await {
        match by_tools.iter_mut().find(|it| it[0].1.evaluation.tools() == test.1.evaluation.tools())
        {
            Some(alike) => alike.push(test),
            None => by_tools.push(vec![test]),
        }
    }
    if by_tools.len() > 1 {
        let sets = by_tools.iter().map(|alike| job_ranges(alike.iter().map(|(id, _)| id)));
        output.note(&format!(
            "the tests differ in their tools: jobs {}",
            Vec::from_iter(sets).join("; ")
        ));
    }
    for warning in by_tools.iter().flat_map(|alike| warnings(alike)) {
        output.warn(&sanitize_line(&warning));
    }
}

/// Reads the settings of evaluations, unless the hashes of their files show that they agree.
async fn read_if_unlike(
    client: &Client,
    evaluations: Vec<(JobId, JobView)>,
) -> Vec<(JobId, EvaluationJob)> {
    let mut all: Vec<(JobId, EvaluationJob)> =
        evaluations.into_iter().map(|(id, job)| (id, job.into())).collect();
    // Equal options can name tools with other contents.
    let code = BTreeSet::from_iter(all.iter().map(|(_, job)| job.evaluation.code_hashes()));
    if code.len() > 1 || !warnings(&all).is_empty() {
        for (_, EvaluationJob { evaluation, .. }) in &mut all {
            read_settings(client, evaluation).await;
        }
    }
    all
}

/// Downloads the options and the scorers of an evaluation.
pub(super) async fn read_settings(client: &Client, evaluation: &mut JobEvaluation) {
    for file in evaluation.files_to_read() {
        // Otherwise its hash decides, and the warning says "may".
        if let Ok(content) = read_stored(client, &file).await {
            evaluation.read(&file, &content);
        }
    }
}

fn warnings(all: &[(JobId, EvaluationJob)]) -> Vec<String> {
    evaluation_warnings(
        &Vec::from_iter(all.iter().map(|(id, job)| (*id, job))),
        JobEvaluation::rows_name,
    )
}
