//! `fleetune loop`.

mod script;
mod submission;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Args;
use fleetune_agent::ShutdownSignals;
use fleetune_gateway::{Ending, Gateway};
use fleetune_proto::Client;
use fleetune_proto::client::retry::extend_retries;
use fleetune_proto::client::retry_period::RetryPeriod;
use fleetune_shared::ScriptEnd;
use fleetune_shared::view::{JobPhase, JobView};

use crate::Failure;
use crate::commands::account::env::Variables;
use crate::commands::submission::{TrainingArgs, check_loop_changes};
use crate::context::Context;
use crate::fleet::own_user;
use crate::output::{Output, has_saved_step};
use crate::recipe::SetArgs;
use submission::{ChildSubmitter, JOB_VARIABLE};

const SET_HELP: &str = "Set a key of each job to a YAML value, such as load_in_4bit=true or max_length=4096; may be given several times";
const SET_DETAILS: &str = "\
It takes precedence over the script. These keys and their aliases are accepted, and all others \
are refused before the script starts.

Placement: `name`, `priority`, `notify`, `gpu`, `min_compute_capability`, `labels`, \
`anti_affinity`.

Base: `dtype`, `compute_dtype`, `load_in_4bit`, `load_in_8bit`, `bnb_4bit_*`.

Adapter: `init_adapter`, `allow_other_base`, `r`, `lora_alpha`, `use_rslora`, `target_modules`, \
`exclude_modules`, `target_parameters`, `layers_to_transform`, `rank_pattern`, `alpha_pattern`, `seed`.

Images: `use_images`, `image_min_pixels`, `image_max_pixels`, `max_soft_tokens`, \
`do_image_splitting`, `freeze_vision_tower`, `freeze_multi_modal_projector`.

Memory: `max_length`, `max_num_seqs`, `gradient_checkpointing`, `activation_offloading`.

Checkpoints: `save_steps`, `save_minutes`, `save_total_limit`.

Only for loops: `idle_seconds`, `disconnect_seconds`, `user_metadata`.

The script sets the base with `base_model`, and the learning rate with `AdamParams`.";

/// Run your own training loop, written with Tinker's SDK, on the fleet.
///
/// Each training client of the script is a job of the fleet. The script gets TINKER_BASE_URL with a
/// free port on loopback, a random TINKER_API_KEY, TINKER_TELEMETRY=0, and 127.0.0.1 added to
/// no_proxy. Without a command, --json prints these variables in a form for `os.environ.update`.
/// The options apply to every job of the script.
///
/// Standard error shows each job's number, why a request waits, and why a call of a training client
/// has failed. The script gets standard input and output, SIGINT, SIGTERM and SIGHUP. When it ends,
/// with or without an error, the command waits until the last weights are stored; two more signals
/// end that wait.
///
/// The exit status is the script's, or 128 + N after signal N. It is 126 if the script is not
/// executable, and 127 if it is not found. It is 1 if the fleet cannot be reached, or if the script
/// succeeded but the job of a training client failed, was stopped or was cancelled.
#[derive(Debug, Args)]
#[allow(clippy::duplicated_attributes, reason = "each `mut_arg` names another argument")]
#[command(mut_arg("wait", hidden), mut_arg("follow", hidden), mut_arg("dry_run", hidden))]
#[command(mut_arg("timeout", hidden_and_unbound), mut_arg("set", with_loop_keys))]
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

/// Lets the flag reach the refusal in [`Loop::run`], instead of demanding another refused one.
fn hidden_and_unbound(flag: clap::Arg) -> clap::Arg {
    hidden(flag).requires(clap::builder::Resettable::<clap::Id>::Reset)
}

