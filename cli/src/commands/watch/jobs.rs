//! `fleetune job list`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, ValueEnum};
use fleetune_proto::Client;
use fleetune_shared::AgentName;
use fleetune_shared::provenance::ProvenanceFilter;
use fleetune_shared::view::{JobFilter, JobPage, JobPhase, JobSummary};
use fleetune_shared::view_query::Importances;

use crate::Failure;
use crate::commands::options::annotation::parse_tag;
use crate::commands::options::length::Length;
use crate::commands::options::provenance::MadeFrom;
use crate::commands::options::timeout::{Timeout, needs};
use crate::commands::options::user::UserFilter;
use crate::commands::remove::cutoff;
use crate::context::Context;
use crate::fleet::{Awaited, jobs_where, show_jobs, sweep_name, wait};
use crate::output::{JobList, Mode, Output, now_ms};

/// List jobs.
///
/// It lists running jobs, waiting jobs and the last ten that ended, newest first. A table has at
/// most 50 of each, unless you give --limit or --all. A narrow terminal gets fewer columns, and the
/// reasons why jobs wait or failed stand below the table.
#[derive(Debug, Default, Args)]
#[command(mut_arg("timeout", needs("watch")))]
pub(crate) struct Jobs {
    #[command(flatten)]
    length: Length,
    /// Only jobs in this phase; may be given several times
    #[arg(long, value_name = "PHASE")]
    phase: Vec<Phase>,
    #[command(flatten)]
    owner: UserFilter,
    /// Only jobs submitted since a date such as 2026-03-01, or within an age such as 7d
    #[arg(long, value_name = "DATE|AGE", value_parser = |text: &str| cutoff(text, now_ms()))]
    since: Option<u64>,
    /// Only jobs whose current or last attempt is on this agent
    #[arg(long, value_name = "NAME")]
    agent: Option<AgentName>,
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
    #[command(flatten)]
    made_from: MadeFrom,
    // Its filter, so that `--watch` hashes the file once.
    #[arg(skip)]
    provenance: ProvenanceFilter,
    /// Show the list again after every change, until Ctrl-C
    #[arg(long, short)]
    watch: bool,
    #[command(flatten)]
    timeout: Timeout,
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

/// Filters that the coordinator lacks.
#[derive(Default, PartialEq, Eq)]
struct LocalFilter {
    /// Whether only stopped jobs are wanted of those that the coordinator calls succeeded.
    omits_completed: bool,
    since: Option<u64>,
    agent: Option<AgentName>,
}

impl LocalFilter {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn passes(&self, job: &JobSummary) -> bool {
        (!self.omits_completed || job.was_stopped() || job.phase != JobPhase::Succeeded)
            && self.since.is_none_or(|since| job.submitted_ms >= since)
            && (self.agent.is_none() || self.agent == job.agent)
    }

    /// Returns the jobs that pass both this filter and the coordinator's.
    async fn page(&self, client: &Client, filter: JobFilter) -> Result<JobPage, Failure> {
        if self.is_empty() {
            return Ok(client.jobs(filter).await?);
        }
        jobs_where(client, filter, |job| self.passes(job)).await
    }
}

/// Number of ended jobs that are listed by default.
const ENDED_MAX: u32 = 10;
/// Pause between two requests with `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);

impl Jobs {
    pub(crate) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.provenance = self.made_from.filter()?;
        let client = context.client()?;
        let user = self.owner.name(&client).await?;
        if let Some(name) = &self.sweep {
            self.sweep = Some(sweep_name(&client, name).await?);
        }
        let (jobs, note) = self.list(&client, user.as_deref(), context).await?;
        if let Some(sweep) = self.sweep.as_ref().filter(|_| jobs.is_empty()) {
            // An unknown sweep is an error, not an empty list.
            client.sweep_with(sweep, Importances::Omitted).await?;
        }
        self.show(&client, &jobs, &context.output).await?;
        if let Some(note) = note {
            context.output.note(&note);
        }
        if !self.watch {
            return Ok(());
        }
        let mut shown = jobs;
        let watching = Box::pin(async {
            loop {
                tokio::time::sleep(WATCH_EVERY).await;
                let (jobs, _) = self.list(&client, user.as_deref(), context).await?;
                if jobs != shown {
                    context.output.clear_screen();
                    self.show(&client, &jobs, &context.output).await?;
                    shown = jobs;
                }
            }
        });
        self.timeout.limit(&client, wait(&client, Awaited::Nothing, watching)).await
    }

