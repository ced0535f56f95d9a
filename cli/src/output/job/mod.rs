//! All details of one job, as `job show` and `submit --wait` print them.

mod card;
mod json;
mod memory;
mod steps;

pub(crate) use card::JobCard;
pub(crate) use json::{ATTEMPT_KEYS, JSON_KEYS, add_details, shown_recipe};
pub(crate) use steps::JobHistory;
