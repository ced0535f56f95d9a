//! The one way from recipes to queued jobs, for all commands that submit.
//!
//! ```text
//!   ResolvedRecipe ─▶ Submitter ─▶ preflight ─▶ Submission ─┬─▶ dry run ─▶ plans
//!                                                           └─▶ upload ─▶ submit ─▶ wait
//! ```

mod adapter_notes;
mod args;
mod copy;
mod ending;
mod inherited_tags;
mod loop_job;
mod report;
mod storage;
mod submitter;

pub(crate) use args::{SendArgs, TrainingArgs, WAITING};
pub(crate) use ending::{count_ended, require_all_succeeded, until_ended};
pub(crate) use inherited_tags::note_inherited_tags;
pub(crate) use loop_job::{check_loop_changes, submit_loop};
pub(crate) use report::{PlannedJob, Plans, StepLines, require_success};
pub(crate) use storage::{fit_storage_to_fleet, needed_storage};
pub(crate) use submitter::Submitter;
