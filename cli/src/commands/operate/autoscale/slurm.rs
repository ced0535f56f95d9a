//! Calls of `squeue`, `sbatch` and `scancel`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::Stdio;

use fleetune_shared::demand::ALLOCATION_LABEL;
use tokio::process::Command;

use super::policy::{Answer, Listing};
use super::slurm_text::{FORMAT, SUFFIX_DIGITS, answer, listings};
use crate::Failure;
use crate::limits::AUTOSCALE_COMMAND_TIME;
use crate::output::shortened;

/// Prefixes of the variables that no command gets. They filter lists, turn a submission into an
/// array or a wait, or describe a job of `scrontab` in which the autoscaler itself runs.
const HIDDEN: [&str; 5] =
    ["SQUEUE_", "SCANCEL_", "SBATCH_ARRAY_INX", "SLURM_ARRAY_", "SLURM_MEM_PER_"];
/// Prefix of every user's token.
const USER_TOKEN: &str = "fleetune-user-";

/// One autoscaler's allocations in Slurm.
pub(super) struct Slurm {
    /// Prefix of their job names.
    pub(super) prefix: String,
    /// The user's options of `sbatch`.
    pub(super) options: Vec<String>,
    /// Nodes that the user's options or script exclude.
    pub(super) excluded: Option<String>,
    pub(super) script: PathBuf,
    pub(super) agent_arguments: Vec<String>,
    /// Variables to set in the allocations.
    pub(super) variables: Vec<(&'static str, OsString)>,
}

/// Failure of one of Slurm's commands.
enum CommandError {
    NotStarted(String),
    Refused(String),
    /// Slurm may have acted on the request.
    TimedOut(String),
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::NotStarted(message) => Self::new("io", message).hint(
                "run this on a login node, with Slurm's commands in PATH; cron sets a short PATH",
            ),
            CommandError::Refused(message) | CommandError::TimedOut(message) => {
                Self::new("unavailable", message)
            }
        }
    }
}

/// Returns the error for a submission that Slurm has not accepted.
pub(super) fn refused(why: String) -> Failure {
    Failure::new("refused", why).hint("check --sbatch and --script")
}

/// Returns whether a variable of this process is kept from Slurm, and so from the allocations.
fn is_hidden(name: &str, value: &str) -> bool {
    ["FLEETUNE_TOKEN", "SBATCH_WAIT"].contains(&name)
        || HIDDEN.iter().any(|start| name.starts_with(start))
        || value.contains(USER_TOKEN)
}

impl Slurm {
    pub(super) fn new_name(&self) -> String {
        let digits = uuid::Uuid::new_v4().simple().to_string();
        format!("{}{}", self.prefix, &digits[..SUFFIX_DIGITS])
    }

    /// Returns the allocations on the default cluster and on `clusters`, also those that ended lately.
    pub(super) async fn list(&self, clusters: BTreeSet<&str>) -> Result<Vec<Listing>, Failure> {
        let mut all: Vec<Listing> = Vec::new();
        for cluster in std::iter::once(None).chain(clusters.into_iter().map(Some)) {
            let arguments = ["--me", "--all", "--array", "--states=all", FORMAT].map(String::from);
            let output = self.run("squeue", on_cluster(arguments.into(), cluster)).await?;
            let found = listings(&output, &self.prefix);
            for listing in found.map_err(|why| Failure::new("unavailable", why))? {
                if !all.iter().any(|it| it.id == listing.id && it.name == listing.name) {
                    all.push(listing);
                }
            }
        }
        Ok(all)
    }

    /// Returns the arguments of `sbatch`. Its last option of a name counts, before any variable or
    /// line of the script.
    pub(super) fn sbatch_arguments(&self, name: &str, failed_nodes: &[&str]) -> Vec<String> {
        let mut options = self.options.clone();
        if !failed_nodes.is_empty() {
            let mut nodes = failed_nodes.to_vec();
            nodes.extend(self.excluded.as_deref());
            options.push(format!("--exclude={}", nodes.join(",")));
        }
        let own = [
            "--parsable".to_owned(),
            "--export=ALL".to_owned(),
            format!("--job-name={name}"),
            self.script.display().to_string(),
            format!("--label={ALLOCATION_LABEL}{name}"),
        ];
        [options.as_slice(), own.as_slice(), self.agent_arguments.as_slice()].concat()
    }

