//! The protocol number, which all programs of a fleet share, and the message for two that differ.

use std::cmp::Ordering;

/// Number of the requests, the log entries and the stored forms of this version.
///
/// Raise it once in each release that changes one of them, or that corrects what a job computes.
/// Databases and backups record it. Those of earlier releases have numbers up to 6.
pub const PROTOCOL: u32 = 7;

/// Version of Fleetune that a program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgramVersion<'a> {
    /// `None` for a program that sends no number.
    pub protocol: Option<u32>,
    /// Version for users, such as `0.9.0`; empty if it is unknown.
    pub name: &'a str,
}

impl ProgramVersion<'_> {
    /// Version of this program.
    pub const OWN: Self = Self { protocol: Some(PROTOCOL), name: env!("CARGO_PKG_VERSION") };
    /// Version of a program that tells neither its number nor its name.
    pub const UNNUMBERED: Self = Self { protocol: None, name: "" };
}

/// Returns which of two programs to upgrade, and to which version; `None` if they have one number.
/// Each comes with the words that name it, such as `the agent`.
#[must_use]
pub fn mismatch(
    one: (&str, ProgramVersion<'_>),
    other: (&str, ProgramVersion<'_>),
) -> Option<String> {
    let ((older, old), (newer, new)) = match one.1.protocol.cmp(&other.1.protocol) {
        Ordering::Equal => return None,
        Ordering::Less => (one, other),
        Ordering::Greater => (other, one),
    };
    let old = if old.name.is_empty() { "0.8.0 or earlier" } else { old.name };
    let new = new.name;
    Some(format!("{older} runs Fleetune {old}, but {newer} runs {new}; upgrade {older} to {new}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_agent(protocol: Option<u32>, name: &str) -> Option<String> {
        let leader = ProgramVersion { protocol: Some(7), name: "0.9.0" };
        mismatch(("the agent", ProgramVersion { protocol, name }), ("the leader", leader))
    }

    #[test]
    fn only_the_number_is_compared() {
        assert_eq!(of_agent(Some(7), "0.9.1"), None);
        assert!(of_agent(Some(6), "0.9.0").is_some());
    }

    #[test]
    fn the_older_side_is_told_to_upgrade() {
        assert_eq!(
            of_agent(None, "").unwrap(),
            "the agent runs Fleetune 0.8.0 or earlier, but the leader runs 0.9.0; \
             upgrade the agent to 0.9.0"
        );
        assert_eq!(
            of_agent(Some(8), "0.10.0").unwrap(),
            "the leader runs Fleetune 0.9.0, but the agent runs 0.10.0; upgrade the leader to 0.10.0"
        );
    }
}
