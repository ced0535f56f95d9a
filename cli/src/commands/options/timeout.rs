//! Time limit of the `wait` commands.

use std::time::Duration;

use clap::Args;
use fleetune_proto::Client;
use fleetune_proto::internal::{RetryPeriod, extend_retries};

use crate::Failure;
use crate::commands::remove::positive_duration;

/// Exit status after `--timeout`, as that of timeout(1).
const TIMED_OUT: u8 = 124;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Timeout {
    /// Give up after this time, such as 90s or 2h, with exit status 124; nothing is cancelled
    ///
    /// Until then, the wait outlasts a coordinator that is down. Without this option, it fails after
    /// 15 minutes without the coordinator.
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    timeout: Option<Duration>,
}

impl Timeout {
    /// Runs `wait` within the limit, for all of which `client` retries its requests.
    ///
    /// # Errors
    /// That of `wait`, or one that begins with `unmet`, such as "the sweep has not ended".
    pub(crate) async fn limit(
        self,
        client: &Client,
        wait: impl Future<Output = Result<(), Failure>>,
        unmet: &str,
        hint: &str,
    ) -> Result<(), Failure> {
        let Some(limit) = self.timeout else {
            extend_retries(client, RetryPeriod::Wait);
            return wait.await;
        };
        extend_retries(client, RetryPeriod::Unlimited);
        tokio::time::timeout(limit, wait).await.unwrap_or_else(|_| {
            let failure = Failure::new("timeout", format!("{unmet} within --timeout"));
            Err(failure.hint(hint).status(TIMED_OUT))
        })
    }
}
