//! Changes that entries make to jobs and agents.

pub(crate) mod announcements;
pub(super) mod apply;
pub(super) mod attempts;
pub(super) mod lifecycle;
pub(crate) mod loops;
mod machines;
pub(super) mod membership;
pub(crate) mod removal;
pub(crate) mod siblings;
pub(super) mod stop;
pub(crate) mod temporary;
mod workers;
