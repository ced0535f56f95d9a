//! `fleetune job list`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_proto::internal::ReadsJobs;
use fleetune_shared::internal::{Importances, JobLine, LinePage};
use fleetune_shared::view::{JobFilter, JobPhase};

use crate::Failure;
use crate::commands::options::annotation::parse_tag;
use crate::commands::options::length::Length;
use crate::context::Context;
use crate::fleet::{matching_jobs, own_user, show_jobs, sweep_name};

/// List jobs.
///
/// It lists running jobs, waiting jobs and the last ten that ended, newest first. A table has at
/// most 50 of each, unless you give --limit or --all. A narrow terminal gets fewer columns, and the
/// reasons why jobs wait or failed stand below the table.
#[derive(Debug, Args)]
pub(crate) struct Jobs {
    #[command(flatten)]
    length: Length,
    /// Only jobs in this phase; may be given several times
    #[arg(long, value_name = "PHASE")]
    phase: Vec<Phase>,
    /// Only jobs of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only your own jobs
    #[arg(long, alias = "me", conflicts_with = "user")]
    mine: bool,
    /// Only the trials of this sweep, or of the `last` one
    #[arg(long, value_name = "NAME")]
    sweep: Option<String>,
    /// Only jobs with this name
    #[arg(long)]
    name: Option<String>,
    /// Only jobs with this tag; if given several times, with all of them
    #[arg(long = "tag", alias = "tags", value_name = "TAG")]
    #[arg(value_delimiter = ',', value_parser = parse_tag)]
    tags: Vec<String>,
    /// Show the list again after every change, until Ctrl-C
    #[arg(long, short)]
    watch: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phase {
    Queued,
    Assigned,
    Running,
    Paused,
    /// With the jobs that were stopped
    Succeeded,
    /// Ended early with a result
    Stopped,
    Failed,
    Cancelled,
    Pruned,
}

impl From<Phase> for JobPhase {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Queued => Self::Queued,
            Phase::Assigned => Self::Assigned,
            Phase::Running => Self::Running,
            Phase::Succeeded | Phase::Stopped => Self::Succeeded,
            Phase::Failed => Self::Failed,
            Phase::Cancelled => Self::Cancelled,
            Phase::Paused => Self::Paused,
            Phase::Pruned => Self::Pruned,
        }
    }
}

/// Number of ended jobs that are listed by default.
const ENDED_MAX: u32 = 10;
/// Pause between two requests with `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

