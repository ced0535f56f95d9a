//! Logs and sweeps of earlier releases.
//!
//! [`read_entry`] converts an entry as it is read, so the log keeps its indices and terms.
//!
//! The logs of formats 1 and 2 hold commands without decisions, so [`replay`] decides as the release
//! did. It uses the frozen estimator of the release, and today's code for rules that have not changed since.
//! `tests/upgrade.rs` fails if one of those changes; the old rule then moves here.

mod checkpoints;
mod entry;
mod evaluations;
mod first;
mod register_stage;
mod speed;
mod sweeps;

use fleetune_estimate::stored::released_estimate;
use fleetune_shared::stored::Release;
use thiserror::Error;

pub use entry::{read_command, read_entry};
pub(super) use evaluations::convert_in_stages;
pub(super) use register_stage::{StoredRegisterStage, add_register_stages};
pub use sweeps::listed_sweep;

use super::queue::admission;
use super::{Command, Entry, Ledger, Phase, State};

/// Error for a snapshot or an entry that its release cannot have written.
#[derive(Debug, Error)]
#[error("{part} cannot be read: {source}")]
pub struct ReplayError {
    part: String,
    source: serde_json::Error,
}

impl ReplayError {
    fn in_snapshot(source: serde_json::Error) -> Self {
        Self { part: "the snapshot".into(), source }
    }

    fn in_entry(position: usize) -> impl FnOnce(serde_json::Error) -> Self {
        move |source| Self { part: format!("command {} after the snapshot", position + 1), source }
    }
}

/// Returns the state that `release` had after this snapshot and these entries, all as JSON.
///
/// # Errors
/// The snapshot or an entry is not JSON of that release.
pub fn replay<'a>(
    release: Release,
    snapshot: &[u8],
    entries: impl IntoIterator<Item = &'a [u8]>,
) -> Result<State, ReplayError> {
    if release == Release::First {
        return first::replay(snapshot, entries).map(with_stored_times);
    }
    let mut state: State = serde_json::from_slice(snapshot).map_err(ReplayError::in_snapshot)?;
    for (position, entry) in entries.into_iter().enumerate() {
        let command = serde_json::from_slice(entry)
            .and_then(read_command)
            .map_err(ReplayError::in_entry(position))?;
        state.apply_entry(decide(release, &state, command));
    }
    Ok(with_stored_times(state))
}

/// Counts only the time on GPUs of the attempts that the release had stored, and drops the ends that it
/// predicted, so that it does not matter when the release took its last snapshot.
fn with_stored_times(mut state: State) -> State {
    let longer = state.jobs().filter(|job| job.gpu_ms_unrecorded > 0);
    for id in longer.map(|job| job.id).collect::<Vec<_>>() {
        state.change(id, |job| job.gpu_ms_unrecorded = 0);
    }
    let predicted = state.jobs().filter(|job| job.lease().is_some_and(|it| it.ends_ms.is_some()));
    for id in predicted.map(|job| job.id).collect::<Vec<_>>() {
        state.change(id, |job| {
            if let Phase::Assigned(lease) | Phase::Running(lease) = &mut job.phase {
                lease.ends_ms = None;
            }
        });
    }
    state.ledger = Ledger::of(state.jobs());
    state
}

/// Prepares the state of a release for today's rules: forgets corrections that were learned from
/// the driver's figures, which follow the reservation and not the need.
#[must_use]
pub fn upgraded(mut state: State) -> State {
    state.corrections.retain_needs();
    state
}

fn decide(release: Release, state: &State, command: Command) -> Entry {
    let estimator =
        |model: &_, recipe: &_, device| released_estimate(release, model, recipe, device);
    let mut entry = state.decide_with(vec![command], &estimator, admission::verdicts);
    // The releases numbered attempts without gaps.
    if let Some(placement) = &mut entry.placement {
        placement.fenced = Default::default();
    }
    entry
}
