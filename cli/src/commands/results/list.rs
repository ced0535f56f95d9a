//! `fleetune adapters list`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::Role;
use fleetune_shared::result_filter::{ResultFilter, ResultKind};
use fleetune_shared::view::{JobFilter, JobPhase, JobSummary};

use crate::Failure;
use crate::commands::options::annotation::parse_tag;
use crate::commands::options::length::Length;
use crate::commands::options::user::UserFilter;
use crate::commands::remove::cutoff;
use crate::context::Context;
use crate::fleet::{jobs_where, matching_jobs};
use crate::output::{AdapterList, PrunedList, now_ms};

/// List the results of jobs that succeeded, newest first
///
/// It lists your own results, or all results for an admin. The result of a `generate` job is listed
/// as `rows`, and `adapters remove` removes it.
#[derive(Debug, Default, Args)]
pub(crate) struct List {
    #[command(flatten)]
    length: Length,
    #[command(flatten)]
    user: UserFilter,
    /// Also list the results that other users have shared with you
    ///
    /// `--user` lists the shared results of that user without this flag.
    #[arg(long, conflicts_with = "mine")]
    shared: bool,
    /// Only results with this tag; if given several times, with all of them
    #[arg(long = "tag", alias = "tags", value_name = "TAG")]
    #[arg(value_delimiter = ',', value_parser = parse_tag)]
    tags: Vec<String>,
    /// Only results of this kind: adapter, model, report or rows; may be given several times
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',')]
    kinds: Vec<ResultKind>,
    /// Only results of jobs that ended since a date such as 2026-03-01, or within an age such as 7d
    #[arg(long, value_name = "DATE|AGE", value_parser = |text: &str| cutoff(text, now_ms()))]
    since: Option<u64>,
    /// Only results of jobs that ended before this time, which is written as for --since
    #[arg(long, value_name = "DATE|AGE", value_parser = |text: &str| cutoff(text, now_ms()))]
    ended_before: Option<u64>,
    /// List the checkpoints that pruned trials hold instead
    #[arg(long, conflicts_with_all = ["shared", "tags", "kinds", "since", "ended_before"])]
    pruned: bool,
}

impl List {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.pruned {
            return Box::pin(list_pruned(context, self.length, &self.user)).await;
        }
        let (client, output) = (context.client()?, &context.output);
        let limit = self.length.limit(output.mode);
        let user = self.user.name(&client).await?;
        let wanted =
            ResultFilter { kinds: self.kinds, since_ms: self.since, before_ms: self.ended_before };
        let is_filtered = user.is_some() || !self.tags.is_empty() || !wanted.is_empty();
        let asks_for_others = self.shared || user.is_some();
        let stored =
            JobFilter { limit, user, tags: self.tags, results: true, ..JobFilter::default() };
        let page = match wanted.is_empty() {
            true => Box::pin(matching_jobs(&client, stored.clone())).await?,
            false => Box::pin(jobs_where(&client, stored.clone(), |it| wanted.passes(it))).await?,
        };
        let (mut jobs, mut total) = (page.jobs, page.total);
        if asks_for_others {
            let mut shared = Box::pin(shared_results(&client, stored)).await?;
            shared.retain(|job| wanted.passes(job));
            total += shared.len() as u64;
            jobs.extend(shared);
            jobs.sort_by_key(|job| Reverse(job.id));
            jobs.truncate(limit.map_or(usize::MAX, |limit| limit as usize));
        }
        output.show_list(&AdapterList(&jobs), is_filtered && total == 0)?;
        let more = total.saturating_sub(jobs.len() as u64);
        if more > 0 {
            let how = "`fleetune adapters list --limit N` lists more, `--all` all";
            output.note(&format!("{more} more; {how}"));
        }
        Ok(())
    }
}

/// Returns the readable jobs of other users that the coordinator leaves out of a list of results,
/// with their results. An admin's list leaves out none.
async fn shared_results(client: &Client, stored: JobFilter) -> Result<Vec<JobSummary>, Failure> {
    let caller = match Box::pin(client.identity()).await? {
        Some((name, role)) if role != Role::Admin && stored.user.as_ref() != Some(&name) => name,
        _ => return Ok(Vec::new()),
    };
    let phases = vec![JobPhase::Succeeded];
    let succeeded = JobFilter { phases, results: false, limit: None, ..stored };
    let is_shared = |job: &JobSummary| !job.private && job.user != caller;
    let mut lines = jobs_where(client, succeeded, is_shared).await?.jobs;
    let ids = Vec::from_iter(lines.iter().map(|job| job.id));
    let details = client.readable_jobs(&ids).await?;
    let mut details = BTreeMap::from_iter(details.into_iter().map(|it| (it.id, it)));
    for line in &mut lines {
        if let Some(job) = details.remove(&line.id) {
            line.artifact = job.artifact;
            line.lineage = job.lineage;
        }
    }
    Ok(lines)
}

/// Lists the stored checkpoints of the newest pruned trials that the user may read.
async fn list_pruned(context: &Context, length: Length, user: &UserFilter) -> Result<(), Failure> {
    let (client, output) = (context.client()?, &context.output);
    let limit = length.limit(output.mode);
    let user = user.name(&client).await?;
    let is_filtered = user.is_some();
    let filter = JobFilter { phases: vec![JobPhase::Pruned], limit, user, ..JobFilter::default() };
    let page = matching_jobs(&client, filter).await?;
    let ids: Vec<_> = page.jobs.iter().map(|job| job.id).collect();
    let list = PrunedList(client.readable_jobs(&ids).await?);
    output.show_list(&list, is_filtered && page.total == 0)?;
    let more = page.total.saturating_sub(ids.len() as u64);
    if more > 0 {
        output.note(&format!("{more} older pruned trials may hold more; `--all` lists them"));
    }
    Ok(())
}
