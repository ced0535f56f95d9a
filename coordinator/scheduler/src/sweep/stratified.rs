//! Stratified draws: a Latin hypercube whose first trials are spread too, and that can grow.
//!
//! The range of a key has equal strata. Each round of draws visits all of them once, in an order of
//! the key's own. Later rounds fall into the gaps of earlier ones.

use super::random::RandomStream;

/// Returns the quantile in `0..1` of draw `index` of a key.
pub(super) fn quantile(seed: u64, key: &str, strata: u64, index: u64) -> f64 {
    let round = index / strata;
    let random = |purpose: &str| RandomStream::new(seed, round, &format!("{purpose} {key}")).next();
    // All strata share the offset, so that the draws of neighbours keep their distance.
    let offset = 0.25 + 0.5 * RandomStream::new(seed, 0, &format!("offset {key}")).next();
    // Van der Corput's sequence: 0, 1/2, 1/4, 3/4, …
    let shift = f64::from((round as u32).reverse_bits()) / (1u64 << 32) as f64;
    (stratum(strata, index % strata, random) as f64 + (offset + shift).fract()) / strata as f64
}

/// Returns the stratum of a draw within its round. Each pair of draws is split between the two
/// halves of the strata, and so on within the halves.
fn stratum(mut count: u64, mut index: u64, random: impl Fn(&str) -> f64) -> u64 {
    let mut first = 0;
    loop {
        let half = count / 2;
        if count % 2 == 1 {
            let middle = (random(&format!("middle {first} {count}")) * count as f64) as u64;
            if index == middle {
                return first + half;
            }
            index -= u64::from(index > middle);
        }
        let pair = index / 2;
        if (index % 2 == 1) == (random(&format!("pair {first} {count} {pair}")) < 0.5) {
            first += count - half;
        }
        (count, index) = (half, pair);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_halve_the_gaps_and_any_start_is_balanced() {
        for strata in 1..40 {
            let drawn: Vec<f64> =
                (0..4 * strata).map(|i| quantile(strata, "r", strata, i)).collect();
            for count in [1, 2, 4].map(|rounds| rounds * strata as usize) {
                let mut cells: Vec<_> =
                    drawn[..count].iter().map(|u| (u * count as f64) as usize).collect();
                cells.sort_unstable();
                assert!(cells.into_iter().eq(0..count), "{count} draws in {strata} strata");
            }
            for count in 0..strata as usize {
                let lower = drawn[..count].iter().filter(|u| **u < 0.5).count();
                assert!(lower.abs_diff(count - lower) <= 2, "{count} draws in {strata} strata");
            }
        }
    }

    #[test]
    fn keys_are_not_correlated() {
        for (seed, strata) in [(1, 2), (2, 3), (3, 512), (4, 1000)] {
            let centred = |key, index| quantile(seed, key, strata, index) - 0.5;
            let products = (0..1000).map(|index| centred("r", index) * centred("beta", index));
            let correlation = 12.0 * products.sum::<f64>() / 1000.0;
            assert!(correlation.abs() < 0.3, "{correlation} in {strata} strata");
        }
    }
}
