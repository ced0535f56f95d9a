//! A value that changes whenever a view of the fleet may change, apart from steps, telemetry and the time.

use std::hash::{DefaultHasher, Hash, Hasher};

use fleetune_scheduler::Liveness;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revision(u64);

impl Revision {
    /// `applied` is the index of the last log entry in the state.
    pub(crate) fn of(applied: u64, liveness: &Liveness) -> Self {
        // A session closes before the log has the loss of its agent.
        let mut hasher = DefaultHasher::new();
        (applied, &liveness.connected).hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl std::fmt::Display for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_and_a_closed_session_each_change_it() {
        let (none, mut one) = (Liveness::default(), Liveness::default());
        one.connected.insert("gpu".parse().unwrap());
        assert_eq!(Revision::of(1, &one), Revision::of(1, &one));
        assert_ne!(Revision::of(1, &one), Revision::of(2, &one));
        assert_ne!(Revision::of(1, &one), Revision::of(1, &none));
    }
}
