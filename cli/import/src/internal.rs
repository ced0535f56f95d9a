//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::detect::has_borrowed_value;
pub use crate::imported::{Imported, import};
