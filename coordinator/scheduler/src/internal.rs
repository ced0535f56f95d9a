//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

/// Checks and trials of a sweep's recipe.
pub mod sweep {
    pub use crate::sweep::check::{check, warnings};
    pub use crate::sweep::effect::idle_keys;
    pub use crate::sweep::to_check::trials_to_check;
    pub use crate::sweep::trials::{expand, prepare, with_values};
}
