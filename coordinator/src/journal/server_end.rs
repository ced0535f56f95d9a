//! Cause of a server's end, which is stored with the log line that reports it.

use fleetune_scheduler::serving::ending::ServerEnding;
use fleetune_shared::{Attempt, JobId};

use super::timeline::PlacedLine;
use super::{Journal, LOG, LogLine, Tail};

/// Start of that line in release db33312, which stores no cause.
const RELEASED_PREFIX: &str = "the server ends: ";

impl Journal {
    pub(crate) fn server_ends(
        &self,
        server: JobId,
        attempt: Attempt,
        at_ms: u64,
        why: ServerEnding,
    ) {
        let line = LogLine { attempt, at_ms, text: format!("the server ends: {why}") };
        self.write(server, LOG, |log_file| log_file.log(&line, Some(why)));
    }

    /// Returns why the coordinator has ended a server, in words.
    pub(super) fn end_reason(&self, server: JobId) -> Option<String> {
        let (mut cause, mut released) = (None, None);
        for PlacedLine { line, ending, .. } in Tail::new(self.path(server, LOG)).read_new() {
            cause = ending.or(cause);
            released = line.text.strip_prefix(RELEASED_PREFIX).map(str::to_owned).or(released);
        }
        cause.map(|why| why.to_string()).or(released)
    }
}
