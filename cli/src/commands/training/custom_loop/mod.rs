//! `fleetune loop`.

mod script;
mod signals;
mod submission;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Args;
use fleetune_gateway::{Ending, Gateway};
use fleetune_proto::Client;
use fleetune_shared::view::JobPhase;

use crate::Failure;
use crate::commands::account::env::Variables;
use crate::commands::submission::TrainingArgs;
use crate::context::Context;
use crate::output::Output;
use crate::recipe::SetArgs;
use signals::Signals;
use submission::{ChildSubmitter, JOB_VARIABLE};

/// Runs a script that uses Tinker's SDK. Each of its training clients is a job of the fleet.
#[derive(Debug, Args)]
#[allow(clippy::duplicated_attributes, reason = "each `mut_arg` names another argument")]
#[command(mut_arg("wait", hidden), mut_arg("follow", hidden), mut_arg("dry_run", hidden))]
pub(crate) struct Loop {
    /// The script, such as `python train.py`; without one, print the variables for a notebook and
    /// run until Ctrl-C
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    set: SetArgs,
    #[command(flatten)]
    args: TrainingArgs,
    /// Only submit this job for a running gateway
    #[arg(long, env = JOB_VARIABLE, hide = true)]
    new_job: Option<String>,
}

fn hidden(flag: clap::Arg) -> clap::Arg {
    flag.hide(true)
}

impl Loop {
    /// Returns whether this process submits a job, and so reads a model.
    pub(crate) fn submits(&self) -> bool {
        self.new_job.is_some()
    }

    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.args.send.waits() || self.args.send.dry_run {
            return Err(Failure::usage("a loop takes no --wait, --follow or --dry-run")
                .hint("`fleetune estimate` sizes a recipe with `task: loop`"));
        }
        let changes = self.set.changes()?;
        if let Some(job) = &self.new_job {
            return submission::run_child(context, job, &changes, &self.args).await;
        }
        let (client, output) = (context.client()?, &context.output);
        client.who_am_i().await?;
        let failed = |error| Failure::new("io", format!("starting the gateway: {error}"));
        let mut signals = Signals::catch().map_err(failed)?;
        let gateway =
            Gateway::start(client.clone(), ChildSubmitter(*output)).await.map_err(failed)?;
        let status = self.serve(gateway.variables(), &mut signals, output).await?;
        let finished = tokio::select! {
            finished = finish(gateway, &client, output) => finished,
            () = signals.repeated(output) => Err(Failure::Interrupted(Some(
                "the fleet ends the jobs after `disconnect_seconds`; `fleetune job stop` ends one now".into(),
            ))),
        };
        if status == 0 {
            return finished;
        }
        finished.map_err(|failure| failure.status(status))?;
        Err(Failure::Status(ExitCode::from(status)))
    }

    /// Waits for the script and returns its exit status. Without a script, waits for a signal.
    async fn serve(
        &self,
        variables: Vec<(&'static str, String)>,
        signals: &mut Signals,
        output: &Output,
    ) -> Result<u8, Failure> {
        if let Some((program, arguments)) = self.command.split_first() {
            return script::run(program, arguments, variables, signals).await;
        }
        output.show(&Variables(variables))?;
        output.note("set these variables before you create a client; Ctrl-C ends its jobs");
        signals.next().await;
        Ok(0)
    }
}

/// Ends the gateway's jobs, and says what became of each.
async fn finish(gateway: Gateway, client: &Client, output: &Output) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for Ending { job, error, .. } in gateway.finish().await {
        if let Some(error) = error {
            errors.push(error);
        } else if client.job(job).await?.phase == JobPhase::Succeeded {
            output.note(&format!(
                "job {job} has ended; `fleetune adapters pull {job}` fetches its weights"
            ));
        } else {
            output.note(&format!("job {job} ended without a result"));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::new("job_failed", errors.join("; "))) }
}
