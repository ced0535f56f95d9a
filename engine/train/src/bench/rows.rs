//! Synthetic token rows for benchmarks.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use fleetune_shared::Recipe;
use fleetune_shared::recipe::Objective;
use serde_json::{Value, json};

use crate::{EngineError, Result};

/// Returns the number and the tokens of the longest rows that fill one optimizer step of `recipe`, or of the
/// longest prompts that fill one generation.
#[must_use]
pub fn synthetic_size(recipe: &Recipe) -> (usize, usize) {
    let length = recipe.data.max_length;
    match recipe.objective.online().map(|online| online.generation) {
        Some(generation) => (generation.prompts(), length - generation.max_completion_length),
        None => (recipe.batching.micro_batch * recipe.batching.accumulation, length),
    }
}

/// Writes `count` tokenised rows to `path` as JSON lines, in the layout that `objective` expects.
///
/// Each row has `length` tokens below `vocab_size`. Rows with a prompt have a prompt of one token,
/// so that all other tokens are supervised. For a task that generates answers, the whole row is a prompt.
///
/// # Errors
/// [`EngineError::io`].
pub fn write(
    path: &Path,
    objective: &Objective,
    count: usize,
    length: usize,
    vocab_size: usize,
) -> Result<()> {
    let fill = || -> std::io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        for row in 0..count {
            let tokens = |seed| tokens(2 * row + seed, length, vocab_size);
            let (first, second) = (tokens(0), tokens(1));
            let (prompt, answer) = first.split_at(1);
            let line: Value = match objective {
                Objective::Sft(_) | Objective::Online(_) => json!({"input_ids": first}),
                Objective::Kto(_) => json!({
                    "prompt_ids": prompt,
                    "completion_ids": answer,
                    "label": row % 2 == 0,
                }),
                Objective::Dpo(_)
                | Objective::Orpo { .. }
                | Objective::Cpo(_)
                | Objective::Reward(_) => json!({
                    "prompt_ids": prompt,
                    "chosen_ids": answer,
                    "rejected_ids": second[1..],
                }),
            };
            writeln!(file, "{line}")?;
        }
        file.flush()
    };
    fill().map_err(|e| EngineError::io(path, e))
}

/// Returns pseudo-random tokens below `vocab_size`.
fn tokens(seed: usize, length: usize, vocab_size: usize) -> Vec<usize> {
    (0..length).map(|i| (i * i * 31 + seed * 977) % vocab_size).collect()
}
