//! Random numbers that depend only on the seed of a sweep, the trial and the purpose. Decisions can
//! therefore be repeated after a restart.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// Stream of numbers in `0..1`.
pub struct RandomStream(Source);

enum Source {
    Generator(Box<ChaCha8Rng>),
    #[cfg(test)]
    Given(std::vec::IntoIter<f64>),
}

impl RandomStream {
    /// Creates the stream for one purpose of one trial.
    #[must_use]
    pub fn new(seed: u64, trial: u64, purpose: &str) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"sweep");
        hasher.update(&seed.to_le_bytes());
        hasher.update(&trial.to_le_bytes());
        hasher.update(purpose.as_bytes());
        let key = *hasher.finalize().as_bytes();
        Self(Source::Generator(Box::new(ChaCha8Rng::from_seed(key))))
    }

    /// Creates a stream of given numbers.
    #[cfg(test)]
    pub(super) fn from_values(numbers: Vec<f64>) -> Self {
        Self(Source::Given(numbers.into_iter()))
    }

    /// Returns the next number.
    pub(crate) fn next(&mut self) -> f64 {
        match &mut self.0 {
            // The 53 bits that a float can represent.
            Source::Generator(rng) => (rng.next_u64() >> 11) as f64 / (1u64 << 53) as f64,
            #[cfg(test)]
            Source::Given(numbers) => numbers.next().expect("enough numbers"),
        }
    }
}
