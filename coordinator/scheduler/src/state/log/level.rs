//! Levels of log entries, for members that upgrade one at a time.
//!
//! A leader writes an entry only if every member can read its level. A version that adds a command,
//! or a field that an earlier one would refuse or ignore, raises [`LEVEL`] and returns the new
//! level for the entries that use it.

use crate::state::{Command, Entry};

/// Highest level of entries that this version reads.
pub const LEVEL: u32 = 1;

impl Entry {
    /// Returns the lowest [`LEVEL`] at which a member applies this entry correctly.
    #[must_use]
    pub fn level(&self) -> u32 {
        // Neither pattern has a wildcard, so that an addition does not compile without its level.
        let Self {
            command,
            refusals: _,
            placement: _,
            consequences: _,
            keeps_checkpoints: _,
            receipt: _,
        } = self;
        match command {
            Command::Submit { .. }
            | Command::Resume { .. }
            | Command::Cancel { .. }
            | Command::Stop { .. }
            | Command::EndStop { .. }
            | Command::SetPriority { .. }
            | Command::ShareJob { .. }
            | Command::Join { .. }
            | Command::Offer { .. }
            | Command::AgentLost { .. }
            | Command::Drain { .. }
            | Command::Pause { .. }
            | Command::Assign { .. }
            | Command::Preempt { .. }
            | Command::RemoveJobs { .. }
            | Command::RemoveFiles { .. }
            | Command::Forget { .. }
            | Command::Recover { .. }
            | Command::Access { .. }
            | Command::Limit { .. }
            | Command::StartSweep { .. }
            | Command::BeginTrial { .. }
            | Command::PromoteTrial { .. }
            | Command::EndSweep { .. }
            | Command::ChangeSweep { .. }
            | Command::StartPipeline { .. }
            | Command::BeginStage { .. }
            | Command::EndPipeline { .. }
            | Command::Clock { .. }
            | Command::Report { .. } => 1,
        }
    }
}
