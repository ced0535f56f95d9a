//! Command lines that people know from other tools. Each works, or its error names what does.

mod choices;
mod hints;
mod spellings;
#[cfg(test)]
mod tests;

pub(crate) use hints::explain;
pub(crate) use spellings::{
    with_aliases, with_options_first, with_verb_as_file, without_synonym, without_unused_variables,
};
