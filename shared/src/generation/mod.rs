//! The parts and totals of `task: generate`, which a trainer writes and a coordinator joins.

mod best;
mod finished;
mod pair_counts;
mod parts;
mod tally;

pub(crate) use self::finished::is_part_file;
pub use self::finished::{FinishedParts, PartTotals};
pub use self::pair_counts::PairCounts;
pub use self::parts::{PARTS_MAX, PartSize};
pub use self::tally::Tally;
