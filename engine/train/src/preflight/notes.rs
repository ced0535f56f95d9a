//! Log of a set-up.

use fleetune_shared::TrainerEvent;

use crate::Observer;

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
