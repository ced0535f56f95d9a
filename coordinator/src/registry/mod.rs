//! Requests about registered models, for gRPC and the page, and the leader's own changes of them.
//!
//! ```text
//!   source ──draft──▶ version, its card as a blob ──register──▶ copies on a majority ──▶ the log
//!   all other stages of a pipeline succeed ──▶ pipelines ──▶ the same way
//!   version + rows over HTTP ──▶ evaluation ──▶ a job
//!   evaluation job ends ──▶ scores ──▶ the log
//!   answers of two versions ──▶ promotion ──▶ the log
//!   the log ──▶ records: one file for each model, in case the database is lost
//! ```
//!
//! `fleetune_scheduler::registry` has the rules.

mod changes;
mod draft;
mod evaluation;
pub(crate) mod pipelines;
mod promotion;
pub(crate) mod records;
mod register;
pub(crate) mod scores;
mod views;

pub(crate) use changes::{remove, set_alias, transfer};
pub use draft::CARD_BYTES_MAX;
pub(crate) use evaluation::{measured_version, testable_result};
pub(crate) use promotion::promote;
pub(crate) use register::register;
pub(crate) use views::{list, model, version};
