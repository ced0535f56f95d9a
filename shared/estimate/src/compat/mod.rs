//! The estimator that releases had, which their stored entries need.

mod released;

pub use released::released_estimate;