    async fn show(
        &self,
        client: &Client,
        jobs: &[JobSummary],
        output: &Output,
    ) -> Result<(), Failure> {
        if output.mode == Mode::Json {
            return show_jobs(client, jobs, output).await;
        }
        let is_filtered = self.is_selection() || self.owner.is_given();
        output.show_list(&JobList::new(jobs), is_filtered && jobs.is_empty())
    }

    /// Returns whether a filter other than the user's is given.
    fn is_selection(&self) -> bool {
        self.sweep.is_some()
            || self.name.is_some()
            || !self.local_filter().is_empty()
            || !self.tags.is_empty()
            || !self.provenance.is_empty()
            || !self.phase.is_empty()
    }

    fn local_filter(&self) -> LocalFilter {
        let has = |phase| self.phase.contains(&phase);
        LocalFilter {
            omits_completed: has(Phase::Stopped) && !has(Phase::Succeeded),
            since: self.since,
            agent: self.agent.clone(),
        }
    }

    /// Returns the jobs, and a note about those that are left out.
    async fn list(
        &self,
        client: &Client,
        user: Option<&str>,
        context: &Context,
    ) -> Result<(Vec<JobSummary>, Option<String>), Failure> {
        let (mut listed, mut left_out) = (BTreeMap::new(), Vec::new());
        for (what, filter) in self.groups(user, self.length.limit(context.output.mode)) {
            let page = self.local_filter().page(client, filter).await?;
            left_out.push((page.total.saturating_sub(page.jobs.len() as u64), what));
            // A job whose phase changes between two requests is listed once, with its latest state.
            listed.extend(page.jobs.into_iter().map(|job| (job.id, job)));
        }
        let mut jobs: Vec<JobSummary> = listed.into_values().rev().collect();
        if left_out.len() > 1 {
            jobs.sort_by_key(|job| phase_order(job.phase));
        }
        Ok((jobs, note(&left_out)))
    }

    /// Returns a label and a filter for each group of jobs. Groups follow the order of a job's
    /// phases, so that a job whose phase changes between two requests is not missed.
    fn groups(&self, user: Option<&str>, limit: Option<u32>) -> Vec<(&'static str, JobFilter)> {
        let part = |phases: &[JobPhase], limit| JobFilter {
            phases: phases.to_vec(),
            limit,
            user: user.map(str::to_owned),
            sweep: self.sweep.clone(),
            name: self.name.clone(),
            tags: self.tags.clone(),
            made_from: self.provenance.clone(),
            ..JobFilter::default()
        };
        if self.length.all || self.is_selection() {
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
    fn jobs_are_filtered_by_time_and_agent() {
        let named = |name: &str| AgentName::try_from(name.to_owned()).ok();
        let mut job = JobSummary::from(&crate::output::tests::views::jobs()[0]);
        job.submitted_ms = 5;
        job.agent = named("ws1");
        let passes =
            |since, agent| Jobs { since, agent, ..Jobs::default() }.local_filter().passes(&job);
        assert!(passes(None, None) && passes(Some(5), named("ws1")));
        assert!(!passes(Some(6), None) && !passes(None, named("ws2")));
    }

    #[test]
    fn omitted_jobs_are_counted() {
        assert_eq!(note(&[(0, " running"), (0, " ended")]), None);
        let text = note(&[(0, " running"), (950, " waiting"), (51_990, " ended")]).unwrap();
        assert!(text.starts_with("950 more waiting, 51990 more ended; `--limit"), "{text}");
    }

    #[test]
    fn unfinished_jobs_are_listed_first_by_default() {
        let jobs = |phase: &[Phase], all, limit| Jobs {
            length: Length { all, limit },
            phase: phase.to_vec(),
            ..Jobs::default()
        };
        let limits = |jobs: Jobs, limit| -> Vec<_> {
            jobs.groups(None, limit).into_iter().map(|(_, f)| (f.phases.len(), f.limit)).collect()
        };
        let usual = limits(jobs(&[], false, None), Some(50));
        assert_eq!(usual, [(1, Some(50)), (2, Some(50)), (1, Some(10)), (4, Some(10))]);
        assert_eq!(limits(jobs(&[], false, Some(20)), Some(20))[3], (4, Some(20)));
        assert_eq!(limits(jobs(&[], true, None), None), [(0, None)]);
        assert_eq!(limits(jobs(&[Phase::Failed], false, None), Some(50)), [(1, Some(50))]);
    }
}
