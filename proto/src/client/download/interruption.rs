//! Reason for a transfer to end after its current chunk.

use fleetune_shared::download_turn::Turn;
use tokio::sync::watch;

/// Change of a download's turn. The default never comes.
#[derive(Clone, Default)]
pub(super) struct Interruption(Option<watch::Receiver<Turn>>);

impl Interruption {
    /// Returns one that comes with the first turn that `turns` has not seen.
    pub(super) fn by_change_of(turns: &watch::Receiver<Turn>) -> Self {
        Self(Some(turns.clone()))
    }

    pub(super) fn has_come(&self) -> bool {
        self.0.as_ref().is_some_and(|turns| turns.has_changed().unwrap_or(true))
    }
}
