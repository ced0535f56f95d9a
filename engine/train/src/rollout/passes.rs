//! Division of answers into passes, and their layout in a pass.

use fleetune_data::batch::TokenBatch;

use super::answer::Answer;

/// Size of a pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct PassLimits {
    /// Answers of a micro-batch.
    pub(super) answers: usize,
    /// Computed tokens of a sub-batch with more than one unit.
    pub(super) tokens: usize,
    /// Number of neighbours that stay together.
    pub(super) unit: usize,
    /// Whether neighbours with the same prompt compute it once.
    pub(super) shares_prompts: bool,
}

impl PassLimits {
    /// Splits answers into micro-batches, and these into sub-batches.
    pub(super) fn split<'s, 'a>(self, answers: &'s [&'a Answer]) -> Vec<&'s [&'a Answer]> {
        let mut passes = Vec::new();
        for mut rest in answers.chunks(self.answers) {
            while !rest.is_empty() {
                let fits = |count: &usize| self.tokens_computed(&rest[..*count]) <= self.tokens;
                let counts = Vec::from_iter((self.unit..=rest.len()).step_by(self.unit));
                let count = self.unit * counts.partition_point(fits).max(1);
                let (pass, later) = rest.split_at(count.min(rest.len()));
                passes.push(pass);
                rest = later;
            }
        }
        passes
    }

    fn groups<'s, 'a>(self, answers: &'s [&'a Answer]) -> impl Iterator<Item = &'s [&'a Answer]> {
        answers.chunk_by(move |a, b| self.shares_prompts && a.prompt == b.prompt)
    }

    /// Returns the tokens of [`Self::batch`].
    pub(super) fn tokens_computed(self, answers: &[&Answer]) -> usize {
        let own: usize = answers.iter().map(|answer| answer.tokens.len() + 1).sum();
        own + self.groups(answers).map(|group| group[0].prompt.len() - 1).sum::<usize>()
    }

    /// Returns the answers with their prompts as one batch.
    pub(super) fn batch(self, answers: &[&Answer]) -> TokenBatch {
        let rows = |group: &[&Answer]| Vec::from_iter(group.iter().map(|answer| answer.row()));
        let groups = Vec::from_iter(self.groups(answers).map(rows));
        TokenBatch::from_groups(groups.iter().map(Vec::as_slice))
    }
}

/// Splits the values of a pass into those of each answer, which has `count` of them.
pub(super) fn by_answer<'v>(
    answers: &[&Answer],
    mut values: &'v [f64],
    count: impl Fn(&Answer) -> usize,
) -> Vec<&'v [f64]> {
    answers.iter().map(|answer| values.split_off(..count(answer)).unwrap_or_default()).collect()
}

/// Returns the number of an answer's values in PPO: one before each token, and one after the last
/// unless the answer has the `longest` length.
pub(super) fn positions(answer: &Answer, longest: usize) -> usize {
    answer.tokens.len() + usize::from(answer.tokens.len() < longest)
}

/// Returns the rows of `batch` at which the [`positions`] of its answers are read.
pub(super) fn value_rows(batch: &TokenBatch, answers: &[&Answer], longest: usize) -> Vec<u32> {
    let rows = batch.examples().zip(answers).flat_map(|(own, answer)| {
        (own.end - answer.tokens.len() - 1..).take(positions(answer, longest))
    });
    rows.map(|row| row as u32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(prompt: u32, tokens: usize) -> Answer {
        Answer { prompt: vec![prompt; 10].into(), tokens: vec![7; tokens], ..Answer::default() }
    }

    #[test]
    fn a_group_computes_its_prompt_once_in_each_pass() {
        let answers = [answer(1, 4), answer(1, 4), answer(1, 4), answer(2, 30), answer(2, 1)];
        let answers = Vec::from_iter(&answers);
        let limits = PassLimits { answers: 8, tokens: 24, unit: 1, shares_prompts: true };
        let tokens = |limits: PassLimits| {
            let passes = limits.split(&answers).into_iter();
            Vec::from_iter(passes.map(|pass| limits.batch(pass).tokens_computed()))
        };
        assert_eq!(tokens(limits), [24, 40, 11]);
        assert_eq!(tokens(PassLimits { shares_prompts: false, ..limits }), [14, 14, 14, 40, 11]);
        assert_eq!(tokens(PassLimits { answers: 2, tokens: usize::MAX, ..limits }), [19, 54, 11]);
        assert_eq!(tokens(PassLimits { unit: 2, ..limits }), [19, 54, 11]);
    }

    #[test]
    fn values_are_read_before_each_token_and_after_an_early_end() {
        let answers = [answer(1, 2), answer(1, 3)];
        let answers = Vec::from_iter(&answers);
        let limits = PassLimits { answers: 8, tokens: 99, unit: 1, shares_prompts: true };
        assert_eq!(value_rows(&limits.batch(&answers), &answers, 3), [9, 10, 11, 12, 13, 14]);
    }
}
