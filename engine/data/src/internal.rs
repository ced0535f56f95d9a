//! Items that only Fleetune's own crates share. They are not offered to other programs, and change
//! in any version.

pub use crate::batch::{TokenBatch, TokenRow};
pub use crate::encoding::asked::{Grades, TaskRow, read_task};
pub use crate::encoding::text::TextEncoder;
pub use crate::sets::dataset::batch_of;
pub use crate::sets::prompts::prompt_at;
pub use crate::steps::loader::{longest_batch, next_batches, trial_batch};
pub use crate::steps::prefetch::{TokenStep, prefetched_step};
pub use crate::tokens::Tokens;
