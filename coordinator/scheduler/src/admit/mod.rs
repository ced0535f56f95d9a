//! Checks of new jobs, sweeps and pipelines that read no file. Nothing that a client has checked or
//! estimated is trusted. Stored work is not checked again.
//!
//! `state::queue::admission` then decides whether a valid job fits a GPU.

mod error;
pub(crate) mod inputs;
mod job;
pub mod part;
pub mod pipeline;
pub(crate) mod sweep;

pub use error::AdmitError;
pub use job::{job, job_without_inputs};
pub use part::{Admitted, Part};
pub use pipeline::pipeline;
pub use sweep::sweep;