impl Jobs {
    pub(crate) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let client = context.client()?;
        if self.mine {
            self.user = Some(client.identity().await?.map_or_else(own_user, |(user, _)| user));
        }
        if let Some(name) = &self.sweep {
            self.sweep = Some(sweep_name(&client, name).await?);
        }
        let (jobs, note) = self.list(&client, context).await?;
        if let Some(sweep) = self.sweep.as_ref().filter(|_| jobs.is_empty()) {
            // An unknown sweep is an error, not an empty list.
            client.views().sweep(sweep, Importances::Omitted).await?;
        }
        show_jobs(&client, &jobs, &context.output).await?;
        if let Some(note) = note {
            context.output.note(&note);
        }
        if !self.watch {
            return Ok(());
        }
        let mut shown = jobs;
        loop {
            tokio::time::sleep(WATCH_EVERY).await;
            let (jobs, _) = self.list(&client, context).await?;
            if jobs != shown {
                context.output.clear_screen();
                show_jobs(&client, &jobs, &context.output).await?;
                shown = jobs;
            }
        }
    }

    /// Returns the jobs, and a note about those that are left out.
    async fn list(
        &self,
        client: &Client,
        context: &Context,
    ) -> Result<(Vec<JobLine>, Option<String>), Failure> {
        let (mut listed, mut left_out) = (BTreeMap::new(), Vec::new());
        for (what, filter) in self.groups(self.length.limit(context.output.mode)) {
            let page = self.page(client, filter).await?;
            left_out.push((page.total.saturating_sub(page.jobs.len() as u64), what));
            // A job whose phase changes between two requests is listed once, with its latest state.
            listed.extend(page.jobs.into_iter().map(|job| (job.id, job)));
        }
        let mut jobs: Vec<JobLine> = listed.into_values().rev().collect();
        if left_out.len() > 1 {
            jobs.sort_by_key(|job| phase_order(job.phase));
        }
        Ok((jobs, note(&left_out)))
    }

    /// Returns the jobs of a filter. To the coordinator, a stopped job has succeeded.
    async fn page(&self, client: &Client, mut filter: JobFilter) -> Result<LinePage, Failure> {
        if !self.phase.contains(&Phase::Stopped) || self.phase.contains(&Phase::Succeeded) {
            return matching_jobs(client, filter).await;
        }
        let limit = filter.limit.take().map_or(usize::MAX, |limit| limit as usize);
        let mut page = matching_jobs(client, filter).await?;
        page.jobs.retain(|job| job.stopped || job.phase != JobPhase::Succeeded);
        page.total = page.jobs.len() as u64;
        page.jobs.truncate(limit);
        Ok(page)
    }

    /// Returns a label and a filter for each group of jobs. Groups follow the order of a job's
    /// phases, so that a job whose phase changes between two requests is not missed.
    fn groups(&self, limit: Option<u32>) -> Vec<(&'static str, JobFilter)> {
        let part = |phases: &[JobPhase], limit| JobFilter {
            phases: phases.to_vec(),
            limit,
            user: self.user.clone(),
            sweep: self.sweep.clone(),
            name: self.name.clone(),
            tags: self.tags.clone(),
            ..JobFilter::default()
        };
        let is_selection = self.sweep.is_some() || self.name.is_some() || !self.tags.is_empty();
        if !self.phase.is_empty() || self.length.all || is_selection {
            let phases: Vec<JobPhase> = self.phase.iter().map(|phase| (*phase).into()).collect();
            return vec![("", part(&phases, limit))];
        }
        let ended = [JobPhase::Succeeded, JobPhase::Failed, JobPhase::Cancelled, JobPhase::Pruned];
        vec![
            (" waiting", part(&[JobPhase::Queued], limit)),
            (" running", part(&[JobPhase::Assigned, JobPhase::Running], limit)),
            (" paused", part(&[JobPhase::Paused], self.length.limit.or(Some(ENDED_MAX)))),
            (" ended", part(&ended, self.length.limit.or(Some(ENDED_MAX)))),
        ]
    }
}

/// Returns the position of a phase in the list.
fn phase_order(phase: JobPhase) -> u8 {
    match phase {
        JobPhase::Assigned | JobPhase::Running => 0,
        JobPhase::Queued => 1,
        JobPhase::Paused => 2,
        JobPhase::Succeeded | JobPhase::Failed | JobPhase::Cancelled | JobPhase::Pruned => 3,
    }
}

/// Describes how many jobs of each group are not listed, and how to list them.
fn note(left_out: &[(u64, &str)]) -> Option<String> {
    let parts = left_out.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, what)| format!("{count} more{what}")).collect();
    (!parts.is_empty())
        .then(|| format!("{}; `--limit N` lists more of them, `--all` every job", parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_jobs_are_counted() {
        assert_eq!(note(&[(0, " running"), (0, " ended")]), None);
        let text = note(&[(0, " running"), (950, " waiting"), (51_990, " ended")]).unwrap();
        assert!(text.starts_with("950 more waiting, 51990 more ended; `--limit"), "{text}");
    }

    #[test]
    fn unfinished_jobs_are_listed_first_by_default() {
        let jobs = |phase: &[Phase], all, limit| Jobs {
            watch: false,
            user: None,
            mine: false,
            sweep: None,
            name: None,
            tags: Vec::new(),
            length: Length { all, limit },
            phase: phase.to_vec(),
        };
        let limits = |jobs: Jobs, limit| -> Vec<_> {
            jobs.groups(limit).into_iter().map(|(_, f)| (f.phases.len(), f.limit)).collect()
        };
        let usual = limits(jobs(&[], false, None), Some(50));
        assert_eq!(usual, [(1, Some(50)), (2, Some(50)), (1, Some(10)), (4, Some(10))]);
        assert_eq!(limits(jobs(&[], false, Some(20)), Some(20))[3], (4, Some(20)));
        assert_eq!(limits(jobs(&[], true, None), None), [(0, None)]);
        assert_eq!(limits(jobs(&[Phase::Failed], false, None), Some(50)), [(1, Some(50))]);
    }
}
