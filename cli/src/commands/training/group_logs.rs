//! `fleetune sweep logs` and `pipeline logs`.

use std::collections::BTreeMap;
use std::pin::pin;

use clap::Args;
use fleetune_proto::Client;
use fleetune_shared::JobId;
use fleetune_shared::view::{JobPhase, JobSummary};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::group::Group;
use crate::Failure;
use crate::commands::job_log::{Headings, JobLog, LogArgs};
use crate::commands::options::timeout::{Timeout, needs};
use crate::fleet::{POLL_INTERVAL, wait};
use crate::output::Output;

#[derive(Clone, Copy, Debug, Args)]
#[command(mut_arg("timeout", needs("follow")))]
pub(super) struct GroupLogs {
    /// Print new lines, also of later jobs, until all have ended
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    log: LogArgs,
}

/// Jobs of a sweep or pipeline, oldest first.
pub(super) struct Members {
    /// Note on how the group had ended before the jobs were listed; `None` while more can come.
    pub(super) end: Option<String>,
    /// Reason why it will not end by itself.
    pub(super) obstacle: Option<String>,
    pub(super) jobs: Vec<JobSummary>,
}

impl GroupLogs {
    /// Runs `work`, which calls [`Self::print`], within the limit of `--timeout`.
    pub(super) async fn limit(
        self,
        client: &Client,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.timeout.limit_if(self.follow, client, work).await
    }

    /// Prints the logs of the jobs that `list` returns, each under its heading.
    pub(super) async fn print(
        self,
        client: &Client,
        group: Group<'_>,
        list: impl AsyncFn() -> Result<Members, Failure>,
        output: &Output,
    ) -> Result<(), Failure> {
        let printing = Box::pin(self.print_members(client, list, output));
        if self.follow { wait(client, group.awaited(), printing).await } else { printing.await }
    }

    /// Only jobs on an agent keep a stream open, because a connection has fewer streams than a sweep
    /// may have paused trials.
    async fn print_members(
        self,
        client: &Client,
        list: impl AsyncFn() -> Result<Members, Failure>,
        output: &Output,
    ) -> Result<(), Failure> {
        let headings = Headings::default();
        let read = async |args: LogArgs, id, known, stops: fn(JobPhase) -> bool| {
            let log = async {
                let mut log = match known {
                    Some(log) => log,
                    None => args.open(client, id, Some(&headings), output).await?,
                };
                log.print_until(stops).await?;
                log.suspend();
                Ok(log)
            };
            match log.await {
                Err(Failure::Error(report)) if report.code == "not_found" => {
                    output.note(&format!("job {id} was removed"));
                    Ok(None)
                }
                log => log.map(Some),
            }
        };
        // A log is `None` here while it is in `live`, and after its job was removed.
        let mut logs: BTreeMap<JobId, Option<JobLog<'_>>> = BTreeMap::new();
        let mut members = list().await?;
        for job in &members.jobs {
            logs.insert(job.id, read(self.log, job.id, None, |_| true).await?);
        }
        let (mut live, mut obstacle) = (FuturesUnordered::new(), None);
        loop {
            for job in &members.jobs {
                let may_grow = |log: &JobLog<'_>| {
                    !is_idle(log.job.phase)
                        || (log.job.phase, log.job.attempt) != (job.phase, job.attempt)
                };
                if logs.get(&job.id).is_none_or(|log| log.as_ref().is_some_and(may_grow)) {
                    let known = logs.insert(job.id, None).flatten();
                    live.push(read(self.log.without_tail(), job.id, known, is_idle));
                }
            }
            let has_ended =
                members.end.is_some() && members.jobs.iter().all(|it| it.phase.is_final());
            if !self.follow || has_ended && live.is_empty() {
                break;
            }
            if obstacle != members.obstacle {
                obstacle = members.obstacle.inspect(|text| output.note(text));
            }
            let mut next = pin!(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                list().await
            });
            members = loop {
                tokio::select! {
                    members = &mut next => break members?,
                    Some(log) = live.next() => {
                        logs.extend(log?.map(|log| (log.job.id, Some(log))));
                    }
                }
            };
        }
        if headings.is_empty() {
            output.note("no job has lines to print");
        }
        if let Some(end) = members.end.filter(|_| self.follow) {
            output.note(&end);
        }
        Ok(())
    }
}

fn is_idle(phase: JobPhase) -> bool {
    !matches!(phase, JobPhase::Assigned | JobPhase::Running)
}
