//! Defaults that an evaluation job gets after its submission.

use serde::Serialize;

use super::edition::Edition;
use crate::recipe::Quantization;

/// Values for what neither an evaluation job nor its options say. The coordinator and the evaluator take
/// each such value from here, so that a stored job keeps it and reuse compares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct EvalDefaults {
    /// Whether the encoding of the rows is guessed from their bytes.
    pub guesses_encoding: bool,
    /// Whether a table that clearly quotes no cells is still read with quoting, which joins rows.
    pub keeps_joined_rows: bool,
    /// Storage on a GPU of a base whose files are not quantised.
    pub dense_storage: Quantization,
    /// Storage on a GPU of a base whose files are quantised.
    pub quantized_storage: Quantization,
    /// Whether a column such as `input` is the question of a pair that has no other prompt.
    pub finds_questions_of_pairs: bool,
    /// Whether rows that the weights were trained on are left out of scores and of validation.
    pub leaves_out_trained_rows: bool,
    /// Whether BLEU takes the tokenizer that suits the script of the references.
    pub suits_bleu_tokenizer: bool,
    /// Whether rows that lack a column of the training are refused, and not scored as plain text.
    pub refuses_stray_text: bool,
    /// Whether expected numbers with decimal commas are refused, and not read as lists.
    pub refuses_decimal_commas: bool,
    /// Whether expected answers that the empty line after few-shot examples would cut are refused.
    pub refuses_stopped_answers: bool,
    /// Whether, in a run with tools, a graded row without calls has no loss.
    pub tool_loss_needs_calls: bool,
}

impl EvalDefaults {
    /// Returns the defaults of an edition.
    #[must_use]
    pub fn of(edition: Edition) -> Self {
        Self {
            guesses_encoding: edition.guesses_encoding(),
            keeps_joined_rows: edition.keeps_joined_rows(),
            dense_storage: Quantization::Bfloat16,
            quantized_storage: Quantization::AsStored { bfloat16: true },
            finds_questions_of_pairs: edition.default_since(2, true, false),
            leaves_out_trained_rows: edition.default_since(2, true, false),
            suits_bleu_tokenizer: edition.default_since(2, true, false),
            refuses_stray_text: edition.default_since(2, true, false),
            refuses_decimal_commas: edition.default_since(2, true, false),
            refuses_stopped_answers: edition.default_since(2, true, false),
            tool_loss_needs_calls: edition.default_since(2, true, false),
        }
    }

    /// Returns whether equal inputs get equal scores under both. The guess of encodings makes no
    /// difference, because it only reads files that are otherwise refused.
    #[must_use]
    pub fn score_like(self, other: Self) -> bool {
        Self { guesses_encoding: other.guesses_encoding, ..self } == other
    }
}
