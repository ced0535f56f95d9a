//! Facts about recipe keys, one row for each.
//!
//! Sweeps, comparisons, resuming, reuse and `--set` ask a [`Key`], and keep
//! no list of their own. `docs/contributing/recipe-keys.md` says how to add one.
//!
//! ```
//! use fleetune_spec::recipe::keys::{Fact, Key};
//!
//! let rate = Key::spelled("lr").unwrap();
//! assert_eq!(rate.name(), "learning_rate");
//! assert!(rate.changes_weights() && rate.has(Fact::Live) && !rate.shapes_rows());
//! ```

mod in_effect;
mod key;
pub mod resume;
mod table;
#[cfg(test)]
mod tests;
mod values;

pub use key::{Fact, Key, SlotKind, Topic};
pub use resume::ChangedKey;
