//! One named fact of a job's card.

use crate::output::{Colour, Style};

/// Width of the names of facts.
pub(super) const NAME_WIDTH: usize = 13;

/// Fact with its two texts. A card leaves out a fact without text.
pub(super) struct Fact {
    name: String,
    pub(super) whole: String,
    /// Text at a terminal.
    pub(super) brief: String,
}

/// Returns a fact that every card has.
pub(super) fn fact(name: &str, text: impl Into<Option<String>>) -> Fact {
    let whole = text.into().unwrap_or_default();
    Fact { name: name.to_owned(), brief: whole.clone(), whole }
}

/// Returns a fact that a brief card leaves out.
pub(super) fn detail(name: &str, text: impl Into<Option<String>>) -> Fact {
    fact(name, text).briefly(None)
}

impl Fact {
    /// Gives the fact another text in a brief card, or none.
    pub(super) fn briefly(self, text: impl Into<Option<String>>) -> Self {
        Self { brief: text.into().unwrap_or_default(), ..self }
    }

    /// Leaves the fact out of a brief card unless it `matters`.
    pub(super) fn brief_if(self, matters: bool) -> Self {
        if matters { self } else { self.briefly(None) }
    }

    /// Returns the lines of `text`, the first of them beside the name.
    pub(super) fn lines(&self, text: &str, style: Style) -> Vec<String> {
        let names = std::iter::once(self.name.as_str()).chain(std::iter::repeat(""));
        let line = |(name, text): (&str, &str)| {
            format!("  {} {text}", style.paint(Colour::Quiet, &format!("{name:<NAME_WIDTH$}")))
        };
        names.zip(text.lines()).map(line).collect()
    }
}
