//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::card::{add_stage, bases_of, set_rows};
pub use crate::figures::{figure, is_pair_count, kept};
pub use crate::job::{JobSource, ancestry, job_card};
pub use crate::merge::parents;
pub use crate::publishing::{ADAPTER_CONFIG, PublicFile, holds_rows, public_files};
pub use crate::reference::{Content, Link, Reference, references};
pub use crate::stages::{earlier_scorers, weights_among};
