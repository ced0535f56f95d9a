//! Labels: when two are the same, their names, sets of them, and the classes of a column.
//!
//! Training, evaluation, analysis, rewards and `init` all decide these questions here.

mod classes;
mod label;
mod list;
mod set;
#[cfg(test)]
mod tests;

pub use classes::{Classes, SENTENCE_ENDS, is_fraction};
pub use label::{Label, Naming};
pub use list::ClassList;
pub use set::{LabelSet, SetFilter};
