//! One job, as `job show` and `submit --wait` print them.

mod brief;
mod card;
mod fact;
pub(super) mod json;
mod local;
mod memory;
mod steps;

pub(crate) use brief::{first_answer, first_samples};
pub(crate) use card::JobCard;
pub(crate) use json::{job_json, shown_recipe};
pub(crate) use local::local_run_card;
pub(crate) use steps::JobHistory;
