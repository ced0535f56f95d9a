//! Time limit of the `wait` commands.

use std::time::Duration;

use clap::Args;

use crate::Failure;
use crate::commands::remove::positive_duration;

/// Exit status after `--timeout`, as that of timeout(1).
const TIMED_OUT: u8 = 124;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Timeout {
    /// Give up after this time, such as 90s or 2h, with exit status 124; nothing is cancelled
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    timeout: Option<Duration>,
}

impl Timeout {
    /// Runs `wait` within the limit.
    ///
    /// # Errors
    /// That of `wait`, or one that begins with `unmet`, such as "the sweep has not ended".
    pub(crate) async fn limit(
        self,
        wait: impl Future<Output = Result<(), Failure>>,
        unmet: &str,
        hint: &str,
    ) -> Result<(), Failure> {
        let Some(limit) = self.timeout else { return wait.await };
        tokio::time::timeout(limit, wait).await.unwrap_or_else(|_| {
            let failure = Failure::new("timeout", format!("{unmet} within --timeout"));
            Err(failure.hint(hint).status(TIMED_OUT))
        })
    }
}
