//! Rows and micro-batches: concatenated token sequences without padding.

use std::ops::Range;

use fleetune_spec::recipe::TruncationMode;

use crate::tokens::{Tokens, append_marked, append_runs};

/// Label of a position that does not contribute to the loss, as in PyTorch's cross-entropy.
pub const IGNORED: i64 = -100;

/// One tokenised example.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    pub input_ids: Vec<u32>,
    /// Labels, as long as `input_ids` and **not shifted**: `labels[i]` is `input_ids[i]` or
    /// [`IGNORED`].
    pub labels: Vec<i64>,
}

impl Row {
    /// Returns a row that learns the tokens at the positions that `is_learned` accepts.
    pub(crate) fn labelled(input_ids: Vec<u32>, is_learned: impl Fn(usize) -> bool) -> Self {
        let label = |(at, id): (usize, &u32)| if is_learned(at) { i64::from(*id) } else { IGNORED };
        Self { labels: input_ids.iter().enumerate().map(label).collect(), input_ids }
    }

    /// Returns the number of labels that contribute to the loss. The first label never does,
    /// because no position precedes it.
    #[must_use]
    pub fn supervised(&self) -> usize {
        self.labels.iter().skip(1).filter(|label| **label != IGNORED).count()
    }

    /// Returns the number of tokens before the first labelled token.
    pub(super) fn prompt_len(&self) -> usize {
        self.labels.iter().take_while(|label| **label == IGNORED).count()
    }

    /// Labels all tokens after the prompt: the whole completion, including text that the template
    /// appends.
    fn label_completion(&mut self) {
        let prompt = self.prompt_len();
        *self = Self::labelled(std::mem::take(&mut self.input_ids), |at| at >= prompt);
    }
}

/// A row as the product carries it.
pub type TokenRow = Tokens<Row>;

impl TokenRow {
    /// Returns the tokens without their labels.
    pub(crate) fn view(&self) -> Tokens<&[u32]> {
        self.map_ref(|row| &*row.input_ids)
    }

    /// Removes the labels of images and their marks.
    pub(crate) fn unlabel_images(&mut self) {
        for marked in &self.marked {
            self.held.labels[marked.clone()].fill(IGNORED);
        }
    }

    /// Labels all text after the prompt.
    pub(crate) fn label_completion(&mut self) {
        self.held.label_completion();
        self.unlabel_images();
    }

    /// Truncates the row to `max_length` tokens and keeps one end.
    pub(crate) fn truncate(&mut self, max_length: usize, mode: TruncationMode) {
        let all = self.view();
        let kept = all.kept(max_length, mode);
        let labels = self.labels[kept.clone()].to_vec();
        *self = all.part(kept).map(|ids| Row { input_ids: ids.to_vec(), labels });
    }

    /// Returns the length of the prefix that `other` also begins with and that predicts no labelled
    /// token in this row. At least one token remains after the prefix, which does not end inside an image.
    pub(crate) fn begins_with(&self, other: &Self) -> usize {
        let unlabelled = self.labels.iter().skip(1).take_while(|label| **label == IGNORED);
        let shared = self.view().common_prefix(&other.view()).min(unlabelled.count());
        self.marked_around(shared).map_or(shared, |marked| marked.start)
    }
}

/// Concatenated examples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MicroBatch {
    /// Token ids of all examples, `[tokens]`.
    pub input_ids: Vec<u32>,
    /// Target of each position, `[tokens]`: the **next** token of the same example, or [`IGNORED`].
    /// The last position of each example has no target.
    pub targets: Vec<i64>,
    /// Start offset of each example, and the end: `[examples + 1]`, first 0, last `tokens`.
    pub cu_seqlens: Vec<usize>,
    /// Prefix of each example that is stored in an earlier example: `[examples]`, mostly empty.
    pub prefixes: Vec<Range<usize>>,
    /// Indices of the sequences in their dataset. A sequence has one or more examples.
    pub sequences: Vec<usize>,
}

impl MicroBatch {
    /// Returns the number of positions with a target.
    #[must_use]
    pub fn supervised(&self) -> usize {
        self.targets.iter().filter(|target| **target != IGNORED).count()
    }

    /// Returns the number of positions with a target for each example.
    pub fn supervised_each(&self) -> impl Iterator<Item = usize> {
        let labels = |range: Range<usize>| {
            self.targets[range].iter().filter(|target| **target != IGNORED).count()
        };
        self.examples().map(labels)
    }

    /// Returns the number of tokens of all examples. A shared prefix counts in each example.
    #[must_use]
    pub fn tokens(&self) -> usize {
        self.input_ids.len() + self.prefixes.iter().map(Range::len).sum::<usize>()
    }

    /// Returns the number of computed tokens. A shared prefix counts once.
    #[must_use]
    pub fn tokens_computed(&self) -> usize {
        self.input_ids.len()
    }

    /// Returns the position of each example's own tokens.
    pub fn examples(&self) -> impl Iterator<Item = Range<usize>> {
        self.cu_seqlens.windows(2).map(|ends| ends[0]..ends[1])
    }

