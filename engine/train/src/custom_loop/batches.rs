//! Rows of a command as micro-batches.

use fleetune_data::internal::{TokenBatch, Tokens};
use fleetune_shared::loop_commands::Row;

/// Checks the rows against the recipe's `max_length` and the model's vocabulary.
pub(super) fn check(rows: &[Row], max_length: usize, vocab_size: usize) -> Result<(), String> {
    for (index, row) in rows.iter().enumerate() {
        let tokens = row.tokens.len();
        if tokens > max_length {
            return Err(format!(
                "row {index} has {tokens} tokens, and `max_length` is {max_length}; shorten the row, \
                 or raise `max_length` if the model's context allows it"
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
    }
    Ok(())
}

/// Splits rows, in their order, into passes of up to `tokens_max` tokens or of one longer row.
pub(super) fn split(rows: &[Row], tokens_max: usize) -> Vec<&[Row]> {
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

/// Concatenates rows. Every position has a target, the last of a row too.
pub(super) fn micro_batch(rows: &[Row]) -> TokenBatch {
    let mut batch = TokenBatch::empty();
    for row in rows {
        batch.push(&Tokens::from(&row.tokens), row.targets.iter().copied().map(i64::from), 0..0);
    }
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_row_exceeds_the_tokens_of_a_pass() {
        let rows = [12, 4, 6, 1, 10, 3].map(|n| Row { tokens: vec![1; n], ..Row::default() });
        let tokens = split(&rows, 10).into_iter().map(|pass| micro_batch(pass).tokens_computed());
        assert_eq!(Vec::from_iter(tokens), [12, 10, 1, 10, 3]);
    }
}
