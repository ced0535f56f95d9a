//! Data sets of stored rows: mixtures, hold-out, packing and previews.

pub mod class_columns;
pub mod dataset;
pub(crate) mod datasets;
pub mod images;
pub mod inspection;
pub mod later_split;
pub mod mixture;
pub mod new_classes;
mod origin;
pub mod overlap;
pub(crate) mod pack;
pub mod pair_cells;
pub mod preview;
pub mod prompts;
pub mod row_count;
pub mod sample_prompts;
pub mod scored;
pub(crate) mod sequences;
pub mod split;
mod split_tasks;
pub mod style;
mod whole_prompts;
