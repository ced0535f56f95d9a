//! `fleetune adapters list`.

use clap::Args;
use fleetune_shared::result_filter::{ResultFilter, ResultKind};
use fleetune_shared::view::{JobFilter, JobPage, JobPhase};

use crate::Failure;
use crate::commands::options::annotation::parse_tag;
use crate::commands::options::length::Length;
use crate::commands::options::user::UserFilter;
use crate::commands::remove::cutoff;
use crate::context::Context;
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
        let filter = JobFilter {
            results: true,
            shared: self.shared || user.is_some(),
            tags: self.tags,
            wanted,
            user,
            limit,
            ..JobFilter::default()
        };
        let JobPage { jobs, total, .. } = Box::pin(client.jobs(filter)).await?;
        output.show_list(&AdapterList(&jobs), is_filtered && total == 0)?;
        let more = total.saturating_sub(jobs.len() as u64);
        if more > 0 {
            let how = "`fleetune adapters list --limit N` lists more, `--all` all";
            output.note(&format!("{more} more; {how}"));
        }
        Ok(())
    }
}

/// Lists the stored checkpoints of the newest pruned trials that the user may read.
async fn list_pruned(context: &Context, length: Length, user: &UserFilter) -> Result<(), Failure> {
    let (client, output) = (context.client()?, &context.output);
    let limit = length.limit(output.mode);
    let user = user.name(&client).await?;
    let is_filtered = user.is_some();
    let filter = JobFilter { phases: vec![JobPhase::Pruned], limit, user, ..JobFilter::default() };
    let page = client.jobs(filter).await?;
    let ids: Vec<_> = page.jobs.iter().map(|job| job.id).collect();
    let list = PrunedList(client.readable_jobs(&ids).await?);
    output.show_list(&list, is_filtered && page.total == 0)?;
    let more = page.total.saturating_sub(ids.len() as u64);
    if more > 0 {
        output.note(&format!("{more} older pruned trials may hold more; `--all` lists them"));
    }
    Ok(())
}
