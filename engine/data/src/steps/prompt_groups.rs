//! Division of a step into passes whose rows compute a common prompt once.
//!
//! Attention reads a prefix from one range of the pass, so only a whole row can lend it. A *group*
//! is such a row with those that borrow from it. Sorting makes them neighbours.

use std::ops::Range;

use crate::batch::{TokenBatch, TokenRow};

/// Size of a pass.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PassSize {
    /// Computed tokens.
    pub(super) tokens: usize,
    /// Patches of the images of all rows.
    pub(super) patches: usize,
}

/// Index of a sequence in its data set, and its rows, of which there is at least one.
pub(super) type Sequence = (usize, Vec<TokenRow>);

/// Lengths that decide the cost of a sequence.
struct Shape {
    /// Size if nothing is shared.
    whole: PassSize,
    /// Tokens that each row can borrow from a row that equals the first.
    reaches: Vec<usize>,
    /// Tokens that the first row can borrow from that of the previous sequence.
    common: usize,
}

impl Shape {
    fn of(rows: &[TokenRow], previous: &TokenRow) -> Self {
        let images = rows.iter().flat_map(|row| row.images());
        Self {
            whole: PassSize {
                tokens: rows.iter().map(|row| row.input_ids.len()).sum(),
                patches: images.map(|image| image.layout().patches()).sum(),
            },
            reaches: rows.iter().map(|row| row.begins_with(&rows[0])).collect(),
            common: rows[0].begins_with(previous),
        }
    }
}

/// Iterates over the most tokens that each sequence of a group computes.
fn costs(group: &[Shape]) -> impl Iterator<Item = usize> {
    let mut common = usize::MAX;
    group.iter().enumerate().map(move |(at, shape)| {
        if at > 0 {
            common = common.min(shape.common);
        }
        let borrowers = shape.reaches.iter().skip(usize::from(at == 0));
        shape.whole.tokens - borrowers.map(|reach| common.min(*reach)).sum::<usize>()
    })
}

/// Returns the division into groups that computes the fewest tokens.
fn cheapest_groups(shapes: &[Shape]) -> Vec<Range<usize>> {
    // For each number of leading sequences: their tokens, and the start of their last group.
    let mut best = vec![(usize::MAX, 0_usize); shapes.len() + 1];
    best[0].0 = 0;
    for start in 0..shapes.len() {
        let mut tokens = best[start].0;
        for (known, cost) in best[start + 1..].iter_mut().zip(costs(&shapes[start..])) {
            tokens += cost;
            *known = (*known).min((tokens, start));
        }
    }
    let (mut groups, mut end) = (Vec::new(), shapes.len());
    while end > 0 {
        groups.push(best[end].1..end);
        end = best[end].1;
    }
    groups.reverse();
    groups
}

/// Returns how many leading sequences of a group fit into a pass of `size`, and its size with them.
/// An empty pass takes at least one.
fn fitting(group: &[Shape], mut size: PassSize, limit: PassSize) -> (usize, PassSize) {
    for (at, (shape, cost)) in group.iter().zip(costs(group)).enumerate() {
        let (tokens, patches) = (size.tokens + cost, size.patches + shape.whole.patches);
        if size.tokens > 0 && (tokens > limit.tokens || patches > limit.patches) {
            return (at, size);
        }
        size = PassSize { tokens, patches };
    }
    (group.len(), size)
}

/// Returns the groups of each pass. Each part of a group computes the prompt again, so a group is
/// parted only if it exceeds a pass of its own.
fn cut(shapes: &[Shape], limit: PassSize) -> Vec<Vec<Range<usize>>> {
    let mut passes: Vec<Vec<Range<usize>>> = Vec::new();
    let mut size = PassSize::default();
    for mut rest in cheapest_groups(shapes) {
        let (count, joined) = fitting(&shapes[rest.clone()], size, limit);
        if let Some(pass) = passes.last_mut().filter(|_| count == rest.len()) {
            pass.push(rest);
            size = joined;
            continue;
        }
        while !rest.is_empty() {
            let (count, alone) = fitting(&shapes[rest.clone()], PassSize::default(), limit);
            let part = rest.start..rest.start + count;
            (rest.start, size) = (part.end, alone);
            passes.push(vec![part]);
        }
    }
    passes
}

/// Returns the passes of a step. Only one with a single sequence can exceed `limit`, and a step
/// that fits stays one pass.
pub(super) fn passes(mut step: Vec<Sequence>, limit: PassSize) -> Vec<TokenBatch> {
    step.sort_by(|a, b| a.1[0].view().compare(&b.1[0].view()));
    let shape = |at: usize| Shape::of(&step[at].1, &step[at.saturating_sub(1)].1[0]);
    let shapes = Vec::from_iter((0..step.len()).map(shape));
    let mut step = step.into_iter();
    let batch = |groups: Vec<Range<usize>>| {
        let mut batch = TokenBatch::empty();
        for group in groups {
            push_sequences(&mut batch, step.by_ref().take(group.len()), usize::MAX);
        }
        batch
    };
    cut(&shapes, limit).into_iter().map(batch).collect()
}

