//! The inputs of a job by their slots.
//!
//! ```text
//!   written recipe + uploads ──stored_form──▶ recipe + inputs of a job
//!        ▲                                        │ written_recipe
//!        └─ kept inputs, missing slots ◀──derive──┘
//! ```

mod commit;
mod contents;
mod derive;
mod encoder;
mod job_inputs;
mod kind;
mod measured_base;
mod record;
mod slot;
pub mod stored;
mod template;
#[cfg(test)]
mod tests;
mod tools;

pub use derive::{Derived, derive};
pub use encoder::{encoder_folder, encoder_memory, memory_of_encoder_files};
pub use job_inputs::JobInputs;
pub use kind::InputKind;
pub use measured_base::MeasuredBases;
pub use slot::{name_of_python_part, python_parts};
pub use template::{stored_form, written_recipe};
pub use tools::{TrainingTools, VersionTools};
