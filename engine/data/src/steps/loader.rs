//! Order of the sequences and division into steps. An epoch is a permutation. A step has
//! `accumulation` micro-batches of `micro_batch` sequences, and the last step of an epoch has the
//! remaining sequences. Steps never span epochs, so the numbers of epochs, steps and warm-up steps
//! are those of transformers' `Trainer`. A micro-batch can be split into sub-batches, see
//! [`fleetune_spec::sub_batch_tokens`]. Rows with a common prompt have other passes, see
//! [`Loader::share_prompts`].

use fleetune_spec::recipe::{Batching, Duration, Sampling};
use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use super::prompt_groups::PassSize;
use super::shared_passes::{SharedPasses, saves_enough};
use super::sub_batch;
use crate::batch::TokenBatch;
use crate::sets::images::{has_images, patches_of_sequences};
use crate::{BasicError, Dataset, Result};

/// Tokens to which a pass grows for a common prompt, unless two rows have more.
const GROWN_TOKENS: usize = 1024;

/// Position of a run in its data. A resumed run needs only this and the seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Completed epochs.
    pub epoch: u64,
    /// Sequences of this epoch that are already used.
    pub position: usize,
}

/// Endless source of training steps from a dataset.
#[derive(Clone, Debug)]
pub struct Loader {
    data: Dataset,
    batching: Batching,
    /// Maximum number of tokens in a sub-batch with more than one sequence.
    sub_batch_tokens: usize,
    /// Passes that replace the sub-batches, if the rows share prompts.
    shared: Option<SharedPasses>,
    sampling: Sampling,
    seed: u64,
    cursor: Cursor,
    /// Sequence indices in the order of this epoch. They depend only on seed and epoch, so they are
    /// not stored in checkpoints.
    order: Vec<usize>,
}

impl Loader {
    /// Creates a loader at the first sequence of the first epoch. A loaded [`Dataset`] has at least
    /// one sequence.
    #[must_use]
    pub fn new(dataset: &Dataset, batching: Batching, sampling: Sampling, seed: u64) -> Self {
        let order = epoch_order(dataset.len(), sampling, seed, 0);
        let cursor = Cursor::default();
        Self {
            data: dataset.clone(),
            batching,
            sub_batch_tokens: usize::MAX,
            shared: None,
            sampling,
            seed,
            cursor,
            order,
        }
    }

    /// Splits micro-batches into sub-batches of at most `tokens` tokens. A longer sequence is a
    /// sub-batch of its own.
    #[must_use]
    pub fn with_sub_batches(self, tokens: Option<usize>) -> Self {
        Self { sub_batch_tokens: tokens.unwrap_or(usize::MAX), ..self }
    }

    /// Returns the position of the next step.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Continues from the cursor of a checkpoint.
    ///
    /// # Errors
    /// If the cursor does not match the data and the batch sizes.
    pub fn seek(&mut self, cursor: Cursor) -> Result<()> {
        let step_rows = self.step_rows();
        if cursor.position >= self.data.len() || !cursor.position.is_multiple_of(step_rows) {
            return Err(BasicError::input(format!(
                "the checkpoint is at row {} of its epoch, but this run has {} rows in steps of {step_rows}; \
                 resume with the original data and batch sizes",
                cursor.position,
                self.data.len()
            )));
        }
        self.cursor = cursor;
        self.order = epoch_order(self.data.len(), self.sampling, self.seed, cursor.epoch);
        Ok(())
    }

    /// Returns the number of optimizer steps per epoch.
    #[must_use]
    pub fn steps_per_epoch(&self) -> u64 {
        let batches = self.data.len().div_ceil(self.batching.micro_batch);
        batches.div_ceil(self.batching.accumulation) as u64
    }

    /// Returns the optimizer steps of the whole run: `max_steps`, or epochs × steps per epoch,
    /// rounded up.
    #[must_use]
    pub fn steps_total(&self, duration: Duration) -> u64 {
        match duration {
            Duration::Steps(steps) => steps,
            Duration::Epochs(epochs) => (epochs * self.steps_per_epoch() as f64).ceil() as u64,
        }
    }

    /// Returns the completed epochs, with a fraction.
    #[must_use]
    pub fn epochs_done(&self) -> f64 {
        self.cursor.epoch as f64 + self.cursor.position as f64 / self.data.len().max(1) as f64
    }

