//! The seam between a prompt and its answer.
//!
//! Training tokenises both as one text, and generation the prompt alone. GPT-2's pre-tokenizer makes
//! two line breaks one token at the end of a text, but two tokens before a word.

use std::ops::Range;

use crate::Result;
use crate::chat::tokenizer::{Encoded, Tokenizer};

/// Gives the white space before the byte `answer` the tokens that it has at the end of a prompt.
pub(super) fn mend(encoded: &mut Encoded, answer: usize, tokenizer: &Tokenizer) -> Result<()> {
    if let Some((tokens, alone)) = joined_space(encoded, answer, tokenizer)? {
        let bytes = encoded.ranges[tokens.start].start..answer;
        encoded.ranges.splice(tokens.clone(), vec![bytes; alone.len()]);
        encoded.ids.splice(tokens, alone);
    }
    Ok(())
}

/// Returns whether the text before the byte `answer` ends in other tokens when it stands alone.
pub(super) fn differs(encoded: &Encoded, answer: usize, tokenizer: &Tokenizer) -> Result<bool> {
    let first = encoded.ranges.partition_point(|range| range.end <= answer);
    let is_shared = encoded.ranges.get(first).is_some_and(|range| range.start < answer);
    Ok(is_shared || joined_space(encoded, answer, tokenizer)?.is_some())
}

/// Returns the tokens of white space that end at `answer`, if fewer ids spell them, and these ids.
fn joined_space(
    encoded: &Encoded,
    answer: usize,
    tokenizer: &Tokenizer,
) -> Result<Option<(Range<usize>, Vec<u32>)>> {
    let end = encoded.ranges.partition_point(|range| range.end <= answer);
    if end < 2 || encoded.ranges[end - 1].end != answer {
        return Ok(None);
    }
    let tokens = end - 2..end;
    let space = tokenizer.decode(&encoded.ids[tokens.clone()])?;
    if !space.trim().is_empty() || space.len() != answer - encoded.ranges[tokens.start].start {
        return Ok(None);
    }
    let alone = tokenizer.encode(&space)?;
    Ok((alone.len() < tokens.len()).then_some((tokens, alone)))
}
