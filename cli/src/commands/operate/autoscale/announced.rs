//! Announcements to the fleet of the GPUs that the autoscaler can bring.

use fleetune_shared::demand::Announcement;
use serde::{Deserialize, Serialize};

use crate::limits::AUTOSCALE_ANNOUNCE_EVERY;

/// Last announcement that the fleet has answered. Each one is an entry of the fleet's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announced {
    pub(super) announcement: Announcement,
    pub(super) at_ms: u64,
    /// Message with which the fleet has refused it.
    pub(super) refusal: Option<String>,
}

impl Announced {
    /// Returns the refusal unless the `last` announcement got it too, since cron mails each warning.
    pub(super) fn new_refusal(&self, last: Option<&Self>) -> Option<&str> {
        self.refusal.as_deref().filter(|_| last.is_none_or(|it| it.refusal != self.refusal))
    }

    /// Returns whether `announcement` need not be sent now.
    pub(super) fn covers(&self, announcement: &Announcement, now_ms: u64) -> bool {
        let until_ms = self.at_ms.saturating_add(AUTOSCALE_ANNOUNCE_EVERY.as_millis() as u64);
        self.announcement == *announcement && (self.at_ms..until_ms).contains(&now_ms)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_is_reported_once() {
        let said = json!({"name": "auto", "kind": {}, "allocations_max": 1, "is_failing": false});
        let announcement = serde_json::from_value(said).unwrap();
        let accepted = Announced { announcement, at_ms: 0, refusal: None };
        let refused = Announced { refusal: Some("denied".into()), ..accepted.clone() };
        assert_eq!(refused.new_refusal(None), Some("denied"));
        assert_eq!(refused.new_refusal(Some(&accepted)), Some("denied"));
        assert_eq!(refused.new_refusal(Some(&refused)), None);
    }
}