    /// Returns the passes of a step.
    fn passes(&self, step: &[usize]) -> Result<Vec<TokenBatch>> {
        match &self.shared {
            Some(shared) => shared.of(&self.data, step),
            None => self.sub_batches(step)?.iter().map(|it| self.data.batch(it)).collect(),
        }
    }

    /// Arranges any `sequences` in passes that are no larger than those of a step.
    ///
    /// # Errors
    /// If the data set lacks one of them, or rows cannot be read back.
    pub fn passes_of(&self, sequences: &[usize]) -> Result<Vec<TokenBatch>> {
        let steps = self.checked(sequences)?.chunks(self.step_rows()).map(|it| self.passes(it));
        Ok(steps.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    /// Returns the one pass that has these `sequences`, which share no prompt.
    ///
    /// # Errors
    /// As [`Self::passes_of`].
    pub fn pass_of(&self, sequences: &[usize]) -> Result<TokenBatch> {
        self.data.batch(self.checked(sequences)?)
    }

    /// Returns the computed tokens of `sequences`, if they share no prompt.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn tokens_computed_of(&self, sequences: &[usize]) -> Result<usize> {
        sequences.iter().map(|i| self.data.tokens_computed_of(*i)).sum()
    }

    fn checked<'s>(&self, sequences: &'s [usize]) -> Result<&'s [usize]> {
        match sequences.iter().find(|i| **i >= self.data.len()) {
            Some(i) => Err(BasicError::internal(format!("the data set has no sequence {i}"))),
            None => Ok(sequences),
        }
    }

    /// Splits a step into micro-batches and these into sub-batches.
    fn sub_batches<'s>(&self, step: &'s [usize]) -> Result<Vec<&'s [usize]>> {
        let mut sub_batches = Vec::new();
        for sequences in step.chunks(self.batching.micro_batch) {
            let sizes = sequences.iter().map(|i| self.data.tokens_computed_of(*i));
            let sizes: Vec<usize> = sizes.collect::<Result<_>>()?;
            let cuts = sub_batch::split(&sizes, self.sub_batch_tokens).into_iter();
            sub_batches.extend(cuts.map(|range| &sequences[range]));
        }
        Ok(sub_batches)
    }

    /// Returns the number of computed tokens of each sequence.
    fn sizes(&self) -> Result<Vec<usize>> {
        (0..self.data.len()).map(|i| self.data.tokens_computed_of(i)).collect()
    }

    /// Returns the sequences of the largest sub-batch and their number of tokens.
    fn longest(&self, sizes: &[usize]) -> (Vec<usize>, usize) {
        let sequences = sub_batch::largest(sizes, self.batching.micro_batch, self.sub_batch_tokens);
        let tokens = sequences.iter().map(|i| sizes[*i]).sum();
        (sequences, tokens)
    }

    fn step_rows(&self) -> usize {
        self.batching.micro_batch * self.batching.accumulation
    }

    /// Lets the rows of each step compute a common prompt once, if that saves enough, and returns whether
    /// it does. A step keeps its sequences, but not their order or its micro-batches. A pass without
    /// images may exceed the largest sub-batch if it computes at most `tokens`.
    ///
    /// Passes decide the order of sums, so checkpoints depend on these rules.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn share_prompts(&mut self, tokens: usize) -> Result<bool> {
        let (data, sizes, step_rows) = (&self.data, self.sizes()?, self.step_rows());
        let (longest, least) = self.longest(&sizes);
        let mut budget = PassSize { tokens: least, patches: 0 };
        if has_images(data) {
            let fullest = self.image_batch()?.map_or_else(|| data.batch(&longest), Ok)?;
            budget.patches = fullest.images().map(|image| image.layout().patches()).sum();
        } else {
            let useful = sizes.iter().map(|size| 2 * size).fold(GROWN_TOKENS, usize::max);
            budget.tokens = tokens.min(useful).max(least);
        }
        let order = epoch_order(data.len(), self.sampling, self.seed, 0);
        if !saves_enough(budget, data, &sizes, order.chunks(step_rows))? {
            return Ok(false);
        }
        self.shared = Some(match budget.patches {
            0 => SharedPasses::within(budget, data, &sizes, step_rows)?,
            _ => SharedPasses::up_to(longest, budget),
        });
        Ok(true)
    }

    /// Returns the micro-batches of one optimizer step, or their sub-batches. There is at least one, and
    /// none is empty.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn next_batches(&mut self) -> Result<Vec<TokenBatch>> {
        let end = (self.cursor.position + self.step_rows()).min(self.order.len());
        let batches = self.passes(&self.order[self.cursor.position..end])?;
        self.cursor.position = end;
        if end == self.order.len() {
            self.cursor = Cursor { epoch: self.cursor.epoch + 1, position: 0 };
            self.order = epoch_order(self.data.len(), self.sampling, self.seed, self.cursor.epoch);
        }
        Ok(batches)
    }

    /// Returns the largest micro-batch or sub-batch that any order can produce. If it fits in memory,
    /// all later ones do.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn longest_batch(&self) -> Result<TokenBatch> {
        if let Some(shared) = &self.shared {
            return shared.largest(&self.data);
        }
        let (longest, _) = self.longest(&self.sizes()?);
        self.data.batch(&longest)
    }

    /// Returns the batch with the most patches of images, unless [`Self::longest_batch`] has as many.
    pub fn image_batch(&self) -> Result<Option<TokenBatch>> {
        if !has_images(&self.data) {
            return Ok(None);
        }
        let sizes = self.sizes()?;
        let patches = patches_of_sequences(&self.data)?;
        let count = self.batching.micro_batch;
        let chosen = sub_batch::with_most_patches(&sizes, &patches, count, self.sub_batch_tokens);
        let total = |sequences: &[usize]| sequences.iter().map(|i| patches[*i]).sum::<usize>();
        if total(&chosen) <= total(&self.longest(&sizes).0) {
            return Ok(None);
        }
        self.data.batch(&chosen).map(Some)
    }

    /// Returns the batch of [`Self::longest_batch`], or `None` if the next step has one of the same size.
    ///
    /// # Errors
    /// If rows cannot be read back.
    pub fn trial_batch(&self) -> Result<Option<TokenBatch>> {
        if self.shared.is_some() {
            return self.longest_batch().map(Some);
        }
        let sizes = self.sizes()?;
        let (longest, tokens) = self.longest(&sizes);
        let end = (self.cursor.position + self.step_rows()).min(self.order.len());
        let next = self.sub_batches(&self.order[self.cursor.position..end])?;
        let patches = patches_of_sequences(&self.data)?;
        let total =
            |of: &[usize], sequences: &[usize]| sequences.iter().map(|i| of[*i]).sum::<usize>();
        let least = total(&patches, &longest);
        if next.iter().any(|it| total(&sizes, it) == tokens && total(&patches, it) >= least) {
            return Ok(None);
        }
        self.data.batch(&longest).map(Some)
    }
}

