//! The inputs of a job by their slots.
//!
//! ```text
//!   written recipe + uploads ──stored_form──▶ recipe + inputs of a job
//!        ▲                                        │ written_recipe
//!        └─ kept inputs, missing slots ◀──derive──┘
//! ```

mod commit;
mod derive;
mod record;
mod slot;
mod template;
#[cfg(test)]
mod tests;

pub use derive::{Derived, derive};
pub(crate) use template::template_path;
pub use template::{stored_form, written_recipe};
