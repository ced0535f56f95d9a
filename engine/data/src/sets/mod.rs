//! Data sets of stored rows: mixtures, hold-out, packing and previews.

pub(crate) mod class_columns;
pub(crate) mod dataset;
pub(crate) mod datasets;
pub(crate) mod images;
pub(crate) mod inspection;
pub(crate) mod mixture;
mod origin;
pub(crate) mod overlap;
pub(crate) mod pack;
pub(crate) mod pair_cells;
pub(crate) mod preview;
pub(crate) mod prompts;
pub(crate) mod row_count;
pub(crate) mod sample_prompts;
pub(crate) mod scored;
pub(crate) mod sequences;
pub(crate) mod split;
mod split_tasks;
pub(crate) mod style;
mod whole_prompts;
