//! Keys for plain text that is learned in blocks: a book across the ends of its lines, or long rows.

use fleetune_data::RowPreview;
use fleetune_data::documented_limits::PASSAGE_BYTES;
use fleetune_data::rows::options::FileOptions;
use fleetune_data::rows::running_text::{BLOCK_TOKENS, PlainText};
use fleetune_shared::Notice;
use fleetune_shared::recipe::RecipeKeys;

use super::draft::Draft;
use super::first_rows::measure_first;
use super::held_out;
use super::table::{Column, text_of};
use crate::Failure;
use crate::recipe::RecipeOnDisk;

/// Tokens of a block of a book. Little text gets shorter ones, so that it still has this many.
pub(super) const BLOCK_TOKENS_MAX: u64 = BLOCK_TOKENS;
const BLOCK_TOKENS_MIN: u64 = 128;
const BLOCKS_MIN: u64 = 200;
/// Most blocks that are held out.
const HELD_OUT_MAX: u64 = 100;
/// Amount of text that is tokenised to count the blocks.
const MEASURED_BYTES: usize = 2 * PASSAGE_BYTES;

/// Returns the note about a text file whose lines are its rows by default.
pub(super) fn lines_note(text: &PlainText) -> Notice {
    Notice::note(format!(
        "the data is plain text, and {}, so the model learns to stop at its end; for a book, `--set \
         sample_by=document` learns across lines",
        text.row()
    ))
}

/// Rows of plain text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Texts {
    rows: u64,
    mean_bytes: usize,
    /// Whether they are parts of text files, which `sample_by: document` would join.
    pub(super) are_parts: bool,
}

impl Texts {
    pub(super) fn of(column: &Column, are_parts: bool) -> Self {
        let sampled_bytes: usize = column.filled().map(|cell| text_of(cell).len()).sum();
        let mean_bytes = (sampled_bytes / column.filled().count().max(1)).max(1);
        Self { rows: column.cells.max(1), mean_bytes, are_parts }
    }
}

/// Blocks of the texts. Short texts share one.
pub(super) struct Blocks {
    pub(super) trained: u64,
    pub(super) held: u64,
    /// Tokens of each.
    pub(super) length: u64,
    /// First block, as the model sees it.
    pub(super) first: Vec<RowPreview>,
}

/// Adds the keys that cut texts into blocks of at most `longest` tokens, and that hold some out.
pub(super) fn describe(
    draft: &mut Draft,
    disk: &mut RecipeOnDisk,
    texts: Texts,
    longest: u64,
) -> Result<Blocks, Failure> {
    draft.put("packing", true, "");
    draft.put("packing_strategy", "bfd_split", "cut the text into blocks of max_length");
    let holds_out = !draft.is_given(&held_out::KEYS);
    if holds_out {
        held_out::withdraw(draft);
    }
    let recipe = draft.recipe()?;
    let counts_blocks = FileOptions::of(recipe.keys()).reads_blocks(&recipe.data);
    let validation = disk.data.validation_split(&recipe)?.filter(|_| holds_out);
    if !counts_blocks && (validation.is_some() || recipe.keys().eval_dataset.is_some()) {
        draft.put("over_length", "truncate", "only rows of `eval_dataset`, which are not split");
    }
    let (tokens, mut first) = count_tokens(draft, disk, texts, longest)?;
    // Shorter blocks may not hold the tasks.
    let own =
        if recipe.keys().eval_tasks.is_some() { longest } else { block_tokens(tokens, longest) };
    let length = draft.written()?.max_length.unwrap_or(own);
    if length != longest {
        (_, first) = count_tokens(draft, disk, texts, length)?;
    }
    let blocks = tokens.div_ceil(length).max(1);
    let rows = if counts_blocks { blocks.max(texts.rows) } else { texts.rows };
    let held_rows = HELD_OUT_MAX.min(rows / 10).max(1);
    let (mut trained, mut held) = (blocks, (held_rows * blocks).div_ceil(rows));
    if holds_out {
        draft.remove("test_split_size");
        if let Some(split) = validation {
            held_out::of_split(draft, split, u64::MAX, HELD_OUT_MAX);
        } else if rows > 2 {
            let what = if counts_blocks { "blocks" } else { "rows" };
            draft.put("test_split_size", held_rows, &format!("{what} that are not trained on"));
            trained = (blocks - held).max(1);
        } else {
            held = 0;
        }
    }
    Ok(Blocks { trained, held, length, first })
}

/// Returns the block size: `longest`, halved while a text of `tokens` tokens has fewer than `BLOCKS_MIN` blocks.
fn block_tokens(tokens: u64, longest: u64) -> u64 {
    let mut length = longest;
    while length / 2 >= BLOCK_TOKENS_MIN && tokens / length < BLOCKS_MIN {
        length /= 2;
    }
    length
}

/// Returns the tokens of all texts, from those of the first ones, and the first block.
fn count_tokens(
    draft: &Draft,
    disk: &mut RecipeOnDisk,
    Texts { rows, mean_bytes, .. }: Texts,
    block_tokens: u64,
) -> Result<(u64, Vec<RowPreview>), Failure> {
    let measured = ((MEASURED_BYTES / mean_bytes) as u64).clamp(1, rows);
    disk.file = RecipeKeys { max_length: Some(block_tokens), ..draft.written()? };
    let check = measure_first(disk, measured, None)?.check;
    let first = check.preview.sequences.into_iter().next().unwrap_or_default();
    Ok((check.stats.tokens * rows / measured, first))
}
