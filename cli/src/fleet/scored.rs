//! Scores of versions and of jobs, in the form in which `compare` sets them side by side.

use std::collections::{BTreeMap, BTreeSet};

use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_scheduler::compare::versions::{Contestant, Scored};
use fleetune_scheduler::compare::{MetricSource, Row};
use fleetune_shared::JobId;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::main_score::MainScore;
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
    let ids = Vec::from_iter(comparison.jobs.iter().map(|row| row.id));
    let jobs = client.readable_jobs(&ids).await?;
    let evaluations = BTreeMap::from_iter(jobs.iter().map(|job| (job.id, &job.evaluations)));
    let held_out = || comparison.metrics.iter().filter(|it| it.source == MetricSource::HeldOut);
    let scored = |row: &Row| {
        let own = evaluations.get(&row.id).copied().into_iter().flatten();
        let validation =
            held_out().filter_map(|it| Some((it.name.clone(), row.metrics.get(&it.name)?.value)));
        Scored {
            of: Contestant::Job(row.id),
            aliases: Vec::new(),
            from: row.name.clone(),
            main: Some(MainScore::of_training(&comparison.metric)),
            goal: None,
            validation: validation.collect(),
            tests: own.filter_map(|id| tests.get(id).cloned()).collect(),
        }
    };
    Ok(comparison.jobs.iter().map(scored).collect())
}
