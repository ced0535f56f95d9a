//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::imported::{Imported, import};
pub use crate::offloading::has_borrowed_value;
