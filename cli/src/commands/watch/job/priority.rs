//! `fleetune job priority`.

use clap::Args;

use super::change::{change_each, note_ended};
use super::selection::JobArgs;
use crate::Failure;
use crate::context::Context;
use crate::fleet::show_whole_jobs;
use crate::output::sanitize_line;

/// Change the priority of jobs that have not ended.
///
/// The priority may be negative, as in `fleetune job priority 7 -1`.
#[derive(Debug, Args)]
#[command(override_usage = "fleetune job priority [OPTIONS] <JOB...|--sweep NAME> <PRIORITY>")]
pub(crate) struct Priority {
    /// Jobs (7, 3-5, last, a name), and then the new priority; a higher one goes first and may
    /// preempt running jobs
    // The parser takes no optional list before a required argument.
    #[arg(required = true, value_name = "JOB|PRIORITY", allow_negative_numbers = true)]
    words: Vec<String>,
    /// The trials that this sweep has now, or the `last` one; `sweep priority` also sets later ones
    #[arg(long, value_name = "NAME")]
    sweep: Option<String>,
}

impl Priority {
    pub(super) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let priority = self.words.pop().and_then(|word| word.parse::<i32>().ok());
        let Some(priority) = priority.filter(|_| self.words.is_empty() == self.sweep.is_some())
        else {
            return Err(Failure::usage("expected either jobs or --sweep, and then a whole number")
                .hint("`fleetune job priority 7 10` gives job 7 the priority 10"));
        };
        let jobs = self.words.iter().map(|word| word.parse()).collect::<Result<_, _>>()?;
        let args = JobArgs { jobs, sweep: self.sweep };
        let (client, output) = (context.client()?, &context.output);
        if let Some(name) = &args.sweep {
            output.note(&sanitize_line(&format!(
                "later trials keep the sweep's priority; `fleetune sweep priority {name} {priority}` sets that too"
            )));
        }
        let ids = args.own(&client, output, |job| !job.phase.is_final()).await?;
        let change = async |id| client.set_priority(id, priority).await;
        let jobs = change_each(&args, &ids, output, change).await?;
        note_ended("not changed", jobs.iter().filter(|job| job.phase.is_final()), output);
        for job in jobs.iter().filter(|job| !job.phase.is_final()) {
            output.note(&format!("job {} has priority {}", job.id, job.priority));
        }
        show_whole_jobs(&jobs, output)
    }
}
