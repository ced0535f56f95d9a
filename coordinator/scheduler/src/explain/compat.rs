//! A function of release 7ebb097.

use fleetune_shared::JobSpec;
use fleetune_shared::view::Explanation;

use crate::state::State;
use crate::state::queue::admission;

/// Explains whether any GPU of the fleet could run the job.
#[must_use]
pub fn submission(state: &State, spec: &JobSpec) -> Explanation {
    admission::check(state, spec)
}
