//! The bootstrap and the paired permutation test, for any score that follows from sums over rows.
//!
//! Both take the rows of a prompt as a whole. Many prompts are first added up in random blocks. That
//! keeps both methods valid, and the work for the resamples does not grow with the rows.

use std::ops::Range;

use crate::prompts::Prompts;
use crate::scores::CountTable;

const RESAMPLES: usize = 2000;
/// Most differing prompts for which the test tries every swap.
const EXACT_PROMPTS_MAX: usize = 12;
/// Numbers that one resample adds up, unless [`BLOCKS_MIN`] blocks have more.
const CELLS_MAX: usize = 40_000;
const BLOCKS_MIN: usize = 100;
const BLOCKS_MAX: usize = 2000;

/// The parts that rows have in a score.
pub(crate) enum Terms {
    Mean(Vec<f64>),
    Counts(CountTable),
}

/// Column and amount of each sum that is not 0.
type Block = Vec<(usize, f64)>;

impl Terms {
    fn rows(&self) -> usize {
        match self {
            Self::Mean(values) => values.len(),
            Self::Counts(table) => table.rows(),
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Mean(_) => 2,
            Self::Counts(table) => table.columns(),
        }
    }

    /// Adds `sign` times a row to a block, in which columns may then repeat.
    fn push(&self, row: usize, sign: f64, block: &mut Block) {
        match self {
            Self::Mean(values) => block.extend([(0, sign * values[row]), (1, sign)]),
            Self::Counts(table) => {
                let cells = table.row(row).iter();
                block.extend(cells.map(|&(at, count)| (at as usize, sign * f64::from(count))));
            }
        }
    }

    fn are_equal(&self, first: usize, second: usize) -> bool {
        match self {
            Self::Mean(values) => values[first] == values[second],
            Self::Counts(table) => table.row(first) == table.row(second),
        }
    }

    fn sums(&self, rows: Range<usize>) -> Vec<f64> {
        let mut sums = vec![0.0; self.width()];
        let mut cells = Block::new();
        for row in rows {
            cells.clear();
            self.push(row, 1.0, &mut cells);
            add(&mut sums, &cells);
        }
        sums
    }

    fn value(&self, sums: impl Iterator<Item = f64>) -> f64 {
        match self {
            Self::Mean(_) => sums.reduce(|sum, rows| sum / rows),
            Self::Counts(table) => table.value_of(sums.map(|sum| sum as u64).collect()),
        }
        .unwrap_or_default()
    }

    /// Deals the `prompts` with these first `rows` into blocks. `push` adds the cells of a row to
    /// its block.
    fn blocks(
        &self,
        prompts: &Prompts,
        mut rows: Vec<usize>,
        random: &mut Random,
        push: impl Fn(usize, &mut Block),
    ) -> Vec<Block> {
        let cells_per_row = match self {
            Self::Mean(_) => 2,
            Self::Counts(table) => table.cells().div_ceil(table.rows().max(1)),
        };
        let count =
            if rows.len().min(BLOCKS_MAX) * cells_per_row > CELLS_MAX || rows.len() > BLOCKS_MAX {
                (CELLS_MAX / self.width()).clamp(BLOCKS_MIN, BLOCKS_MAX).min(rows.len())
            } else {
                rows.len()
            };
        for last in 1..rows.len() {
            rows.swap(last, random.below(last + 1));
        }
        let mut sums = vec![0.0; self.width()];
        let mut cells = Block::new();
        let block = |first: usize| {
            cells.clear();
            let dealt = rows[first..].iter().step_by(count).flat_map(|row| prompts.rows_of(*row));
            dealt.for_each(|row| push(row, &mut cells));
            add(&mut sums, &cells);
            let merged = cells.iter().map(|(at, _)| (*at, std::mem::take(&mut sums[*at])));
            merged.filter(|(_, sum)| *sum != 0.0).collect()
        };
        (0..count).map(block).collect()
    }

    /// Returns the 95 % percentile interval of the bootstrap; `None` for fewer than two prompts.
    pub(crate) fn interval(&self, prompts: &Prompts) -> Option<(f64, f64)> {
        if prompts.count() < 2 {
            return None;
        }
        let mut random = Random::default();
        let rows = prompts.firsts.clone();
        let blocks =
            self.blocks(prompts, rows, &mut random, |row, block| self.push(row, 1.0, block));
        let resample = |_| {
            let mut sums = vec![0.0; self.width()];
            for _ in 0..blocks.len() {
                add(&mut sums, &blocks[random.below(blocks.len())]);
            }
            self.value(sums.into_iter())
        };
        let mut values = Vec::from_iter((0..RESAMPLES).map(resample));
        values.sort_by(f64::total_cmp);
        let tail = RESAMPLES / 40;
        Some((values[tail - 1], values[RESAMPLES - tail]))
    }

    /// Returns the scores of the first and of the second half of the rows.
    pub(crate) fn halves(&self) -> [f64; 2] {
        let half = self.rows() / 2;
        [0..half, half..2 * half].map(|rows| self.value(self.sums(rows).into_iter()))
    }

    /// Returns the score of the first half of the rows less that of the second, whose rows pair
    /// with them in order, and the two-sided p-value of that difference. `prompts` divides a half.
    pub(crate) fn permutation_test(&self, prompts: &Prompts) -> (f64, f64) {
        let half = self.rows() / 2;
        let first = self.sums(0..half);
        let second = self.sums(half..2 * half);
        let mut random = Random::default();
        let differs = |at: &usize| prompts.rows_of(*at).any(|row| !self.are_equal(row, half + row));
        let differing = Vec::from_iter(prompts.firsts.iter().copied().filter(differs));
        let blocks = self.blocks(prompts, differing, &mut random, |row, block| {
            self.push(row, -1.0, block);
            self.push(half + row, 1.0, block);
        });
        let change = |is_swapped: &mut dyn FnMut(usize) -> bool| {
            let mut moved = vec![0.0; self.width()];
            for (at, block) in blocks.iter().enumerate() {
                if is_swapped(at) {
                    add(&mut moved, block);
                }
            }
            self.value(first.iter().zip(&moved).map(|(sum, moved)| sum + moved))
                - self.value(second.iter().zip(&moved).map(|(sum, moved)| sum - moved))
        };
        let observed = change(&mut |_| false);
        // The margin keeps a swap that is exactly as extreme, whatever the rounding.
        let margin = 1e-11 * (observed.abs() + self.value(first.iter().copied()).abs());
        let is_extreme = |change: &f64| change.abs() >= observed.abs() - margin;
        let p_value = if blocks.len() <= EXACT_PROMPTS_MAX {
            let swaps = 0..1usize << blocks.len();
            let changes = swaps.clone().map(|bits| change(&mut |at| (bits >> at) & 1 == 1));
            changes.filter(is_extreme).count() as f64 / swaps.len() as f64
        } else {
            let changes = (0..RESAMPLES).map(|_| change(&mut |_| random.below(2) == 1));
            (1 + changes.filter(is_extreme).count()) as f64 / (1 + RESAMPLES) as f64
        };
        (observed, p_value)
    }
}

fn add(sums: &mut [f64], block: &[(usize, f64)]) {
    for &(column, amount) in block {
        sums[column] += amount;
    }
}

/// SplitMix64 with a fixed seed, so that the same file always gives the same figures.
#[derive(Default)]
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ (mixed >> 31)) * end as u128) >> 64) as usize
    }
}
