//! Log of a set-up.

use fleetune_shared::TrainerEvent;

use crate::Observer;

/// Returns the warnings among the notes of a check, without their label.
///
/// Notes are plain strings in released types and in the trainer's events, so the label is their only
/// mark. No other code reads it.
pub fn warnings_among<'a>(
    notes: impl IntoIterator<Item = &'a String>,
) -> impl Iterator<Item = &'a str> {
    notes.into_iter().filter_map(|note| note.strip_prefix("warning: "))
}

/// Observer that keeps the lines of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Notes(pub(super) Vec<String>);

impl Observer for Notes {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0.push(message);
        }
    }
}
