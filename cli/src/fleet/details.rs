//! Lists of jobs whose JSON has all details of each job that the user may read.

use std::collections::BTreeMap;
use std::panic::resume_unwind;

use fleetune_proto::{Client, ClientError};
use fleetune_rewards::sandbox::warnings::sandbox_warning;
use fleetune_scheduler::view::Evaluated;
use fleetune_shared::sweep_view::SweepSummary;
use fleetune_shared::view::{JobFilter, JobSummary, JobView};
use fleetune_shared::view_query::GroupPage;
use fleetune_shared::{JobId, Notice, SweepView};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::group_query::GroupQuery;
use crate::Failure;
use crate::output::{JobList, ListItem, Mode, Output, SweepList, SweepTable, job_json};

/// Most warnings of the sandbox that are shown. A Python file can print such lines itself.
const SANDBOX_WARNINGS_MAX: usize = 50;

/// Jobs whose details one request asks for.
const BATCH_JOBS: usize = 500;
/// Batches that are asked for or converted at a time.
const BATCHES_AT_ONCE: usize = 3;

/// Prints a list of jobs.
pub(crate) async fn show_jobs(
    client: &Client,
    jobs: &[JobSummary],
    output: &Output,
) -> Result<(), Failure> {
    if output.mode != Mode::Json {
        return output.show(&JobList::new(jobs));
    }
    let batches =
        stream::iter(jobs.chunks(BATCH_JOBS)).map(|batch| Box::pin(list_items(client, batch)));
    // A failure must print no part of the list.
    let items: Vec<ListItem> = batches.buffered(BATCHES_AT_ONCE).try_concat().await?;
    output.json_list(items.into_iter())
}

async fn list_items(client: &Client, jobs: &[JobSummary]) -> Result<Vec<ListItem>, Failure> {
    let details = readable(client, jobs.iter().map(|job| job.id).collect()).await?;
    let jobs = jobs.to_vec();
    let convert =
        move || jobs.iter().map(|job| job_json(job, details.get(&job.id)).into()).collect();
    Ok(spawn_blocking(convert).await.unwrap_or_else(|error| resume_unwind(error.into_panic())))
}

/// Does the same for jobs whose whole views the command has, such as the replies to changes.
pub(crate) fn show_whole_jobs(jobs: &[JobView], output: &Output) -> Result<(), Failure> {
    let lines = Vec::from_iter(jobs.iter().map(JobSummary::from));
    if output.mode != Mode::Json {
        return output.show(&JobList::new(&lines));
    }
    output.json_list(lines.iter().zip(jobs).map(|(line, job)| job_json(line, Some(job))))
}

/// Prints a sweep with its jobs.
pub(crate) async fn show_sweep(
    client: &Client,
    sweep: &SweepTable,
    output: &Output,
) -> Result<(), Failure> {
    if output.mode != Mode::Json {
        return output.show(sweep);
    }
    output.json(sweep_json(client, sweep).await?)
}

/// Prints the newest sweeps. Only JSON has their trials.
pub(crate) async fn list_sweeps(
    client: &Client,
    query: &GroupQuery,
    output: &Output,
) -> Result<(), Failure> {
    let filter = query.request();
    if output.mode == Mode::Json {
        let mut page = client.whole_sweeps(&filter).await?;
        query.apply(&mut page, |sweep| sweep.user.as_str());
        return output.json(json!(page.groups));
    }
    let mut page = client.sweep_page(&filter).await?;
    query.apply(&mut page, |sweep| sweep.user.as_str());
    output.show_list(&SweepList(&page.groups), query.user.is_some() && page.total == 0)?;
    note_omitted(&page, output);
    Ok(())
}

/// Says if a list of sweeps or pipelines leaves out the older ones.
pub(crate) fn note_omitted<T>(page: &GroupPage<T>, output: &Output) {
    let (count, total) = (page.groups.len() as u64, page.total);
    if count < total {
        output.note(&format!("these are the newest {count} of {total}; --all lists all"));
    }
}

/// Prints sweeps as a list.
pub(crate) fn show_sweeps(sweeps: Vec<SweepView>, output: &Output) -> Result<(), Failure> {
    if output.mode == Mode::Json {
        return output.json(json!(sweeps));
    }
    output.show(&SweepList(&Vec::from_iter(sweeps.into_iter().map(SweepSummary::from))))
}

/// Returns the weights and the data of an evaluation job.
pub(crate) async fn evaluated(
    client: &Client,
    job: &JobView,
) -> Result<Option<Evaluated>, ClientError> {
    let is_evaluation = job.kind().makes_scores();
    Ok(if is_evaluation { Evaluated::of(&client.job_spec(job.id).await?) } else { None })
}

/// Returns the warnings in a job's log.
pub(crate) async fn logged_warnings(
    client: &Client,
    id: JobId,
) -> Result<Vec<String>, ClientError> {
    let (mut log, mut warnings) = (client.logs(id, false), Vec::new());
    while let Some(line) = log.next().await? {
        warnings.extend(Notice::from_line(&line.text).as_warning().map(str::to_owned));
    }
    Ok(warnings)
}

/// Prints those of them that the command has not printed yet.
pub(crate) async fn repeat_warnings(client: &Client, id: JobId, output: &Output) {
    let unread = |why: ClientError| vec![format!("cannot read the warnings of job {id}: {why}")];
    for text in logged_warnings(client, id).await.unwrap_or_else(unread) {
        output.notice(&Notice::warning(text));
    }
}

/// Returns each warning of the sandbox in a job's log once, or once for each agent of a job on several
/// GPUs. Reads no log of a job that cannot have a Python file. An error is only a note, so that it does
/// not hide the job's result.
pub(crate) async fn sandbox_warnings(
    client: &Client,
    job: &JobView,
    output: &Output,
) -> Vec<String> {
    let (id, mut warnings) = (job.id, Vec::new());
    if job.kind().has_rewards_in_file() || job.recipe_json.contains(".py:") {
        let mut log = client.logs(id, false);
        while warnings.len() < SANDBOX_WARNINGS_MAX {
            match log.next().await {
                Ok(Some(line)) => {
                    let new = sandbox_warning(&line.text).filter(|it| !warnings.contains(it));
                    warnings.extend(new);
                }
                Ok(None) => break,
                Err(error) => {
                    output.note(&format!("cannot read the warnings of job {id}: {error}"));
                    break;
                }
            }
        }
    }
    warnings
}

/// Returns the JSON of a sweep with its jobs.
pub(crate) async fn sweep_json(client: &Client, sweep: &SweepTable) -> Result<Value, Failure> {
    let details = readable(client, sweep.jobs().map(|job| job.id).collect()).await?;
    Ok(sweep.detailed_json(&details))
}

/// Returns the line that a job has in lists; `None` if it was removed.
pub(crate) async fn listed_job(client: &Client, id: JobId) -> Result<Option<JobSummary>, Failure> {
    let after = Some(JobId(id.0.saturating_add(1)));
    let page = client.jobs(JobFilter { after, limit: Some(1), ..JobFilter::default() }).await?;
    Ok(page.jobs.into_iter().find(|job| job.id == id))
}

/// Returns the details of those jobs that the user may read.
async fn readable(client: &Client, ids: Vec<JobId>) -> Result<BTreeMap<JobId, JobView>, Failure> {
    Ok(client.readable_jobs(&ids).await?.into_iter().map(|job| (job.id, job)).collect())
}
