//! Rules of every command that waits for the fleet or follows it.
//!
//! A wait ends when the work does, so it outlasts a restart of the coordinator. Ctrl-C ends it at
//! any moment, also during a request, and cancels nothing. `--timeout` is in `options/timeout.rs`.

use std::cell::RefCell;
use std::time::Duration;

use fleetune_proto::Client;
use fleetune_proto::internal::{RetryPeriod, extend_retries};
use fleetune_shared::JobId;
use fleetune_shared::internal::BookingId;

use crate::Failure;

/// Time between the requests of a wait that has no stream.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

thread_local! {
    /// Note of the wait that runs now. A command's own future never leaves its thread.
    static CONTINUES: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Work that a command waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited<'a> {
    Job(JobId),
    Jobs,
    /// A sweep or a pipeline, with the noun of its commands.
    Group {
        noun: &'static str,
        name: &'a str,
    },
    /// The end of such a group after its stop.
    Stop {
        noun: &'static str,
        name: &'a str,
    },
    Booking(BookingId),
    /// The command shows changes until Ctrl-C.
    Nothing,
}

impl Awaited<'_> {
    /// Returns the note that the work continues after its wait.
    pub(crate) fn continues(self) -> Option<String> {
        Some(match self {
            Self::Job(id) => format!("job {id} continues, see `fleetune job show {id}`"),
            Self::Jobs => "the jobs continue, see `fleetune job list`".into(),
            Self::Group { noun, name } => {
                format!("the {noun} continues, see `fleetune {noun} show {name}`")
            }
            Self::Stop { noun, name } => {
                format!("the stop continues, see `fleetune {noun} show {name}`")
            }
            Self::Booking(id) => {
                format!("booking {id} stays; `fleetune booking cancel {id}` ends it")
            }
            Self::Nothing => return None,
        })
    }
}

/// Runs `waiting`, whose requests go through `client` or its clones. The requests after it, which
/// fetch the result, outlast a restart too.
///
/// The command must run in [`crate::context::block_on`], which listens for Ctrl-C from its start to
/// its end. A second listener here would race with that one, so this only leaves it the note.
pub(crate) async fn wait<T>(
    client: &Client,
    awaited: Awaited<'_>,
    waiting: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    extend_retries(client, RetryPeriod::Wait);
    let outer = CONTINUES.replace(awaited.continues());
    let outcome = waiting.await;
    CONTINUES.set(outer);
    outcome
}

/// Returns the end of a command after Ctrl-C. During a wait, it says what continues.
pub(crate) fn interrupted() -> Failure {
    Failure::Interrupted(CONTINUES.take())
}
