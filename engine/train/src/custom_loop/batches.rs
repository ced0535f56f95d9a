//! Rows of a command as micro-batches.

use fleetune_data::IGNORED;
use fleetune_data::batch::TokenBatch;
use fleetune_data::tokens::Tokens;
use fleetune_shared::loop_commands::Row;
use fleetune_shared::loop_commands::images::{LoopImage, images_of_row};

use super::images::{CheckedImages, ImageReader};

/// Row whose `tokens` include those of its images.
pub(super) type LoopRow = Tokens<Row>;

/// Inserts the images into the rows of a checked command. Checks the rows against the recipe's
/// `max_length` and the model's vocabulary, and only then decodes the images.
pub(super) fn prepare(
    rows: Vec<Row>,
    images: &[LoopImage],
    reader: ImageReader<'_>,
    vocab_size: usize,
) -> Result<Vec<LoopRow>, String> {
    let mut prepared = Vec::with_capacity(rows.len());
    for (index, row) in rows.into_iter().enumerate() {
        let tokens = reader.insert(&row.tokens, images_of_row(images, index));
        let tokens = tokens.map_err(|why| format!("row {index}: {why}"))?;
        let row = tokens.map(|tokens| Row { tokens, ..row });
        check(index, &row, reader.max_length, vocab_size)?;
        prepared.push(row);
    }
    let mut checked = CheckedImages::default();
    for (index, row) in prepared.iter().enumerate() {
        checked.check(row).map_err(|why| format!("row {index}: {why}"))?;
    }
    Ok(prepared)
}

fn check(index: usize, row: &Row, max_length: usize, vocab_size: usize) -> Result<(), String> {
    let (tokens, targets) = (row.tokens.len(), row.targets.len());
    if tokens > max_length {
        return Err(format!(
            "row {index} has {tokens} tokens, and `max_length` is {max_length}; shorten the row, \
             or raise `max_length` if the model's context allows it"
        ));
    }
    if targets != tokens {
        return Err(format!(
            "row {index}: it has {targets} targets, expected one for each of its {tokens} tokens, \
             with those of its images"
        ));
    }
    for (name, ids) in [("token", &row.tokens), ("target", &row.targets)] {
        if let Some(at) = ids.iter().position(|id| *id as usize >= vocab_size) {
            return Err(format!(
                "row {index}: {name} {at} is {}, outside the model's vocabulary of {vocab_size}; \
                 is this the tokenizer of another model?",
                ids[at]
            ));
        }
    }
    Ok(())
}

/// Returns whether a position has a target. One that precedes a token of an image has none.
fn is_labelled(row: &LoopRow, at: usize) -> bool {
    !row.is_of_image(at + 1)
}

/// Sets the weights of the positions without a target to 0. Returns whether any had another.
pub(super) fn clear_image_weights(rows: &mut [LoopRow]) -> bool {
    let mut has_changed = false;
    for row in rows {
        for at in 0..row.weights.len() {
            if !is_labelled(row, at) {
                has_changed |= std::mem::take(&mut row.holder_mut().weights[at]) != 0.0;
            }
        }
    }
    has_changed
}

/// Splits rows, in their order, into passes of up to `tokens_max` tokens or of one longer row.
pub(super) fn split(rows: &[LoopRow], tokens_max: usize) -> Vec<&[LoopRow]> {
    let mut passes = Vec::new();
    let (mut first, mut tokens) = (0, 0);
    for (index, row) in rows.iter().enumerate() {
        if index > first && tokens + row.tokens.len() > tokens_max {
            passes.push(&rows[first..index]);
            (first, tokens) = (index, 0);
        }
        tokens += row.tokens.len();
    }
    passes.push(&rows[first..]);
    passes
}

/// Concatenates rows. The last position of a row has a target too.
pub(super) fn micro_batch(rows: &[LoopRow]) -> TokenBatch {
    let mut batch = TokenBatch::empty();
    for row in rows {
        let targets = row.targets.iter().enumerate();
        let targets =
            targets.map(|(at, id)| if is_labelled(row, at) { i64::from(*id) } else { IGNORED });
        batch.push(&row.map_ref(|row| row.tokens.as_slice()), targets, 0..0);
    }
    batch
}

/// Spreads the values of the labelled positions of a batch over all positions. The others get 0.
pub(super) fn at_all_positions(batch: &TokenBatch, labelled: Vec<f64>) -> Vec<f64> {
    let mut values = labelled.into_iter();
    let value = |target: &i64| if *target == IGNORED { 0.0 } else { values.next().unwrap_or(0.0) };
    batch.targets.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_row_exceeds_the_tokens_of_a_pass() {
        let row = |n: usize| LoopRow::from(Row { tokens: vec![1; n], ..Row::default() });
        let rows = [12, 4, 6, 1, 10, 3].map(row);
        let tokens = split(&rows, 10).into_iter().map(|pass| micro_batch(pass).tokens_computed());
        assert_eq!(Vec::from_iter(tokens), [12, 10, 1, 10, 3]);
    }
}
