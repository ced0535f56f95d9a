//! Rows of an n-gram table for the tokens of a text. Reference: `Qwen4MoeTextNGramEmbedding` of
//! transformers.

use super::NGrams;

/// The hash functions of one table. An n-gram's hash is the xor of each token times its multiplier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NGramHash {
    /// Odd multiplier of the token itself, of the one before it, and so on.
    pub multipliers: Vec<u64>,
    /// Prime number of rows of each function: those of the 2-grams first.
    pub sizes: Vec<u64>,
    /// See [`NGrams::boundary`].
    pub boundary: u32,
}

impl NGramHash {
    /// Returns the functions of the model's `table`-th table.
    #[must_use]
    pub fn new(ngrams: &NGrams, table: usize) -> Self {
        let bound = (i64::MAX as u64 / ngrams.vocab_size.max(1) as u64 / 2).max(1);
        let seed = ngrams.seed.wrapping_add(10_007 * table as u64);
        let multiplier = |index: u64| 2 * (splitmix64(seed, index + 2) % bound) + 1;
        let functions = (ngrams.size - 1) * ngrams.heads;
        let primes = (ngrams.rows_min as u64..).filter(|number| is_prime(*number));
        Self {
            multipliers: (0..ngrams.size as u64).map(multiplier).collect(),
            sizes: primes.skip(table * functions).take(functions).collect(),
            boundary: ngrams.boundary,
        }
    }

    /// Iterates over the first row of each function.
    pub fn offsets(&self) -> impl Iterator<Item = u64> {
        self.sizes.iter().scan(0, |end, size| Some(std::mem::replace(end, *end + size)))
    }

    /// Appends one row per function for each token of `text` from `from` on.
    pub fn rows(&self, text: &[u32], from: usize, rows: &mut Vec<u32>) {
        let heads = self.sizes.len() / (self.multipliers.len() - 1);
        for (position, token) in text.iter().enumerate().skip(from) {
            let earlier = text[..position].iter().rev().take_while(|it| **it != self.boundary);
            let earlier = earlier.chain(std::iter::repeat(&self.boundary));
            let mut hash = u64::from(*token).wrapping_mul(self.multipliers[0]);
            let mut functions = self.sizes.iter().zip(self.offsets());
            for (token, multiplier) in earlier.zip(&self.multipliers[1..]) {
                hash ^= u64::from(*token).wrapping_mul(*multiplier);
                let row = |(size, offset): (&u64, u64)| (hash % size + offset) as u32;
                rows.extend(functions.by_ref().take(heads).map(row));
            }
        }
    }
}

/// Returns the output of SplitMix64 after `steps` steps from `seed`.
fn splitmix64(seed: u64, steps: u64) -> u64 {
    let state = seed.wrapping_add(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(steps));
    let state = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    state ^ (state >> 31)
}

fn is_prime(number: u64) -> bool {
    number > 1 && (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}
