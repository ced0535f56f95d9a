//! Division of a data set into the steps of a training.

pub mod loader;
pub mod prefetch;
mod prompt_groups;
mod shared_passes;
pub(crate) mod sub_batch;
