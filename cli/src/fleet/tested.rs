//! Answers of registered versions. A version keeps only scores, so they come from its evaluation jobs.

use fleetune_analysis::Answers;
use fleetune_analysis::contrast::Contrast;
use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_scheduler::compare::scored::TestContest;
use fleetune_shared::job_evaluation::JobEvaluation;
use fleetune_shared::registry::VersionId;
use fleetune_shared::view::JobView;
use fleetune_shared::{Artifact, ArtifactFile, JobId};

use super::comparable::read_settings;
use super::pull::read_stored;
use crate::Failure;

fn answers_file(job: &JobView) -> Option<&ArtifactFile> {
    job.artifact.as_ref().filter(|_| job.files_removed_ms.is_none()).and_then(Artifact::answers)
}

/// Returns the evaluations of a version whose answers the user can read, newest first.
pub(crate) async fn answered_tests(
    client: &Client,
    id: &VersionId,
) -> Result<Vec<JobView>, Failure> {
    let versions = Box::pin(Models(client).get(&id.name)).await?.versions;
    let tests = versions.iter().filter(|it| it.number == id.number).flat_map(|it| &it.tests);
    let ids = Vec::from_iter(tests.map(|it| it.evaluation));
    let mut jobs = client.readable_jobs(&ids).await?;
    jobs.retain(|job| answers_file(job).is_some());
    jobs.sort_by_key(|job| std::cmp::Reverse(job.id));
    Ok(jobs)
}

/// Returns the newest of [`answered_tests`] that has the rows of one of the `partners`, if there are any,
/// with the name of its rows.
pub(crate) async fn test_of_version(
    client: &Client,
    id: &VersionId,
    partners: &[JobView],
) -> Result<(JobId, String), Failure> {
    let mut wanted = Vec::new();
    for job in partners {
        wanted.push(with_settings(client, job).await);
    }
    for job in answered_tests(client, id).await? {
        let own = with_settings(client, &job).await;
        if wanted.is_empty() || wanted.iter().any(|other| own.has_rows_of(other)) {
            return Ok((job.id, own.rows_name()));
        }
    }
    let rows = if wanted.is_empty() { "" } else { " on the rows of the other model" };
    let message = format!("{id} has no evaluation{rows} whose answers you can read");
    Err(Failure::new("not_found", message)
        .hint(format!("`fleetune eval {id} --fleet --data FILE` makes one")))
}

async fn with_settings(client: &Client, job: &JobView) -> JobEvaluation {
    let mut evaluation = JobEvaluation::of_view(job);
    Box::pin(read_settings(client, &mut evaluation)).await;
    evaluation
}

/// Outcomes of the tests of the best row of a comparison against the next ones.
#[derive(Default)]
pub(crate) struct Findings {
    /// Differences that exceed the noise.
    pub(crate) significant: Vec<String>,
    /// Differences that are within the noise, or were not tested.
    pub(crate) warnings: Vec<String>,
}

/// Tests the first of the contenders against each of the others.
pub(crate) async fn test_differences(
    client: &Client,
    TestContest { column, score, contenders }: &TestContest,
) -> Result<Findings, Failure> {
    let mut findings = Findings::default();
    let mut best: Option<Answers> = None;
    for (of, evaluation) in contenders {
        let answers = match Box::pin(answers_of(client, *evaluation)).await {
            Err(Failure::Error(why)) => {
                findings
                    .warnings
                    .push(format!("{of} is not tested for significance: {}", why.message));
                if best.is_none() {
                    break;
                }
                continue;
            }
            answers => answers?,
        };
        let Some(own) = &best else {
            best = Some(answers);
            continue;
        };
        let (is_significant, finding) = match Contrast::named(own, &answers, score) {
            Some(it) => (it.within_noise == Some(false), it.text_for(column)),
            None => (false, format!("the kept answers have no `{score}` to compare")),
        };
        let list = if is_significant { &mut findings.significant } else { &mut findings.warnings };
        list.push(format!("{} against {of}: {finding}", contenders[0].0));
    }
    Ok(findings)
}

async fn answers_of(client: &Client, id: JobId) -> Result<Answers, Failure> {
    let jobs = client.readable_jobs(&[id]).await?;
    let file = jobs.first().and_then(answers_file).ok_or_else(|| {
        let why = format!("the answers of job {id} were removed, or are not shared with you");
        Failure::new("not_found", why)
    })?;
    let content = read_stored(client, file).await?;
    Answers::read(content.as_slice(), None)
        .map_err(|why| Failure::new("input", format!("the answers of job {id}: {why}")))
}
