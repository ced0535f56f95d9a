//! Labels and digits of a table or a figure.

use clap::Args;

use crate::output::{Output, Wording};

#[derive(Clone, Debug, Args)]
pub(crate) struct WordingArgs {
    /// Write TEXT in place of a key, a score, a value or a baseline; may be given several times
    ///
    /// Examples are `max_samples=Training rows`, `exact_match=Accuracy` and `pythia-70m=Pythia 70M`.
    /// `KEY:VALUE`, as in `use_dora:true=DoRA`, names the value of one key only. TEXT is never read as
    /// markup.
    #[arg(long = "label", value_name = "NAME=TEXT", value_parser = name_and_text)]
    labels: Vec<(String, String)>,
    /// Decimals of the scores [default: 4 in a table, and on an axis as many as its ticks need]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=9))]
    digits: Option<u8>,
}

impl WordingArgs {
    pub(crate) fn is_given(&self) -> bool {
        !self.labels.is_empty() || self.digits.is_some()
    }

    pub(crate) fn wording(&self) -> Wording {
        Wording::of(&self.labels, self.digits.map(usize::from))
    }
}

fn name_and_text(argument: &str) -> Result<(String, String), String> {
    match argument.split_once('=') {
        Some((name, text)) if !name.is_empty() => Ok((name.to_owned(), text.to_owned())),
        _ => Err("expected NAME=TEXT, such as `exact_match=Accuracy`".to_owned()),
    }
}

/// Warns of the labels that have replaced nothing, once the table or the figure is made.
pub(crate) fn warn_of_unused(wording: &Wording, output: &Output) {
    if let Some(warning) = wording.unused_warning() {
        output.warn(&warning);
    }
}
