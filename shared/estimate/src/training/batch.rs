//! Size of the largest batch that a recipe can put through the model at a time.

use fleetune_shared::recipe::{Objective, Online};
use fleetune_shared::{ModelSpec, Recipe};

/// A micro-batch, or a sub-batch of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    /// Computed tokens; a shared prompt counts once.
    pub(crate) tokens: usize,
    pub(super) sequences: usize,
    /// Positions that have logits.
    pub(super) labelled: usize,
    /// Tokens that can be those of different images.
    pub(super) pictured: usize,
    /// Whether it is one of several sub-batches.
    pub(super) is_part: bool,
}

impl Batch {
    /// Returns the largest batch. `most` caps the tokens of a pass with several rows.
    pub(crate) fn largest(model: &ModelSpec, recipe: &Recipe, most: Option<usize>) -> Self {
        match recipe.objective.online() {
            Some(online) => Self::of_answers(model, recipe, online, most),
            None => Self::of_rows(recipe, recipe.objective.completions_per_row(), most),
        }
    }

    /// Returns the batch of the longest rows with `answers` examples each, which share no tokens.
    pub(super) fn of_rows(recipe: &Recipe, answers: usize, most: Option<usize>) -> Self {
        let most = most.unwrap_or(usize::MAX);
        let length = recipe.data.max_length;
        // Rows shorter than `max_length` can fill a sub-batch completely.
        let rows = recipe.batching.micro_batch * answers;
        let tokens = (rows * length).min(most.max(answers * length));
        let sequences = tokens.div_ceil(length);
        // The last position of an example has no label. A reward model has no logits.
        let labelled = match recipe.objective {
            Objective::Reward(_) => 0,
            // The rows of a loop are shifted already.
            _ if recipe.kind().is_scripted() => tokens,
            _ => tokens.saturating_sub(sequences),
        };
        // The examples of a row have the same images.
        let pictured = tokens.min(recipe.batching.micro_batch * length);
        Self { tokens, sequences, labelled, pictured, is_part: sequences < rows }
    }

    /// Returns the batch of the longest answers to the longest prompts.
    fn of_answers(
        model: &ModelSpec,
        recipe: &Recipe,
        online: &Online,
        most: Option<usize>,
    ) -> Self {
        let most = most.unwrap_or(usize::MAX);
        let completion = online.generation.max_completion_length;
        let prompt = recipe.data.max_length.saturating_sub(completion);
        let tokens_of = |answers| {
            let group = if model.shares_prefixes() { online.generation.group } else { 1 };
            // Each answer has its own copy of the prompt's last token, which predicts its first.
            prompts_spanned(answers, group) * prompt.saturating_sub(1) + answers * (completion + 1)
        };
        let together = online.algorithm.answers_per_row();
        let answers = recipe.batching.micro_batch * together;
        let tokens = tokens_of(answers).min(most.max(tokens_of(together)));
        let own = if model.shares_prefixes() { completion + 1 } else { tokens_of(1) };
        let sequences = answers.min(tokens.div_ceil(own));
        let labelled = tokens.min(answers * completion);
        let neighbours = if model.shares_prefixes() { online.generation.group } else { together };
        let pictured = tokens.min(prompts_spanned(answers, neighbours) * prompt);
        Self { tokens, sequences, labelled, pictured, is_part: tokens < tokens_of(answers) }
    }
}

/// Returns the most groups that a batch touches, if consecutive groups of `group` answers are cut into
/// batches of `answers`.
fn prompts_spanned(answers: usize, group: usize) -> usize {
    // Batches start at the multiples of the greatest common divisor within a group.
    let (mut divisor, mut rest) = (answers, group);
    while rest > 0 {
        (divisor, rest) = (rest, divisor % rest);
    }
    (group - divisor + answers).div_ceil(group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spanned_prompts_equal_a_count() {
        for (answers, group) in (1..20).flat_map(|answers| (1..12).map(move |it| (answers, it))) {
            let touched = |start: usize| (start + answers - 1) / group - start / group + 1;
            let most = (0..group).map(|batch| touched(batch * answers)).max();
            assert_eq!(Some(prompts_spanned(answers, group)), most, "{answers} of {group}");
        }
    }
}
