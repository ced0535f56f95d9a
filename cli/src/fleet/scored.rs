//! Scores of versions and of jobs, in the form in which `compare` sets them side by side.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_scheduler::compare::Row;
use fleetune_scheduler::compare::scored::Scored;
use fleetune_shared::JobId;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::registry::{ModelName, ModelRef, TestScores};

use super::comparable::read_settings;
use super::compared::Compared;
use super::version::find_version;
use crate::Failure;

/// Returns the versions of `references`, each once. One without `@` stands for all of its model.
pub(crate) async fn scored_versions(
    client: &Client,
    references: &[ModelRef],
) -> Result<Vec<Scored>, Failure> {
    let mut asked: BTreeMap<&ModelName, BTreeSet<Option<u64>>> = BTreeMap::new();
    for reference in references {
        let number = match reference.choice {
            Some(_) => Some(find_version(client, reference).await?.id.number),
            None => None,
        };
        asked.entry(&reference.name).or_default().insert(number);
    }
    let mut all = Vec::new();
    for (name, numbers) in asked {
        let mut versions = Box::pin(Models(client).get(name)).await?.versions;
        versions.retain(|it| numbers.contains(&None) || numbers.contains(&Some(it.number)));
        all.extend(versions.into_iter().map(|it| Scored::of_version(name, it)));
    }
    Ok(all)
}

/// Returns the jobs of a comparison, with the evaluations that the coordinator has counted for them.
pub(crate) async fn scored_jobs(
    client: &Client,
    Compared { comparison, test_sets, .. }: &Compared,
) -> Result<Vec<Scored>, Failure> {
    let counted = Vec::from_iter(test_sets.iter().flat_map(|set| &set.evaluations).copied());
    let mut tests: BTreeMap<JobId, TestScores> = BTreeMap::new();
    for job in client.readable_jobs(&counted).await? {
        let mut evaluation = JobEvaluation::of_view(&job);
        Box::pin(read_settings(client, &mut evaluation)).await;
        tests.extend(TestScores::of(&job, &evaluation, BTreeMap::new()).map(|it| (job.id, it)));
    }
    let ids = Vec::from_iter(comparison.jobs.iter().filter_map(Row::job));
    let jobs = client.readable_jobs(&ids).await?;
    let evaluations = BTreeMap::from_iter(jobs.iter().map(|job| (job.id, &job.evaluations)));
    let scored = |row: &Row| {
        let own = row.job().and_then(|id| evaluations.get(&id).copied()).into_iter().flatten();
        Scored::of_job(comparison, row, own.filter_map(|id| tests.get(id).cloned()).collect())
    };
    Ok(comparison.jobs.iter().map(scored).collect())
}
