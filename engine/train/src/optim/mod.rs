//! Computes new weights from gradients: the schedule sets the learning rate, clipping limits the
//! gradient norm, and the optimizer computes the update.
//!
//! ```text
//!   optimizer ─ per tensor ─▶ group     its learning rate
//!       │                     moments   in memory, in a file or on a GPU
//!       └─▶ fleetune_compute::optim     the update rule
//! ```

mod group;
mod moments;
mod norm;
mod optimizer;
mod schedule;
mod state_file;

pub use norm::clip_factor;
pub use optimizer::Optimizer;
pub(crate) use optimizer::is_of_tower;
pub use schedule::Schedule;
