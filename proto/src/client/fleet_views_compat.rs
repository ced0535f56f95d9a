//! Replies of the service `FleetViews`, made from the released routes. Most read whole lists.

use std::collections::HashMap;

use fleetune_shared::open_view::{
    JobLine, LinePage, Open, Overview, PipelineDetails, SweepDetails,
};
use fleetune_shared::view::{JobFilter, JobPhase};
use fleetune_shared::view_query::{
    Candidates, FoundName, GroupFilter, GroupKind, GroupPage, GroupPosition, NameQuery,
};
use fleetune_shared::{JobRef, LastSubmission, PipelinePhase, StagePhase};

use super::{Client, ClientError, ErrorCode, Remarks};

/// Returns the last jobs in a phase, and the number of all of them.
async fn last_in(client: &Client, phase: JobPhase) -> Result<LinePage, ClientError> {
    let limit = Some(Overview::ENDED_SHOWN);
    client.job_page(&JobFilter { phases: vec![phase], limit, ..JobFilter::default() }).await
}

/// Returns the parts of an overview that the released one has.
async fn released_overview(client: &Client) -> Result<Overview, ClientError> {
    let placed =
        JobFilter { phases: vec![JobPhase::Assigned, JobPhase::Running], ..JobFilter::default() };
    let (agents, placed, queue, succeeded, failed, mut sweeps) = tokio::try_join!(
        client.agents(),
        Box::pin(client.jobs(placed)),
        Box::pin(client.queue(Overview::QUEUE_SHOWN)),
        last_in(client, JobPhase::Succeeded),
        last_in(client, JobPhase::Failed),
        client.sweeps(),
    )?;
    // Of the ended sweeps, only the newest is shown. It is the first one.
    let mut has_ended = false;
    sweeps.retain(|it| !it.phase.is_final() || !std::mem::replace(&mut has_ended, true));
    Ok(Overview {
        agents: agents.into_iter().map(Open::bare).collect(),
        sweeps: sweeps.into_iter().map(Open::bare).collect(),
        ..Overview::of_jobs(placed.jobs, queue, succeeded, failed)
    })
}

pub(super) async fn overview(client: &Client) -> Result<Overview, ClientError> {
    let mut overview = Box::pin(released_overview(client)).await?;
    for listed in &mut overview.sweeps {
        add_extras(client, listed).await?;
    }
    let unfinished = GroupFilter { unfinished: true, ..GroupFilter::default() };
    overview.pipelines = pipelines(client, &unfinished).await?.groups;
    Ok(overview)
}

/// Returns a sweep with the extras that follow from its released reply.
pub(super) async fn sweep(client: &Client, name: &str) -> Result<SweepDetails, ClientError> {
    let (view, remarks) = Remarks::collect(Box::pin(client.sweep(name))).await;
    let mut sweep = SweepDetails::bare(view?);
    sweep.extras.idle_keys = remarks.idle_keys;
    Ok(sweep.with_best())
}

