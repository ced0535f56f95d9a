//! Files as the releases read them, for the work that they stored.

pub(super) mod csv;
pub(super) mod encoding;
