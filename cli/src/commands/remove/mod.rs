//! Removal of jobs, and the options of `fleetune job remove` and `fleetune adapters remove`.

mod plan;
mod request;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::JobSelection;
use fleetune_shared::view::JobPhase;
use fleetune_shared::view_query::GroupFilter;
use jiff::Timestamp;

use crate::Failure;
use crate::commands::options::duration::duration;
use crate::context::Context;
use crate::fleet::{Selector, TypedName, sweep_jobs};
use crate::output::{Output, now_ms, own_clock_ms, sanitize_line};

pub(crate) use request::{RemovalArgs, RemovalRequest};

/// Ended jobs to remove. A job must match all given options.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// Jobs: 7, 3-5, last, a name, name:007
    #[arg(value_name = "JOB", required_unless_present_any = ["sweep", "ended_before", "failed", "pruned"])]
    jobs: Vec<Selector>,
    /// Only jobs of this sweep
    #[arg(long, value_name = "NAME")]
    sweep: Option<String>,
    /// Only jobs that ended before this time: an age such as 30d or 12h, or a date such as
    /// 2026-03-01 (UTC)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| cutoff(text, now_ms()).map(|_| text.to_owned()))]
    ended_before: Option<String>,
    /// Only jobs that failed or were cancelled
    #[arg(long)]
    failed: bool,
    /// Only trials that their sweep has pruned; with --failed, both kinds of jobs
    ///
    /// `job resume` cannot continue them afterwards.
    #[arg(long)]
    pruned: bool,
    #[command(flatten)]
    args: RemovalArgs,
}

impl Remove {
    /// Removes the jobs with all their data.
    pub(crate) async fn jobs(self, context: &Context) -> Result<(), Failure> {
        self.run(context, false).await
    }

    /// Removes the jobs' files and keeps the jobs.
    pub(crate) async fn files(self, context: &Context) -> Result<(), Failure> {
        self.run(context, true).await
    }

    async fn run(self, context: &Context, jobs_stay: bool) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let mut selection = self.selection(&client).await?;
        if let Some(time) = &self.ended_before {
            note_unfinished(&client, output).await?;
            // The fleet has answered with its date. A job must be old by both clocks.
            let now_ms = now_ms().min(own_clock_ms());
            selection.ended_before_ms =
                Some(cutoff(time, now_ms).map_err(|why| Failure::usage(&why))?);
        }
        let jobs = self.jobs.iter().map(TypedName::Job);
        let names = jobs.chain(self.sweep.as_deref().map(TypedName::Sweep)).collect();
        let is_single =
            selection.jobs.len() == 1 && matches!(&self.jobs[..], [job] if !job.is_range());
        let request = RemovalRequest { selection, names, is_single, jobs_stay, args: self.args };
        Box::pin(request.run(&client, output)).await
    }

    async fn selection(&self, client: &Client) -> Result<JobSelection, Failure> {
        let jobs = Selector::resolve_own(&self.jobs, client).await?.into_iter().collect();
        let sweep = match &self.sweep {
            Some(name) => Some(sweep_jobs(client, name).await?.0),
            None => None,
        };
        let mut phases = BTreeSet::new();
        if self.failed {
            phases.extend([JobPhase::Failed, JobPhase::Cancelled]);
        }
        if self.pruned {
            phases.insert(JobPhase::Pruned);
        }
        Ok(JobSelection { jobs, sweep, phases, ..JobSelection::default() })
    }
}

/// Names the sweeps and pipelines whose results a selection by age leaves out.
async fn note_unfinished(client: &Client, output: &Output) -> Result<(), Failure> {
    let unfinished = GroupFilter { unfinished: true, ..GroupFilter::default() };
    let sweeps = client.sweep_page(&unfinished).await?.map(|it| it.name);
    let pipelines = client.pipeline_page(&unfinished).await?.map(|it| it.name);
    let names = [sweeps.groups, pipelines.groups].concat();
    if !names.is_empty() {
        let names = sanitize_line(&names.join(", "));
        output
            .note(&format!("unfinished sweeps and pipelines keep the results they need: {names}"));
    }
    Ok(())
}

/// Parses an age such as `30d` or a date such as `2026-03-01`. Returns milliseconds since the Unix
/// epoch.
pub(super) fn cutoff(text: &str, now_ms: u64) -> Result<u64, String> {
    let ago = |age: Duration| now_ms.checked_sub(u64::try_from(age.as_millis()).ok()?);
    let date = |text: &str| {
        let time: Timestamp = text.parse().or_else(|_| format!("{text}T00Z").parse()).ok()?;
        u64::try_from(time.as_millisecond()).ok()
    };
    let moment = duration(text).ok().and_then(ago).or_else(|| date(text));
    moment.ok_or_else(|| "expected a time such as 30d or 12h, or a date such as 2026-03-01".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cutoff_is_an_age_or_a_date() {
        const HOUR: u64 = 3_600_000;
        let now = 1_772_361_000_000;
        assert_eq!(cutoff("30d", now), Ok(now - 720 * HOUR));
        assert_eq!(cutoff("2w 12h", now), Ok(now - 348 * HOUR));
        assert_eq!(cutoff("2026-03-01", now), Ok(1_772_323_200_000));
        assert_eq!(cutoff("2026-03-01T10:30:00Z", now), Ok(now));
        for text in ["30", "-1d", "1000000d", "2 months", "soon"] {
            assert!(cutoff(text, now).is_err(), "{text}");
        }
    }
}
