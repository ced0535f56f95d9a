//! Order of the dispatcher's decisions about sweeps, and of the requests that extend or adjust one.
//!
//! Without this order, a decision to end a sweep could follow an extension that it has not seen, and
//! one extension could overwrite the values of another.

use tokio::sync::{Mutex, MutexGuard};

use crate::error::Error;
use crate::raft::ProposeError;

/// Lock that is held from a decision about a sweep to its entry.
#[derive(Debug, Default)]
pub(crate) struct SweepTurns {
    /// Whether the last entry may still be applied, since its request timed out or was given up.
    is_unsettled: Mutex<bool>,
}

/// The right to decide about sweeps.
pub(crate) struct SweepTurn<'a>(MutexGuard<'a, bool>);

impl SweepTurns {
    /// Waits for the turn. `barrier` replicates any entry, which is applied after an unsettled one.
    pub(crate) async fn take(
        &self,
        barrier: impl Future<Output = Result<(), Error>>,
    ) -> Result<SweepTurn<'_>, Error> {
        let mut is_unsettled = self.is_unsettled.lock().await;
        if *is_unsettled {
            barrier.await?;
            *is_unsettled = false;
        }
        Ok(SweepTurn(is_unsettled))
    }
}

impl SweepTurn<'_> {
    /// Awaits the proposal of a request's entry, and ends the turn.
    pub(crate) async fn end_with(
        mut self,
        proposal: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        *self.0 = true;
        let outcome = proposal.await;
        *self.0 =
            matches!(outcome, Err(Error::Propose(ProposeError::Unknown | ProposeError::Stopped)));
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::time::Duration;

    use super::*;

    fn unknown() -> impl Future<Output = Result<(), Error>> {
        ready(Err(Error::Propose(ProposeError::Unknown)))
    }

    #[tokio::test]
    async fn no_decision_follows_an_entry_that_may_still_be_applied() {
        let turns = SweepTurns::default();
        // A failing barrier shows whether the turn has needed one.
        let is_settled = async || turns.take(unknown()).await.is_ok();
        let take = async || turns.take(ready(Ok(()))).await.unwrap();
        take().await.end_with(ready(Ok(()))).await.unwrap();
        assert!(is_settled().await);

        take().await.end_with(unknown()).await.unwrap_err();
        assert!(!is_settled().await && !is_settled().await);
        drop(take().await);
        assert!(is_settled().await);

        let given_up = tokio::time::timeout(Duration::ZERO, take().await.end_with(pending()));
        given_up.await.unwrap_err();
        assert!(!is_settled().await);
    }
}
