//! Command lines that people know from other tools. Each works, or its error names what does.

mod choices;
mod hints;
mod other_tools;
#[cfg(test)]
mod proposals;
mod spellings;
#[cfg(test)]
mod tests;

pub(crate) use hints::explain;
pub(crate) use spellings::{readings, with_aliases, without_unused_variables};
