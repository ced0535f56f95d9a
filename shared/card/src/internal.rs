//! Items that only Fleetune's own crates use. They are not offered, and may change in any version.

pub use crate::card::{
    add_stage, bases_of, ranking_on, set_rows, set_warnings, wanted_files, warnings_on,
};
pub use crate::figures::{figure, is_pair_count, kept};
pub use crate::job::{JobSource, has_scorers, job_card, scored_ancestor};
pub use crate::merge::parents;
pub use crate::publishing::{ADAPTER_CONFIG, PublicFile, holds_rows, public_files};
pub use crate::reference::{Content, Link, Reference, references};
pub use crate::registered::{
    base_names, has_images, is_kept_in_version, validation_scores, without_other_hashes,
};
pub use crate::stages::scored_stage;
