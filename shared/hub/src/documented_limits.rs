//! Limits that users meet. The manual's page of limits must show each.

pub use fleetune_spec::hub_name::PART_CHARS_MAX;

pub use crate::download::MISMATCHES_MAX;
pub use crate::listing::PAGES_MAX;
pub use crate::retry::ASKED_MAX;
pub use crate::retry::FIRST_PAUSE;
pub use crate::retry::RETRIES_MAX;
pub use crate::retry::UNCONNECTED_RETRIES_MAX;