    /// Labels the prompt of the first example of each pair. Returns the number of prompt labels for
    /// each example.
    pub fn label_prompts(&mut self) -> Vec<usize> {
        let mut prompts = vec![0; self.cu_seqlens.len().saturating_sub(1)];
        let examples: Vec<_> = self.examples().enumerate().step_by(2).collect();
        for (example, range) in examples {
            let labelled = range.start..range.end.saturating_sub(1).max(range.start);
            for at in labelled.take_while(|at| self.targets[*at] == IGNORED).collect::<Vec<_>>() {
                self.targets[at] = i64::from(self.input_ids[at + 1]);
                prompts[example] += 1;
            }
        }
        prompts
    }
}

/// A micro-batch as the product carries it.
pub type TokenBatch = Tokens<MicroBatch>;

impl TokenBatch {
    /// Returns a batch without examples.
    pub fn empty() -> Self {
        MicroBatch { cu_seqlens: vec![0], ..MicroBatch::default() }.into()
    }

    /// Concatenates rows and shifts their labels.
    pub fn of(rows: &[TokenRow]) -> Self {
        let mut batch = Self::empty();
        rows.iter().for_each(|row| batch.push_row(row, 0..0));
        batch
    }

    /// Does the same as [`Self::of`], but only the first row of each group stores their common
    /// prompt. Each row stores the last token of the prompt, which predicts a token of its own.
    pub fn from_groups<'a>(groups: impl IntoIterator<Item = &'a [TokenRow]>) -> Self {
        let mut batch = Self::empty();
        groups.into_iter().for_each(|group| batch.push_group(group, usize::MAX));
        batch
    }

    /// Returns the batch of as many of the first rows as compute at most `tokens`, and at least of one. A
    /// row with images stays alone. With `shares_prompt`, they are one of [`Self::from_groups`].
    pub fn of_first(rows: &[TokenRow], shares_prompt: bool, tokens: usize) -> Self {
        let mut batch = Self::of(&rows[..rows.len().min(1)]);
        for row in rows.iter().skip(1) {
            let shared = if shares_prompt { row.begins_with(&rows[0]) } else { 0 };
            let has_images = !batch.images.is_empty() || !row.images.is_empty();
            if has_images || batch.tokens_computed() + row.input_ids.len() - shared > tokens {
                break;
            }
            batch.push_row(row, 0..shared);
        }
        batch
    }

    /// Appends rows that each leave out up to `most` tokens with which the first one begins.
    pub(crate) fn push_group(&mut self, group: &[TokenRow], most: usize) {
        let start = self.tokens_computed();
        for (at, row) in group.iter().enumerate() {
            let shared = if at == 0 { 0 } else { row.begins_with(&group[0]).min(most) };
            self.push_row(row, start..start + shared);
        }
    }

    /// Returns the tokens of all examples.
    pub fn view(&self) -> Tokens<&[u32]> {
        self.map_ref(|batch| &*batch.input_ids)
    }

    /// Appends an example: its own tokens, their targets, and the position of its prefix in the batch.
    pub fn push(
        &mut self,
        tokens: &Tokens<impl AsRef<[u32]>>,
        targets: impl Iterator<Item = i64>,
        prefix: Range<usize>,
    ) {
        let batch = &mut self.held;
        append_runs(&mut self.images, tokens.image_runs(), batch.input_ids.len());
        append_marked(&mut self.marked, &tokens.marked, batch.input_ids.len());
        batch.input_ids.extend(tokens.ids());
        batch.targets.extend(targets);
        batch.cu_seqlens.push(batch.input_ids.len());
        batch.prefixes.push(prefix);
    }

    /// Appends the tokens of `row` that follow its prefix.
    fn push_row(&mut self, row: &TokenRow, prefix: Range<usize>) {
        let targets = row.labels.iter().skip(prefix.len() + 1).copied().chain([IGNORED]);
        self.push(&row.view().part(prefix.len()..row.input_ids.len()), targets, prefix);
    }

    /// Does the same as [`MicroBatch::label_prompts`] with the text of the prompts.
    pub fn label_prompts(&mut self) -> Vec<usize> {
        let batch = &mut self.held;
        let mut prompts = batch.label_prompts();
        for before in self.marked.iter().cloned().flatten().filter_map(|at| at.checked_sub(1)) {
            if std::mem::replace(&mut batch.targets[before], IGNORED) != IGNORED {
                prompts[batch.cu_seqlens.partition_point(|start| *start <= before) - 1] -= 1;
            }
        }
        prompts
    }

    /// Returns the first example of each pair, or the second if `offset` is 1.
    pub fn every_second(&self, offset: usize) -> Self {
        let all = self.view();
        let mut half = Self::empty();
        half.held.sequences.clone_from(&self.sequences);
        for (own, prefix) in self.examples().zip(&self.prefixes).skip(offset).step_by(2) {
            let tokens = Tokens::concat([all.part(prefix.clone()), all.part(own.clone())]);
            let targets = prefix.clone().map(|_| IGNORED).chain(own.map(|at| self.targets[at]));
            half.push(&tokens, targets, 0..0);
        }
        half
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_rows(rows: &[&Row]) -> Vec<TokenRow> {
        rows.iter().map(|row| Row::clone(row).into()).collect()
    }

    fn batch_of(rows: &[&Row]) -> TokenBatch {
        TokenBatch::of(&token_rows(rows))
    }

    fn batch_of_pairs(rows: &[&Row]) -> TokenBatch {
        TokenBatch::from_groups(token_rows(rows).chunks(2))
    }

    #[test]
    fn labels_shift_within_an_example_only() {
        let a = Row { input_ids: vec![1, 2, 3], labels: vec![IGNORED, 2, 3] };
        let b = Row { input_ids: vec![4, 5], labels: vec![4, 5] };
        let batch = batch_of(&[&a, &b]);
        assert_eq!(batch.input_ids, [1, 2, 3, 4, 5]);
        assert_eq!(batch.targets, [2, 3, IGNORED, 5, IGNORED]);
        assert_eq!(batch.cu_seqlens, [0, 3, 5]);
        assert_eq!(batch.supervised(), a.supervised() + b.supervised());
        assert_eq!(batch.supervised_each().collect::<Vec<_>>(), [2, 1]);
    }

    #[test]
    fn choices_fill_a_pass_up_to_its_tokens() {
        let choice = |id| TokenRow::from(Row::labelled(vec![1, 2, 3, 4, id], |at| at == 4));
        let rows = [choice(5), choice(6), choice(7)];
        let ends = |shares, tokens| TokenBatch::of_first(&rows, shares, tokens).cu_seqlens.clone();
        assert_eq!(ends(true, 9), [0, 5, 7, 9]);
        assert_eq!(ends(true, 8), [0, 5, 7]);
        assert_eq!(ends(false, 14), [0, 5, 10]);
        assert_eq!(ends(true, 0), [0, 5]);
    }

    #[test]
    fn answers_share_their_prompt_but_for_the_token_that_predicts_them() {
        let row = |ids: &[u32], prompt: usize| Row {
            input_ids: ids.to_vec(),
            labels: (0..)
                .zip(ids)
                .map(|(at, id)| if at < prompt { IGNORED } else { i64::from(*id) })
                .collect(),
        };
        let (chosen, rejected) = (row(&[1, 2, 3, 7, 8], 3), row(&[1, 2, 3, 7, 9, 4], 3));
        let (other, short) = (row(&[1, 5, 6], 1), row(&[2], 1));
        let mut batch = batch_of_pairs(&[&chosen, &rejected, &other, &short]);
        assert_eq!(batch.input_ids, [1, 2, 3, 7, 8, 3, 7, 9, 4, 1, 5, 6, 2]);
        let none = IGNORED;
        assert_eq!(batch.targets, [none, none, 7, 8, none, 7, 9, 4, none, 5, 6, none, none]);
        assert_eq!(batch.cu_seqlens, [0, 5, 9, 12, 13]);
        assert_eq!(batch.prefixes, [0..0, 0..2, 9..9, 9..9]);
        assert_eq!((batch.tokens(), batch.tokens_computed()), (15, 13));
        // Each half equals a batch of its rows alone.
        for (which, rows) in [[&chosen, &other], [&rejected, &short]].iter().enumerate() {
            assert_eq!(batch.every_second(which), batch_of(rows));
        }
        // The prompt labels are added to the first example of a pair.
        assert_eq!(batch.label_prompts(), [2, 0, 0, 0]);
        assert_eq!(batch.supervised_each().collect::<Vec<_>>(), [4, 3, 2, 0]);

        // At least one token remains, even without labels.
        let prompt = row(&[1, 2, 3], 3);
        let cut = batch_of_pairs(&[&prompt, &prompt]).into_holder();
        assert_eq!((cut.cu_seqlens, cut.prefixes), (vec![0, 3, 4], vec![0..0, 0..2]));
    }

    #[test]
    fn pairs_can_be_split() {
        let a = Row { input_ids: vec![1, 2, 3, 4], labels: vec![IGNORED, IGNORED, 3, 4] };
        let b = Row { input_ids: vec![1, 2, 5], labels: vec![IGNORED, IGNORED, 5] };
        let mut batch = batch_of(&[&a, &b, &b, &a]);
        assert_eq!(batch.every_second(0), batch_of(&[&a, &b]));
        assert_eq!(batch.every_second(1), batch_of(&[&b, &a]));
        assert_eq!(batch.label_prompts(), [1, 0, 1, 0]);
        assert_eq!(batch.targets[..7], [2, 3, 4, IGNORED, IGNORED, 5, IGNORED]);
        assert_eq!(batch.targets[7..], [2, 5, IGNORED, IGNORED, 3, 4, IGNORED]);
    }
}