/// Returns the order of an epoch. Random order is a Fisher–Yates shuffle with ChaCha12 and one
/// stream per epoch. It is implemented here because a resumed run needs the same order after an
/// upgrade of `rand`.
#[must_use]
pub fn epoch_order(rows: usize, sampling: Sampling, seed: u64, epoch: u64) -> Vec<usize> {
    let mut order: Vec<usize> = (0..rows).collect();
    if sampling == Sampling::Random {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        rng.set_stream(epoch);
        for last in (1..rows).rev() {
            let draw = u128::from(rng.next_u64()) * (last as u128 + 1);
            order.swap(last, (draw >> 64) as usize);
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::Row;

    /// Creates a dataset whose row `i` has `i + 2` tokens, all equal to `i`.
    fn dataset(rows: usize) -> Dataset {
        let row = |i| Row { input_ids: vec![i as u32; i + 2], labels: vec![i as i64; i + 2] };
        Dataset::of(&(0..rows).map(row).collect::<Vec<_>>())
    }

    fn loader(dataset: &Dataset, micro_batch: usize, accumulation: usize, seed: u64) -> Loader {
        Loader::new(dataset, Batching { micro_batch, accumulation }, Sampling::Random, seed)
    }

    fn row_numbers(step: &[TokenBatch]) -> Vec<u32> {
        let rows = |batch: &TokenBatch| -> Vec<u32> {
            batch.cu_seqlens.windows(2).map(|w| batch.input_ids[w[0]]).collect()
        };
        step.iter().flat_map(rows).collect()
    }

    #[test]
    fn steps_are_those_of_transformers() {
        let data = dataset(10);
        for (micro_batch, accumulation, per_epoch) in [(1, 1, 10), (3, 1, 4), (3, 2, 2), (4, 8, 1)]
        {
            let loader = loader(&data, micro_batch, accumulation, 1);
            assert_eq!(loader.steps_per_epoch(), per_epoch);
            assert_eq!(loader.steps_total(Duration::Epochs(2.0)), 2 * per_epoch);
            assert_eq!(loader.steps_total(Duration::Steps(7)), 7);
        }
        assert_eq!(loader(&data, 3, 1, 1).steps_total(Duration::Epochs(0.3)), 2);
    }

    #[test]
    fn last_step_of_an_epoch_has_the_remainder() {
        let data = dataset(7);
        let mut loader = loader(&data, 2, 2, 1);
        let sizes = |step: &[TokenBatch]| -> Vec<usize> {
            step.iter().map(|b| b.cu_seqlens.len() - 1).collect()
        };
        assert_eq!(sizes(&loader.next_batches().unwrap()), [2, 2]);
        assert_eq!(sizes(&loader.next_batches().unwrap()), [2, 1]);
        assert_eq!(loader.cursor(), Cursor { epoch: 1, position: 0 });
        assert_eq!(loader.epochs_done(), 1.0);
    }

    #[test]
    fn a_step_knows_whether_it_is_the_longest() {
        let data = dataset(6);
        let batching = Batching { micro_batch: 2, accumulation: 1 };
        let mut loader = Loader::new(&data, batching, Sampling::Sequential, 0);
        let mut longest = || {
            let trial = loader.trial_batch().unwrap();
            loader.next_batches().unwrap();
            trial.is_none()
        };
        // Rows grow in length, so the last two of the six are the longest pair.
        assert_eq!([longest(), longest(), longest(), longest()], [false, false, true, false]);
    }

    #[test]
    fn the_longest_micro_batch_bounds_every_other() {
        let data = dataset(9);
        let mut loader = loader(&data, 2, 1, 3);
        let longest = loader.longest_batch().unwrap().tokens();
        assert_eq!(longest, 10 + 9);
        assert!(
            (0..50).all(|_| loader.next_batches().unwrap().iter().all(|b| b.tokens() <= longest))
        );
    }

    /// Returns eight rows of 400 tokens, of which the first `common` are equal.
    fn prompted(common: usize) -> Dataset {
        let ids = |own: u32| [vec![0; common], vec![own; 400 - common]].concat();
        Dataset::of(&Vec::from_iter((1..9).map(|own| Row::labelled(ids(own), |at| at >= 390))))
    }

    #[test]
    fn passes_grow_for_a_prompt_that_saves_enough() {
        let sizes = |common: usize, micro_batch: usize, tokens: usize| {
            let mut loader = loader(&prompted(common), micro_batch, 8 / micro_batch, 1)
                .with_sub_batches(Some(1024));
            loader.share_prompts(tokens).unwrap();
            let passes = loader.next_batches().unwrap();
            let largest = loader.longest_batch().unwrap();
            assert_eq!(largest.tokens_computed(), passes[0].tokens_computed());
            Vec::from_iter(passes.iter().map(|pass| pass.tokens_computed()))
        };
        assert_eq!(sizes(340, 8, 1024), [820]);
        assert_eq!(sizes(340, 1, 1024), [820]);
        assert_eq!(sizes(340, 1, 512), [460; 4]);
        assert_eq!(sizes(340, 1, 0), [400; 8]);
        assert_eq!(sizes(30, 8, 1024), [800; 4]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn shared_passes_keep_their_steps_and_stay_within_the_trial(
            tails in prop::collection::vec((prop::collection::vec(0_u32..2, 1..9), 2_usize..14), 1..20),
            common in 0_usize..9,
            micro_batch in 1_usize..5,
            accumulation in 1_usize..4,
            tokens in 0_usize..60,
        ) {
            let rows = tails.into_iter().map(|(tail, prompt)| {
                Row::labelled([vec![5; common], tail].concat(), |at| at >= prompt)
            });
            let mut plain = loader(&Dataset::of(&Vec::from_iter(rows)), micro_batch, accumulation, 1);
            let mut shared = plain.clone();
            shared.share_prompts(tokens).unwrap();
            let trial = shared.longest_batch().unwrap().tokens_computed();
            prop_assert!(trial <= tokens.max(plain.longest_batch().unwrap().tokens_computed()));
            let sequences = |passes: &[TokenBatch]| {
                let mut all = Vec::from_iter(passes.iter().flat_map(|pass| pass.sequences.clone()));
                all.sort_unstable();
                all
            };
            for _ in 0..10 {
                let passes = shared.next_batches().unwrap();
                prop_assert!(passes.iter().all(|pass| pass.tokens_computed() <= trial));
                // The estimate of a single pass does not include the gradients of an earlier one.
                prop_assert!(accumulation > 1 || passes.len() == 1);
                prop_assert_eq!(sequences(&passes), sequences(&plain.next_batches().unwrap()));
            }
        }
    }

    #[test]
    fn a_foreign_cursor_is_refused() {
        let data = dataset(10);
        let refused = |position| {
            loader(&data, 2, 2, 1).seek(Cursor { epoch: 0, position }).unwrap_err().to_string()
        };
        assert!(refused(3).contains("row 3 of its epoch, but this run has 10 rows in steps of 4"));
        assert!(refused(12).contains("row 12"));
    }

    /// These orders must never change, because checkpoints of earlier versions depend on them.
    #[test]
    fn every_epoch_has_an_order_of_its_own_for_ever() {
        let order = |seed, epoch| epoch_order(8, Sampling::Random, seed, epoch);
        assert_eq!(order(42, 0), [5, 7, 1, 0, 2, 6, 3, 4]);
        assert_eq!(order(42, 1), [7, 4, 5, 1, 6, 0, 3, 2]);
        assert_eq!(order(43, 0), [4, 3, 5, 0, 1, 7, 2, 6]);
    }

    #[test]
    fn sequential_rows_stay_in_file_order() {
        let data = dataset(5);
        let batching = Batching { micro_batch: 5, accumulation: 1 };
        let mut loader = Loader::new(&data, batching, Sampling::Sequential, 9);
        for _ in 0..2 {
            assert_eq!(row_numbers(&loader.next_batches().unwrap()), [0, 1, 2, 3, 4]);
        }
    }

    proptest! {
        #[test]
        fn an_epoch_holds_every_row_once(rows in 1usize..60, micro_batch in 1usize..9, accumulation in 1usize..5, seed: u64) {
            let data = dataset(rows);
            let mut loader = loader(&data, micro_batch, accumulation, seed);
            for epoch in 0..3 {
                let mut seen = Vec::new();
                let mut steps = 0;
                while loader.cursor().epoch == epoch {
                    let step = loader.next_batches().unwrap();
                    prop_assert!(!step.is_empty() && step.len() <= accumulation);
                    seen.extend(row_numbers(&step));
                    steps += 1;
                }
                prop_assert_eq!(steps, loader.steps_per_epoch());
                seen.sort_unstable();
                prop_assert_eq!(seen, (0..rows as u32).collect::<Vec<_>>());
            }
        }

        #[test]
        fn smaller_micro_batches_cover_the_same_rows(rows in 1usize..40, micro_batch in 1usize..4, parts in 1usize..5, accumulation in 1usize..4, steps in 0usize..30, seed: u64) {
            let data = dataset(rows);
            let mut large = loader(&data, micro_batch * parts, accumulation, seed);
            for _ in 0..steps {
                large.next_batches().unwrap();
            }
            let mut small = loader(&data, micro_batch, parts * accumulation, seed);
            small.seek(large.cursor()).unwrap();
            prop_assert_eq!(small.steps_per_epoch(), large.steps_per_epoch());
            for _ in 0..20 {
                prop_assert_eq!(row_numbers(&small.next_batches().unwrap()), row_numbers(&large.next_batches().unwrap()));
                prop_assert_eq!(small.cursor(), large.cursor());
            }
        }

        #[test]
        fn resumed_loader_equals_uninterrupted_loader(rows in 1usize..40, micro_batch in 1usize..5, accumulation in 1usize..4, steps in 0usize..30, seed: u64) {
            let data = dataset(rows);
            let mut whole = loader(&data, micro_batch, accumulation, seed);
            for _ in 0..steps {
                whole.next_batches().unwrap();
            }
            let saved = serde_json::to_string(&whole.cursor()).unwrap();
            let mut resumed = loader(&data, micro_batch, accumulation, seed);
            resumed.seek(serde_json::from_str(&saved).unwrap()).unwrap();
            for _ in 0..20 {
                prop_assert_eq!(whole.next_batches().unwrap(), resumed.next_batches().unwrap());
            }
        }
    }
}
