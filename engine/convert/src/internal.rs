//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::change::KeptChange;
pub use crate::export::change::ExportedChange;
pub use crate::export::mmproj::Mmproj;
pub use crate::merge::origin::is_merged_adapter;
pub use crate::merge::rounding::{MergeRounding, MergedChange};
pub use crate::merge::run::merge_with_rounding;
pub use crate::vocabulary::{SpareRows, add_tokens_with};
