//! The rule that keeps an entry from members that cannot read it.

use super::error::ProposeError;
use super::machine::Proposal;
use super::members::Members;

impl Members {
    /// Returns an error unless all members read the level of a proposal by `leader`.
    pub(crate) fn require_readable<C>(
        &self,
        leader: u64,
        proposal: &Proposal<C>,
    ) -> Result<(), ProposeError> {
        // A single member reads its own entries, also before its upgrade is recorded.
        if proposal.level <= self.level() || self.is_alone(leader) {
            return Ok(());
        }
        let cause = proposal.level_cause.clone().unwrap_or_else(|| "this change".into());
        Err(ProposeError::Outdated { cause, members: self.describe_below(proposal.level) })
    }
}
