//! Changes that entries make to jobs and agents.

pub(super) mod apply;
pub(super) mod attempts;
pub(super) mod lifecycle;
pub(crate) mod loops;
pub(super) mod membership;
pub(super) mod removal;
pub(super) mod stop;
pub(crate) mod temporary;
