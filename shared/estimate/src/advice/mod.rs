//! Advice on memory: the longest rows and the most rows that fit a GPU, and changes that make a
//! recipe fit. Each change is applied to the recipe file, which is then estimated again.

mod change;
mod images;
mod limits;
mod search;
mod streaming;

pub use change::{Change, CompletionKey, changed};
pub use images::smaller_images;
pub use limits::{longest_length, most_rows};
pub use search::{changes_to_fit, micro_batch_min};
pub use streaming::{streaming_advice, streaming_advice_within};
