//! Warnings beside a table with the scores of several evaluation jobs.

use fleetune_proto::Client;
use fleetune_scheduler::internal::{EvaluationJob, evaluation_warnings};
use fleetune_shared::JobId;
use fleetune_shared::internal::{JobDetails, JobEvaluation};

use super::pull::read_stored;
use crate::output::{Output, sanitize_line};

/// Warns of scores that are not comparable. Each evaluation comes with its job in the table.
pub(crate) async fn warn_of_incomparable(
    client: &Client,
    evaluations: Vec<(JobId, JobDetails)>,
    output: &Output,
) {
    let mut all = Vec::from_iter(evaluations.into_iter().map(|(id, job)| (id, job.into())));
    // Files with equal hashes need no download.
    if warnings(&all).is_empty() {
        return;
    }
    for (_, EvaluationJob { evaluation, .. }) in &mut all {
        read_settings(client, evaluation).await;
    }
    for warning in warnings(&all) {
        output.warn(&sanitize_line(&warning));
    }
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
