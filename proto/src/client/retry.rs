//! Retries of requests while the coordinator is unavailable.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use tonic::{Response, Status};

use super::error::is_transient;
use super::remarks::Remarks;
use super::retry_period::{RetryPeriod, WAIT_PERIOD};
use super::transport::REQUEST_ID;
use super::unreachable::is_leaderless;
use super::{Client, ClientError};
use crate::waiting::Waiting;

/// Retry period if the coordinator has never answered, long enough for one that is starting.
const CONNECT_PERIOD: Duration = Duration::from_millis(800);
/// Retry period if the first answer is that there is no leader.
const ELECTION_PERIOD: Duration = Duration::from_secs(10);
/// Hint after [`WAIT_PERIOD`]. The error must not be taken for a failure of the work.
const WAIT_HINT: &str = "only the wait has ended, and nothing was cancelled; wait again when the \
    coordinator is back";
/// Pauses between attempts.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();
/// Time limit for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Lets a client and all its clones retry for at least `period` from now on.
pub fn extend_retries(client: &Client, period: RetryPeriod) {
    let mut current = client.router.retry_period.lock();
    *current = period.max(*current);
}

/// Retry state with exponential backoff.
pub(super) struct RetryPolicy {
    since: Option<Instant>,
    pauses: ExponentialBackoff,
    saw_election: bool,
    waiting: Option<Box<Waiting>>,
}

impl RetryPolicy {
    pub(super) fn new() -> Self {
        Self { since: None, pauses: BACKOFF.build(), saw_election: false, waiting: None }
    }

    fn waiting(&mut self, client: &Client) -> &mut Waiting {
        self.waiting.get_or_insert_with(|| Box::new(client.waiting_for("the coordinator")))
    }

    /// Resets the retry period after progress.
    pub(super) fn reset(&mut self) {
        *self = Self::new();
    }

    /// Waits before the next attempt. Returns an error if the retry period is over or a retry
    /// cannot help.
    pub(super) async fn wait_for_retry(
        &mut self,
        client: &Client,
        status: &Status,
    ) -> Result<(), ClientError> {
        client.note_failure(status);
        self.saw_election |= is_leaderless(status);
        let limit = match client.router.answered.load(Ordering::Relaxed) {
            true => client.router.retry_period.lock().duration(),
            false if self.saw_election => ELECTION_PERIOD,
            false => CONNECT_PERIOD,
        };
        let since = *self.since.get_or_insert_with(Instant::now);
        let pause = self.pauses.next().unwrap_or_default();
        let error = client.error_of(status);
        if !is_transient(status) {
            return Err(error);
        }
        if since.elapsed() + pause > limit {
            return Err(if limit == WAIT_PERIOD { error.with_hint(WAIT_HINT) } else { error });
        }
        self.waiting(client).pause(&error.message, pause).await;
        Ok(())
    }
}

impl Client {
    /// Sends a request, with retries that have the same request id.
    pub(super) async fn call_with_retry<T, F>(&self, send: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (mut retry, id) = (RetryPolicy::new(), uuid::Uuid::new_v4());
        loop {
            let attempt = pin!(tokio::time::timeout(REPLY_TIMEOUT, REQUEST_ID.scope(id, send())));
            let answer = retry.waiting(self).during(attempt).await.unwrap_or_else(|_| {
                let seconds = REPLY_TIMEOUT.as_secs();
                Err(Status::deadline_exceeded(format!("no answer within {seconds} s")))
            });
            match answer {
                Ok(response) => {
                    self.note_answer();
                    Remarks::note(response.metadata());
                    return Ok(response.into_inner());
                }
                Err(status) => retry.wait_for_retry(self, &status).await?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Returns the error of a request that fails again after `seconds`, or `None` if it is retried.
    async fn error_after(client: &Client, seconds: u64) -> Option<ClientError> {
        let since = Instant::now().checked_sub(Duration::from_secs(seconds)).unwrap();
        let mut retry = RetryPolicy { since: Some(since), ..RetryPolicy::new() };
        let status = Status::unavailable("it is down");
        // An error comes without a pause.
        timeout(Duration::ZERO, retry.wait_for_retry(client, &status)).await.ok()?.err()
    }

    #[tokio::test]
    async fn a_wait_that_was_answered_outlasts_a_reboot() {
        let client = Client::connect("127.0.0.1:1").unwrap();
        let clone = client.clone();
        client.note_answer();
        assert_eq!(error_after(&clone, 30).await, None);
        assert_eq!(error_after(&clone, 75).await.unwrap().hint, None);

        extend_retries(&client, RetryPeriod::Wait);
        assert_eq!(error_after(&clone, 14 * 60).await, None);
        assert_eq!(error_after(&clone, 16 * 60).await.unwrap().hint.unwrap(), WAIT_HINT);

        // A wait inside `--timeout` does not shorten it.
        extend_retries(&client, RetryPeriod::Unlimited);
        extend_retries(&client, RetryPeriod::Wait);
        assert_eq!(error_after(&clone, 24 * 3600).await, None);
    }

    #[tokio::test]
    async fn a_wait_at_a_wrong_address_fails_soon() {
        let client = Client::connect("127.0.0.1:1").unwrap();
        extend_retries(&client, RetryPeriod::Unlimited);
        assert_eq!(error_after(&client, 11).await.unwrap().message, "it is down");
    }
}
