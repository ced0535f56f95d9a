//! Log of a set-up.

use fleetune_shared::{Notice, TrainerEvent};

use crate::Observer;

/// Observer that keeps the notices, and the other lines of the log as notes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notes(pub(super) Vec<Notice>);

impl Observer for Notes {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.notice(Notice::note(message));
        }
    }

    fn notice(&mut self, notice: Notice) {
        self.0.push(notice);
    }
}