/// Appends sequences as one group, whose rows borrow at most `most` tokens each.
pub(super) fn push_sequences(
    batch: &mut TokenBatch,
    sequences: impl IntoIterator<Item = Sequence>,
    most: usize,
) {
    let mut group = Vec::new();
    for (index, rows) in sequences {
        batch.holder_mut().sequences.push(index);
        group.extend(rows);
    }
    batch.push_group(&group, most);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::{IGNORED, Row};

    /// Returns a row of runs of equal tokens, each an id with its count. It learns its last token.
    fn row(runs: &[(u32, usize)]) -> TokenRow {
        let ids = Vec::from_iter(runs.iter().flat_map(|(id, count)| vec![*id; *count]));
        let last = ids.len() - 1;
        Row::labelled(ids, |at| at == last).into()
    }

    fn passes_of(step: &[Vec<TokenRow>], tokens: usize) -> Vec<TokenBatch> {
        passes(step.iter().cloned().enumerate().collect(), PassSize { tokens, patches: 0 })
    }

    fn sizes(step: &[Vec<TokenRow>], tokens: usize) -> Vec<usize> {
        passes_of(step, tokens).iter().map(|pass| pass.tokens_computed()).collect()
    }

    #[test]
    fn each_pass_computes_the_prompt_once() {
        let step = Vec::from_iter((1..9).map(|own| vec![row(&[(0, 340), (own, 60)])]));
        assert_eq!(sizes(&step, 1024), [820]);
        assert_eq!(sizes(&step, 520), [520, 520, 460]);
        assert_eq!(sizes(&step, 10), [400; 8]);
    }

    #[test]
    fn each_of_two_prompts_has_a_whole_row() {
        let sequence = |own: u32| vec![row(&[(9, 3), (own % 2, 47), (own, 10)])];
        let step = [2, 3, 4, 5].map(sequence);
        let pass = passes_of(&step, 140).remove(0);
        assert_eq!(pass.sequences, [0, 2, 1, 3]);
        assert_eq!(pass.prefixes, [0..0, 0..50, 70..70, 70..120]);
        assert_eq!(sizes(&step, 139), [70, 70]);
    }

    #[test]
    fn pairs_share_the_longer_of_system_prompt_and_question() {
        let pairs = |system: usize, question: usize| {
            let answer = |own: u32, id: u32| row(&[(0, system), (own, question), (id, 2)]);
            [1, 2].map(|own| vec![answer(own, 7), answer(own, 8)])
        };
        assert_eq!(sizes(&pairs(50, 10), 999), [64 + 2 * 12]);
        assert_eq!(sizes(&pairs(10, 50), 999), [64 + 64]);
    }

    #[test]
    fn a_learned_prompt_is_not_shared() {
        let sequence = vec![TokenRow::from(Row::labelled(vec![1; 9], |_| true))];
        assert_eq!(sizes(&[sequence.clone(), sequence], 99), [18]);
    }

    fn any_row() -> impl Strategy<Value = TokenRow> {
        (prop::collection::vec(0_u32..2, 1..10), 0_usize..11)
            .prop_map(|(ids, prompt)| TokenRow::from(Row::labelled(ids, |at| at >= prompt)))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn passes_fit_and_hold_every_token_and_label(
            step in prop::collection::vec(prop::collection::vec(any_row(), 1..3), 1..9),
            limit in 1_usize..60,
        ) {
            let mut seen: Vec<usize> = Vec::new();
            for pass in passes_of(&step, limit) {
                prop_assert!(pass.sequences.len() == 1 || pass.tokens_computed() <= limit);
                let mut whole = TokenBatch::empty();
                for (own, prefix) in pass.examples().zip(&pass.prefixes) {
                    let lender = pass.cu_seqlens.binary_search(&prefix.start).unwrap();
                    prop_assert!(pass.prefixes[lender].is_empty());
                    prop_assert!(prefix.end <= pass.cu_seqlens[lender + 1].min(own.start));
                    let ids = prefix.clone().chain(own.clone()).map(|at| pass.input_ids[at]);
                    let targets = prefix.clone().map(|_| IGNORED).chain(own.map(|at| pass.targets[at]));
                    whole.push(&crate::tokens::Tokens::<Vec<u32>>::from(Vec::from_iter(ids)), targets, 0..0);
                }
                let rows = Vec::from_iter(pass.sequences.iter().flat_map(|at| step[*at].clone()));
                prop_assert_eq!(whole, TokenBatch::of(&rows));
                seen.extend(&pass.sequences);
            }
            seen.sort_unstable();
            prop_assert_eq!(seen, Vec::from_iter(0..step.len()));
        }
    }
}
