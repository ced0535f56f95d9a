//! `fleetune doctor`.
//!
//! ```text
//!   gather (all IO) ─▶ facts ─▶ machine, fleet (pure) ─▶ findings ─▶ secrets removed ─▶ report
//!                        └─▶ trials (real trainers) ──────┘
//! ```
//!
//! The rules belong to those who act on them: the agent's probe and sandbox, the client, and the
//! coordinator's verdict on its members. This command ranks their results.

mod facts;
mod finding;
mod fleet;
mod gather;
mod machine;
pub(crate) mod report;
mod trials;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use crate::Failure;
use crate::commands::options::disk::DiskArgs;
use crate::commands::options::duration::positive_duration;
use crate::context::Context;
use crate::secrets::Secrets;
use finding::Status;
use report::Report;

/// Check this machine and its fleet, with a remedy for each problem.
///
/// It leaves nothing behind and prints no secrets. The exit status is 1 after an `error`, and 0
/// after `ok`, `unchecked` or `warning`. `--output quiet` prints only the names of the checks with
/// a problem. The checks find these problems:
///
/// - `driver`: a CUDA driver that does not open (only a warning if all agents here compute on the
///   CPU), a GPU that does not respond or fails the test run, WSL2, and a container with its own
///   process ids.
///
/// - `sandbox`: a kernel, container or file system on which a sandboxed trainer fails the test run,
///   and a machine without Landlock or seccomp, which runs only your own jobs.
///
/// - `coordinators`: no response, no leader, or a member that is silent, is behind or has another
///   history.
///
/// - `login`: a missing, damaged or revoked token.
///
/// - `certificates`: a certificate that has expired or lacks the name in your address.
///
/// - `versions`: a coordinator, an agent or this program with another version.
///
/// - `agents`: no connected agent (unless all were temporary), a GPU that is lost, hot or in
///   backoff, a failing autoscaler, and an agent on this machine whose certificate is refused.
///   Absent agents are named without a warning.
///
/// - `disks`: a disk that is filling up on a coordinator or on an agent of this machine, with what
///   would free the most; less than 64 MiB free on a coordinator or in a data folder on this
///   machine; and files in `set-aside/` of such a folder.
///
/// - `clocks`: a coordinator or this machine that is more than 2 s off.
///
/// - `copies`: files that a coordinator lacks.
///
/// - `backup`: no complete backup within 8 days.
///
/// The test run starts a trainer in an agent's sandbox, and trains the demo model for two steps to
/// a checkpoint and a result. It runs on the CPU and then on each idle GPU, for at most 5 minutes
/// each, as the calling user and without the limits of a systemd unit. Its temporary folder is in
/// the agent's data folder, or where a new agent would have one. A GPU stays unchecked while
/// Fleetune or a program without a name computes on it, more than a quarter of its memory is taken,
/// or its load is 50 % or more.
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Exit with status 1 after a warning too
    #[arg(long)]
    strict: bool,
    /// Time to wait for each answer of the fleet
    ///
    /// The GPU driver always gets at least 30 s.
    // A member without a majority answers only after about 7 s.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = positive_duration)]
    timeout: Duration,
    /// Also try this data folder of an agent, which need not exist yet
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Also try the sandbox for Python rewards with this interpreter, as an agent does at its start
    #[arg(long, value_name = "PYTHON")]
    allow_reward_python: Option<PathBuf>,
    #[command(flatten)]
    disk: DiskArgs,
}

impl Doctor {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let observer = context.observer();
        let (machine, fleet) = tokio::join!(
            Box::pin(gather::machine(self.timeout, self.data_dir.as_deref(), self.disk.warning())),
            Box::pin(gather::fleet(&observer, self.timeout))
        );
        let only_lends = !context.is_chosen && !machine.agents.is_empty();
        let mut findings =
            finding::merged(machine::judge(&machine), fleet::judge(&fleet, only_lends));
        findings.extend(self.allow_reward_python.map(|it| machine::python(gather::python(&it))));
        findings.extend(Box::pin(trials::run(&machine, self.timeout, &context.output)).await?);
        let secrets = Secrets::new(std::env::vars_os(), &context.coordinator);
        let report = Report::new(findings, &secrets);
        let shown = context.output.show(&report);
        if report.status() >= if self.strict { Status::Warning } else { Status::Error } {
            return Err(Failure::Status(ExitCode::FAILURE));
        }
        shown
    }
}