/// Reads a sweep of a list again if it has values to show, since lists lack the idle keys.
async fn add_extras(client: &Client, listed: &mut SweepDetails) -> Result<(), ClientError> {
    if listed.trials.iter().all(|trial| trial.results.is_empty()) {
        return Ok(());
    }
    let again = sweep(client, &listed.name).await;
    match again {
        Ok(again) => *listed = again,
        // It was removed after the list was read.
        Err(error) if error.code == ErrorCode::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Cuts the groups of a filter from a list that has the newest first.
fn page<T>(mut groups: Vec<T>, filter: &GroupFilter, at: fn(&T) -> GroupPosition) -> GroupPage<T> {
    let total = groups.len() as u64;
    groups.retain(|group| filter.after.as_ref().is_none_or(|after| at(group) < *after));
    let older = groups.len();
    groups.truncate(filter.limit.map_or(older, |limit| limit as usize));
    let next = if groups.len() < older { groups.last().map(at) } else { None };
    GroupPage { groups, total, next }
}

pub(super) async fn sweeps(
    client: &Client,
    filter: &GroupFilter,
) -> Result<GroupPage<SweepDetails>, ClientError> {
    let mut all = client.sweeps().await?;
    all.retain(|it| !filter.unfinished || !it.phase.is_final());
    let found = page(all, filter, |it| (it.submitted_ms, it.name.clone()));
    let mut found = found.map(SweepDetails::bare);
    for listed in &mut found.groups {
        add_extras(client, listed).await?;
    }
    Ok(found)
}

pub(super) async fn pipelines(
    client: &Client,
    filter: &GroupFilter,
) -> Result<GroupPage<PipelineDetails>, ClientError> {
    let mut all = client.pipelines().await?;
    all.retain(|it| !filter.unfinished || it.phase == PipelinePhase::Running);
    Ok(page(all, filter, |it| (it.submitted_ms, it.name.clone())).map(PipelineDetails::bare))
}

pub(super) async fn find_name(
    client: &Client,
    query: &NameQuery,
) -> Result<Option<FoundName>, ClientError> {
    let all: Vec<(String, String)> = match query.kind {
        GroupKind::Sweep => {
            client.sweeps().await?.into_iter().map(|it| (it.name, it.user)).collect()
        }
        GroupKind::Pipeline => {
            client.pipelines().await?.into_iter().map(|it| (it.name, it.user)).collect()
        }
    };
    if let Some(index) = all.iter().position(|(known, _)| *known == query.name) {
        let newer = all[..index].iter().find(|(other, _)| query.is_repeated_by(other));
        let newer = newer.map(|(name, _)| name.clone());
        return Ok(Some(FoundName { name: query.name.clone(), newer }));
    }
    if query.name != JobRef::LAST {
        return Ok(None);
    }
    let mut user = query.user.clone();
    if user.is_none() {
        // A token does not hold the name of its user, but that user's jobs do.
        let own = JobFilter { limit: Some(1), own: true, ..JobFilter::default() };
        user = client.jobs(own).await?.jobs.pop().map(|job| job.into_released().user);
    }
    let own = all.into_iter().find(|(_, owner)| Some(owner) == user.as_ref());
    Ok(own.map(|(name, _)| FoundName { name, newer: None }))
}

pub(super) async fn last_job(
    client: &Client,
    among: Candidates,
) -> Result<Option<JobLine>, ClientError> {
    let mut filter = JobFilter { limit: Some(100), own: true, ..JobFilter::default() };
    let mut page = client.jobs(filter.clone()).await?;
    let sweeps = client.sweeps().await?.into_iter();
    let mut sweeps: HashMap<_, _> = sweeps.map(|it| (it.name, it.submitted_ms)).collect();
    let mut stages = HashMap::new();
    for pipeline in client.pipelines().await? {
        for stage in pipeline.stages.into_iter().filter(|it| it.phase != StagePhase::Reused) {
            stages.extend(stage.job.map(|job| (job, pipeline.submitted_ms)));
            // A later sweep may have taken the name of one that was removed.
            let during = pipeline.submitted_ms..=pipeline.ended_ms.unwrap_or(u64::MAX);
            let submitted_ms = stage.sweep.and_then(|name| sweeps.get_mut(&name));
            if let Some(submitted_ms) = submitted_ms.filter(|ms| during.contains(&**ms)) {
                *submitted_ms = pipeline.submitted_ms;
            }
        }
    }
    let requested_ms = |job: &JobLine| {
        // A reused stage passes for a failed one once its result is removed.
        let stage = stages.get(&job.id).filter(|ms| **ms <= job.submitted_ms);
        stage.or_else(|| sweeps.get(job.sweep.as_ref()?)).copied()
    };
    let mut last = LastSubmission::default();
    loop {
        let is_settled = page.jobs.into_iter().filter(|job| among.include(job.kind())).any(|job| {
            let (created_ms, parent_ms) = (job.submitted_ms, requested_ms(&job));
            last.settles(job, created_ms, parent_ms)
        });
        if is_settled || page.next.is_none() {
            return Ok(last.found());
        }
        filter.after = page.next;
        page = client.jobs(filter.clone()).await?;
    }
}
