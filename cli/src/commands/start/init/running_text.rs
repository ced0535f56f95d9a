//! Keys for a book or other running text, which is learned in blocks across the ends of its lines.

use fleetune_data::RowPreview;
use fleetune_data::internal::limits::PASSAGE_BYTES;
use fleetune_shared::internal::RecipeKeys;

use super::draft::Draft;
use super::first_rows::measure_first;
use super::held_out;
use super::question::{Candidate, Flag, Question};
use super::table::{Column, text_of};
use crate::Failure;
use crate::recipe::{HeldOutSplit, RecipeOnDisk};

/// Tokens of a block. Little text gets shorter ones, so that it still has this many.
const BLOCK_TOKENS_MAX: u64 = 512;
const BLOCK_TOKENS_MIN: u64 = 128;
const BLOCKS_MIN: u64 = 200;
/// Most blocks that are held out.
const HELD_OUT_MAX: u64 = 100;
/// Amount of text that is tokenised to count the blocks.
const MEASURED_BYTES: usize = 2 * PASSAGE_BYTES;

/// Returns the question about a file that looks like running text.
pub(super) fn question() -> Question {
    let candidate = |unit: &str, sample: &str| Candidate {
        name: unit.into(),
        sample: sample.into(),
        flags: vec![Flag::Set(format!("sample_by={unit}"))],
        is_guess: unit == "document",
    };
    Question {
        text: "What is one example of this text?",
        doubt: "the file looks like running text, so it is learned whole, and not line by line"
            .into(),
        candidates: vec![
            candidate("document", "the model learns to go on, across lines and paragraphs"),
            candidate("paragraph", "it learns to stop at a blank line"),
            candidate("line", "it learns to stop at the end of a line"),
        ],
        takes_several: false,
    }
}

/// Documents, and the facts that decide their blocks.
pub(super) struct Documents<'a> {
    /// The column that has them.
    pub(super) text: &'a Column,
    /// Rows of the data set's own validation split, if it has one.
    pub(super) validation: Option<HeldOutSplit>,
    /// Positions of the model.
    pub(super) context: u64,
}

/// Blocks of the documents.
pub(super) struct Blocks {
    pub(super) trained: u64,
    pub(super) held: u64,
    /// Tokens of each.
    pub(super) length: u64,
    /// First block, as the model sees it.
    pub(super) first: Vec<RowPreview>,
}

/// Adds the keys that cut documents into blocks and hold some out.
pub(super) fn describe(
    draft: &mut Draft,
    disk: &mut RecipeOnDisk,
    Documents { text, validation, context }: Documents<'_>,
) -> Result<Blocks, Failure> {
    draft.put("packing", true, "");
    draft.put("packing_strategy", "bfd_split", "cut the text into blocks of max_length");
    let longest = BLOCK_TOKENS_MAX.min(context);
    let (tokens, first) = count_tokens(draft, disk, text, longest)?;
    let mut length = longest;
    while length / 2 >= BLOCK_TOKENS_MIN && tokens / length < BLOCKS_MIN {
        length /= 2;
    }
    let length = draft.written()?.max_length.unwrap_or(length);
    let blocks = tokens.div_ceil(length).max(1);
    let (mut trained, mut held) = (blocks, HELD_OUT_MAX.min(blocks / 10).max(1));
    if !draft.is_given(&held_out::KEYS) {
        draft.remove("test_split_size");
        if let Some(split) = validation {
            held_out::of_split(draft, split, u64::MAX, HELD_OUT_MAX);
        } else if blocks > 2 {
            draft.put("test_split_size", held, "blocks that are not trained on");
            trained -= held;
        } else {
            held = 0;
        }
    }
    Ok(Blocks { trained, held, length, first })
}

/// Returns the tokens of all documents, from those of the first ones, and the first block.
fn count_tokens(
    draft: &Draft,
    disk: &mut RecipeOnDisk,
    text: &Column,
    block_tokens: u64,
) -> Result<(u64, Vec<RowPreview>), Failure> {
    let sampled_bytes: usize = text.filled().map(|cell| text_of(cell).len()).sum();
    let mean_bytes = (sampled_bytes / text.filled().count().max(1)).max(1);
    let measured = ((MEASURED_BYTES / mean_bytes) as u64).clamp(1, text.cells.max(1));
    disk.file = RecipeKeys { max_length: Some(block_tokens), ..draft.written()? };
    let check = measure_first(disk, measured)?.check;
    let first = check.preview.sequences.into_iter().next().unwrap_or_default();
    Ok((check.stats.tokens * text.cells / measured, first))
}
