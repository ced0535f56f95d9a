//! Place of a user's last change in the fleet's history, by which a later command learns that the
//! fleet was put back to an older disk copy. Only the coordinator reads its content.

use std::sync::Once;

use fleetune_shared::Notice;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::{AddressBook, Client};
use crate::waiting::Notices;

/// Header with the place: in a request the remembered one or nothing, in a reply its successor.
pub const LAST_CHANGE_HEADER: &str = "fleetune-last-change";
/// Header of a reply from a fleet that lacks that change.
pub const LOST_CHANGE_HEADER: &str = "fleetune-lost-change";

/// Memory of one command. It sends the place that it began with, so all its changes are refused
/// after a loss, and the next command passes.
#[derive(Debug)]
pub(super) struct LastChange {
    book: AddressBook,
    address: String,
    pub(super) known: HeaderValue,
    notices: Notices,
    told: Once,
}

impl LastChange {
    pub(super) fn note_reply(&self, headers: &HeaderMap) {
        if headers.contains_key(LOST_CHANGE_HEADER) {
            let warning = "the fleet was put back to an older copy and lacks your last \
                changes; the numbers of your lost jobs may now mean other jobs";
            self.told.call_once(|| self.notices.say(Notice::warning(warning).to_string()));
        }
        if let Some(Ok(place)) = headers.get(LAST_CHANGE_HEADER).map(HeaderValue::to_str) {
            self.book.store_last_change(&self.address, place);
        }
    }
}

impl Client {
    /// Returns a client that notes its changes in `book`, and tells `notices` if the fleet has lost
    /// the last one noted there. The fleet then takes only reads and submissions from this client.
    #[must_use]
    pub fn noting_changes(self, book: AddressBook, notices: Notices) -> Self {
        let address = self.address.to_string();
        let known = book.last_change(&address).and_then(|place| place.parse().ok());
        let known = known.unwrap_or(HeaderValue::from_static(""));
        let last = LastChange { book, address, known, notices, told: Once::new() };
        Self { last_change: Some(last.into()), ..self }
    }
}
