//! Time limit of the commands that wait for the fleet or follow it.

use std::time::Duration;

use clap::{Arg, Args};
use fleetune_proto::Client;
use fleetune_proto::client::retry::extend_retries;
use fleetune_proto::client::retry_period::RetryPeriod;

use crate::Failure;
use crate::commands::options::duration::positive_duration;
use crate::fleet::timed_out;

/// Exit status after `--timeout`, as that of timeout(1).
const TIMED_OUT: u8 = 124;

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Timeout {
    /// Give up waiting after this time, such as 90s or 2h, with exit status 124; nothing is cancelled
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    timeout: Option<Duration>,
}

impl Timeout {
    pub(crate) fn is_given(self) -> bool {
        self.timeout.is_some()
    }

    /// Runs `wait` within the limit, for all of which `client` retries its requests.
    ///
    /// With a limit, the retries of `client` have no end of their own, so `wait` must include all
    /// later requests of the command.
    pub(crate) async fn limit(
        self,
        client: &Client,
        wait: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let Some(limit) = self.timeout else {
            extend_retries(client, RetryPeriod::Wait);
            return wait.await;
        };
        extend_retries(client, RetryPeriod::Unlimited);
        let ended = tokio::time::timeout(limit, wait).await;
        ended.unwrap_or_else(|_| Err(timed_out().status(TIMED_OUT)))
    }

    /// Runs `work` as [`Self::limit`] does if the command `waits`, and otherwise as it is.
    pub(crate) async fn limit_if(
        self,
        waits: bool,
        client: &Client,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        if waits { self.limit(client, work).await } else { work.await }
    }
}

/// Returns the change of `--timeout` for a command that waits only with this flag or group of flags.
pub(crate) fn needs(id: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |timeout| timeout.requires(id)
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;
    use clap::{Command, CommandFactory};

    use crate::commands::Cli;

    /// Flags with which a command waits.
    const FLAGS: [&str; 3] = ["wait", "follow", "watch"];
    /// Commands without a time limit. The first waits for a script and then ends its jobs, and the
    /// second for systemd's journal.
    const UNLIMITED: [&str; 2] = ["fleetune loop", "fleetune service logs"];

    /// Returns `command` and all commands below it, each with its words.
    fn all_commands<'a>(words: &str, command: &'a Command) -> Vec<(String, &'a Command)> {
        let below = command.get_subcommands();
        let below = below.flat_map(|it| all_commands(&format!("{words} {}", it.get_name()), it));
        below.chain([(words.to_owned(), command)]).collect()
    }

    fn has_flag(command: &Command, flag: &str) -> bool {
        command.get_arguments().any(|arg| arg.get_long() == Some(flag))
    }

    fn always_waits(command: &Command) -> bool {
        let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
        command.get_name() == "wait" || about.contains("command waits")
    }

    #[test]
    fn every_command_that_waits_takes_a_timeout() {
        let line = Cli::command();
        let mut waiting = all_commands("fleetune", &line);
        waiting.retain(|(words, command)| {
            let waits = always_waits(command) || FLAGS.iter().any(|it| has_flag(command, it));
            waits && !UNLIMITED.contains(&words.as_str())
        });
        for known in ["fleetune submit", "fleetune job wait", "fleetune sweep stop"] {
            assert!(waiting.iter().any(|(words, _)| words == known), "{known}");
        }
        for (words, command) in waiting {
            assert!(has_flag(command, "timeout"), "`{words}` waits, but lacks --timeout");
            if always_waits(command) {
                continue;
            }
            // Without a wait, the flag could pass for a limit of the job.
            let refused = command.clone().try_get_matches_from(["command", "--timeout", "1h"]);
            let refused = refused.expect_err(&words);
            assert_eq!(refused.kind(), ErrorKind::MissingRequiredArgument, "{words}");
            let names_wait =
                FLAGS.iter().any(|it| refused.to_string().contains(&format!("--{it}")));
            assert!(names_wait, "{words}: {refused}");
        }
    }

    #[test]
    fn a_generation_that_fetches_its_rows_takes_a_timeout() {
        let line = "fleetune generate m --data d --fleet --out o --timeout 1h";
        Cli::command().try_get_matches_from(line.split(' ')).unwrap();
    }
}
