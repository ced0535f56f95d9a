//! A completion as a row of training.

use std::ops::Range;

use fleetune_data::batch::TokenRow;
use fleetune_data::tokens::Tokens;
use fleetune_data::{IGNORED, Row};

/// Returns the row in which `ids` follow a prompt. Only they have labels, except at the positions of the
/// `results` of tools.
pub(crate) fn completed(prompt: &Tokens, ids: &[u32], results: &[Range<usize>]) -> TokenRow {
    let mut tokens = prompt.clone();
    let mut labels = vec![IGNORED; prompt.len()];
    for (at, &id) in ids.iter().enumerate() {
        tokens.push(id);
        labels.push(if results.iter().any(|it| it.contains(&at)) { IGNORED } else { id.into() });
    }
    tokens.map(|input_ids| Row { input_ids, labels })
}

/// Returns the number of `ids` that are no `results` of tools.
pub(crate) fn sampled_count(ids: &[u32], results: &[Range<usize>]) -> usize {
    ids.len() - results.iter().map(Range::len).sum::<usize>()
}
