//! Changes that entries make to jobs and agents.

pub mod announcements;
pub(super) mod apply;
pub(super) mod attempts;
pub(super) mod lifecycle;
pub(crate) mod loops;
mod machines;
pub(super) mod membership;
pub(crate) mod removal;
pub mod siblings;
pub(super) mod stop;
pub mod temporary;
mod training_workers;
mod workers;
