//! Rules of every command that waits for the fleet or follows it.
//!
//! A wait ends when the work does, so it outlasts a restart of the coordinator. Ctrl-C ends it at
//! any moment, also during a request, and cancels nothing. `--timeout` is in `options/timeout.rs`.

use std::cell::RefCell;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use fleetune_proto::Client;
use fleetune_proto::client::retry::extend_retries;
use fleetune_proto::client::retry_period::RetryPeriod;
use fleetune_shared::JobId;
use fleetune_shared::booking::BookingId;

use crate::Failure;

/// Time between the requests of a wait that has no stream.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Pauses between the requests of a wait that may end at once. They double up to [`POLL_INTERVAL`].
pub(crate) struct Pauses(ExponentialBackoff);

impl Pauses {
    pub(crate) fn new() -> Self {
        let doubling = ExponentialBuilder::new().with_min_delay(Duration::from_millis(20));
        Self(doubling.with_max_delay(POLL_INTERVAL).without_max_times().build())
    }

    pub(crate) async fn sleep(&mut self) {
        tokio::time::sleep(self.0.next().unwrap_or(POLL_INTERVAL)).await;
    }
}

thread_local! {
    /// Texts of the wait that runs now. A command's own future never leaves its thread.
    static CURRENT: RefCell<Unfinished> = RefCell::default();
}

/// Texts for a wait that ends before its work.
#[derive(Default)]
struct Unfinished {
    unmet: Option<String>,
    continues: Option<String>,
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
    /// Returns a clause on what has not happened while the wait runs.
    fn unmet(self) -> Option<String> {
        Some(match self {
            Self::Job(id) => format!("job {id} has not ended"),
            Self::Jobs => "not all jobs have ended".into(),
            Self::Group { noun, .. } | Self::Stop { noun, .. } => {
                format!("the {noun} has not ended")
            }
            Self::Booking(_) => "the booking has not started".into(),
            Self::Nothing => return None,
        })
    }

    /// Returns the note that the work continues after its wait.
    fn continues(self) -> Option<String> {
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
/// The command must also flatten `Timeout`, and call this function within `Timeout::limit`.
pub(crate) async fn wait<T>(
    client: &Client,
    awaited: Awaited<'_>,
    waiting: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    extend_retries(client, RetryPeriod::Wait);
    let outer =
        CURRENT.replace(Unfinished { unmet: awaited.unmet(), continues: awaited.continues() });
    let outcome = waiting.await;
    CURRENT.set(outer);
    outcome
}

/// Gives the wait that runs now, if any, the present name of its work. A later sweep or pipeline can take
/// a name at any time.
pub(crate) fn rename_awaited(awaited: Awaited<'_>) {
    CURRENT.with_borrow_mut(|current| {
        if current.continues.is_some() {
            current.continues = awaited.continues();
        }
    });
}

/// Returns the end of a command after Ctrl-C. During a wait, it says what continues.
pub(crate) fn interrupted() -> Failure {
    Failure::Interrupted(CURRENT.take().continues)
}

/// Returns the error of a command after `--timeout`. During a wait, it says what continues.
pub(crate) fn timed_out() -> Failure {
    let Unfinished { unmet, continues } = CURRENT.take();
    let unmet = unmet.as_deref().unwrap_or("the command has not ended");
    let failure = Failure::new("timeout", format!("{unmet} within --timeout"));
    match continues {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
