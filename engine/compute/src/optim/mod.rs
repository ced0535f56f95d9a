//! Optimizer steps for one tensor: the update rules, and moments in 32, 16 or 8 bits.
//!
//! ```text
//!   elementwise ─ per block ─▶ moment ─▶ codes        adamw, lion, sgd
//!   adafactor                                         whole matrices
//! ```
//!
//! Values in bf16 are converted to f32 per block and rounded stochastically (values, rounding).
//! Merges use the same rounding, and measure what it keeps (kept).

mod adafactor;
mod adamw;
mod codes;
mod elementwise;
#[cfg(test)]
mod fixture;
pub mod kept;
mod lion;
mod moment;
mod rounding;
mod sgd;
mod step;
mod values;

pub use adafactor::Adafactor;
pub use adamw::AdamW;
pub use codes::CodeMap;
pub(crate) use elementwise::update;
pub use elementwise::{ElementRule, TensorUpdate};
pub use lion::Lion;
pub use moment::{Moment, MomentFormat};
pub use rounding::Rounding;
pub use sgd::Sgd;
pub use step::{Rule, Step};
pub use values::{BLOCK, Values};
