//! The ending of a stored job. Code outside the state asks here, and does not read the request to stop.

use fleetune_shared::ending::{Ending, StopCause};

use crate::state::Job;

impl Job {
    /// Returns the cause of the stop that ends or has ended the job. The state forgets a stop that
    /// has left no result.
    pub fn stop_cause(&self) -> Option<StopCause> {
        self.stop_reason().map(StopCause::of_reason)
    }

    /// Returns the cause of the stop as a clause to quote, such as "stopped by ann".
    pub fn stop_reason(&self) -> Option<&str> {
        self.stop.as_ref().map(|stop| stop.reason.as_str())
    }

    /// Returns how the job has ended; `None` until it has.
    pub fn ending(&self) -> Option<Ending> {
        Ending::of_job(self.phase.kind(), self.stop_cause())
    }
}

impl Job {
    /// Returns whether the job was asked to stop and has not ended yet.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_some() && !self.is_final()
    }

    /// Returns whether the job has ended by a stop, with a result.
    pub(crate) fn was_stopped(&self) -> bool {
        self.ending().is_some_and(Ending::is_stop)
    }
}