    /// Lets Slurm check a submission of `script` without making it.
    pub(super) async fn check(&self, script: &str) -> Result<(), Failure> {
        // A dry run installs no script.
        let written = tempfile::NamedTempFile::new()
            .and_then(|file| std::fs::write(file.path(), script).map(|()| file));
        let file = written.map_err(|error| Failure::io(&std::env::temp_dir(), &error))?;
        let mut arguments = vec!["--test-only".to_owned()];
        arguments.extend_from_slice(&self.options);
        arguments.push(file.path().display().to_string());
        match self.run("sbatch", arguments).await {
            Ok(_) => Ok(()),
            Err(CommandError::Refused(why)) => Err(refused(why)),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn submit(&self, name: &str, failed_nodes: &[&str]) -> Answer {
        match self.run("sbatch", self.sbatch_arguments(name, failed_nodes)).await {
            Ok(output) => answer(&output),
            Err(CommandError::NotStarted(why) | CommandError::Refused(why)) => Answer::Refused(why),
            Err(CommandError::TimedOut(why)) => Answer::Unclear(why),
        }
    }

    /// Cancels an allocation, unless it has started meanwhile.
    pub(super) async fn cancel(&self, name: &str, cluster: Option<&str>) -> Result<(), Failure> {
        let arguments = vec!["--state=PENDING".to_owned(), format!("--name={name}")];
        self.run("scancel", on_cluster(arguments, cluster)).await?;
        Ok(())
    }

    /// Returns the output of a command that succeeds in time.
    async fn run(&self, program: &str, arguments: Vec<String>) -> Result<String, CommandError> {
        let mut command = Command::new(program);
        for (name, value) in std::env::vars_os() {
            if is_hidden(&name.to_string_lossy(), &value.to_string_lossy()) {
                command.env_remove(name);
            }
        }
        command.envs(self.variables.iter().cloned());
        command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let Ok(ended) = tokio::time::timeout(AUTOSCALE_COMMAND_TIME, command.output()).await else {
            let seconds = AUTOSCALE_COMMAND_TIME.as_secs();
            return Err(CommandError::TimedOut(format!(
                "`{program}` gave no answer in {seconds} s"
            )));
        };
        let output = ended.map_err(|error| match error.kind() {
            ErrorKind::NotFound => CommandError::NotStarted(format!("`{program}` is not in PATH")),
            _ => CommandError::Refused(format!("`{program}` did not start: {error}")),
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let errors = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
        let message =
            format!("`{program}` failed ({}): {}", output.status, shortened(&errors, 400));
        // A busy controller may accept a job after "Socket timed out on send/recv operation".
        if output.status.code().is_none() || errors.contains("timed out") {
            Err(CommandError::TimedOut(message))
        } else {
            Err(CommandError::Refused(message))
        }
    }
}

fn on_cluster(mut arguments: Vec<String>, cluster: Option<&str>) -> Vec<String> {
    arguments.extend(cluster.map(|name| format!("--clusters={name}")));
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_token_of_a_user_and_no_filter_reaches_slurm() {
        for (name, value, expected) in [
            ("FLEETUNE_TOKEN", "x", true),
            ("OPENAI_API_KEY", "fleetune-user-0011-2233", true),
            ("SQUEUE_PARTITION", "debug", true),
            ("SBATCH_ARRAY_INX", "1-8", true),
            ("SBATCH_WAIT", "1", true),
            ("SBATCH_WAIT_ALL_NODES", "1", false),
            ("SBATCH_ACCOUNT", "lab", false),
            ("SLURM_CONF", "/etc/slurm.conf", false),
            ("FLEETUNE_JOIN_TOKEN", "fleetune-agent-0011-2233", false),
        ] {
            assert_eq!(is_hidden(name, value), expected, "{name}");
        }
    }
}
