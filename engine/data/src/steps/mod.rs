//! Division of a data set into the steps of a training.

pub(crate) mod loader;
pub(crate) mod prefetch;
pub(crate) mod sub_batch;