fn with_loop_keys(flag: clap::Arg) -> clap::Arg {
    flag.help(SET_HELP).long_help(format!("{SET_HELP}\n\n{SET_DETAILS}"))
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
        if self.args.send.timeout.is_given() {
            return Err(Failure::usage("a loop takes no --timeout; it ends with its script"));
        }
        let changes = self.set.changes()?;
        check_loop_changes(&changes)?;
        if let Some(job) = &self.new_job {
            return submission::run_child(context, job, changes, &self.args).await;
        }
        let (client, output) = (context.client()?, &context.output);
        client.who_am_i().await?;
        let failed = |error| Failure::new("io", format!("starting the gateway: {error}"));
        let mut signals = ShutdownSignals::catch().map_err(failed)?;
        let named = self.args.send.user.clone().filter(|name| !name.is_empty());
        let user = named.or_else(|| (!client.is_identified()).then(own_user));
        let gateway =
            Gateway::start(client.clone(), ChildSubmitter(*output), user).await.map_err(failed)?;
        let status = self.serve(gateway.variables(), &mut signals, output).await?;
        let end = if status == 0 { ScriptEnd::Success } else { ScriptEnd::Failure };
        // Without a script, only a signal ends the gateway.
        if end == ScriptEnd::Failure || self.command.is_empty() {
            gateway.interrupt();
        }
        let finished = tokio::select! {
            finished = finish(&gateway, end, &client, output) => finished,
            () = second_signal(&mut signals, &gateway, output) => Err(Failure::Interrupted(Some(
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
        signals: &mut ShutdownSignals,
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

/// Waits for two signals. The first may be the one that ended the script.
async fn second_signal(signals: &mut ShutdownSignals, gateway: &Gateway, output: &Output) {
    signals.next().await;
    gateway.interrupt();
    output.note("storing the last weights; press Ctrl-C again to leave at once");
    signals.next().await;
}

/// Ends the gateway's jobs, and says what became of each.
async fn finish(
    gateway: &Gateway,
    end: ScriptEnd,
    client: &Client,
    output: &Output,
) -> Result<(), Failure> {
    // This wait has its own rule for signals.
    extend_retries(client, RetryPeriod::Wait);
    let mut errors = Vec::new();
    for Ending { job, error, .. } in gateway.finish(end).await {
        let described = match error {
            Some(error) => Err(error),
            None => describe_end(&client.job(job).await?),
        };
        match described {
            Ok(note) => output.note(&note),
            Err(error) => errors.push(error),
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::new("job_failed", errors.join("; "))) }
}

/// Describes a job that has ended. It is an error if the job failed or met a limit, or its steps
/// gave no result.
fn describe_end(job: &JobView) -> Result<String, String> {
    let id = job.id;
    match job.phase {
        JobPhase::Succeeded => {
            let unwanted = job.ending().and_then(|ending| ending.unwanted_stop());
            let usual = if job.was_stopped() { "was stopped" } else { "has ended" };
            let ended = unwanted.as_deref().unwrap_or(usual);
            let text = format!(
                "job {id} {ended}; `fleetune adapters pull {id} --out DIR` fetches its weights"
            );
            // A script that has failed gives the command its own exit status.
            if unwanted.is_some() && !job.script_failed { Err(text) } else { Ok(text) }
        }
        JobPhase::Cancelled if !has_saved_step(job) => {
            Ok(format!("job {id} took no optimizer step, so it has no result"))
        }
        phase => Err(format!(
            "job {id} has ended without a result ({}); see `fleetune job show {id}`",
            phase.as_str()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::tests::views::jobs;

    #[test]
    fn a_limit_is_an_error_and_a_users_stop_is_none() {
        use fleetune_shared::ending::{Status, StopCause};

        let described = |cause| {
            let mut job = jobs().remove(2);
            job.status = Status::of_job(job.phase, Some(cause));
            describe_end(&job)
        };
        assert!(described(StopCause::User).unwrap().starts_with("job 3 was stopped; "));
        assert!(described(StopCause::TimeLimit).unwrap_err().contains("its time limit"));
    }

    #[test]
    fn only_a_job_without_steps_may_end_without_a_result() {
        let ends_well = |phase, checkpoint_step| {
            let mut job = jobs().remove(0);
            job.phase = phase;
            job.checkpoint_step = checkpoint_step;
            job.started_ms = Some(1);
            describe_end(&job).is_ok()
        };
        assert!(ends_well(JobPhase::Succeeded, Some(3)));
        assert!(ends_well(JobPhase::Cancelled, Some(0)));
        assert!(!ends_well(JobPhase::Cancelled, Some(3)));
        assert!(!ends_well(JobPhase::Failed, None));
    }
}
