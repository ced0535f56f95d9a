//! Rules for servers: jobs that answer requests for one base model and all its adapters.
//!
//! ```text
//!   name + reader ──find──▶ ServedModel { base, adapter } ──▶ server ──────▶ a job, or
//!                                                         └─▶ new_server ──▶ a job to submit
//!   use of each server + queue ──▶ ending ──▶ a reason to cancel it
//! ```
//!
//! A server belongs to no user, because users share it. The log has its submission and its
//! cancellation, and nothing about requests.

pub mod ending;
pub mod in_use;
pub mod judges;
pub mod model;
pub mod reference;
pub mod sizing;
mod target;

pub(crate) use reference::{last_job, named_jobs, named_sweep};
pub(crate) use target::{lack_of_model, makes_model, weights};

pub use ending::{Ending, ServerUse, ending};
pub use reference::{Reader, Referent, referent};
pub use target::{Base, NameError, Target, best_job, is_adapter_served_by, names, resolve};
