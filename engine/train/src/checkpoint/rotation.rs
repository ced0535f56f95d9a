//! Checkpoints of one process: when the next is due, and which older ones it replaces.

use std::path::Path;
use std::time::Instant;

use fleetune_shared::recipe::Checkpointing;

use super::due::{Occasion, is_overdue, occasion};
use super::folder::{prune, remove};
use crate::Result;

/// The recipe's settings, with the time and the occasion of the last checkpoint.
pub(crate) struct Rotation {
    settings: Checkpointing,
    /// Time of the last checkpoint, or of the start.
    saved_at: Instant,
    /// Number of the last checkpoint, if only the time caused it.
    timed: Option<u64>,
}

impl Rotation {
    pub(crate) fn new(settings: Checkpointing) -> Self {
        Self { settings, saved_at: Instant::now(), timed: None }
    }

    /// Returns the reason for a checkpoint after `step`, if there is one.
    pub(crate) fn due(&self, step: u64, is_best: bool) -> Option<Occasion> {
        occasion(self.settings, step, is_best, self.saved_at.elapsed())
    }

    /// Returns whether `save_minutes` have passed since the last checkpoint.
    pub(crate) fn is_overdue(&self) -> bool {
        is_overdue(self.settings, self.saved_at.elapsed())
    }

    /// Notes the new checkpoint `number` in `out`. Deletes the oldest ones above the limit, but not `best`.
    pub(crate) fn add(
        &mut self,
        out: &Path,
        number: u64,
        occasion: Occasion,
        best: Option<u64>,
    ) -> Result<()> {
        self.saved_at = Instant::now();
        let timed = (occasion == Occasion::Time).then_some(number);
        if let Some(replaced) = std::mem::replace(&mut self.timed, timed) {
            remove(out, replaced)?;
        }
        prune(out, self.settings.save_total_limit + usize::from(timed.is_some()), best)
    }
}
