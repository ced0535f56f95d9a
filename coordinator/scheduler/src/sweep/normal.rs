//! Normal distribution, cut to a range.

use std::f64::consts::{LN_2, PI, SQRT_2};

/// Below this, the series for the tail is used, because the probability is close to underflow.
const TAIL: f64 = -20.0;

/// Returns the probability below `x`.
pub(super) fn cdf(x: f64) -> f64 {
    0.5 * libm::erfc(-x / SQRT_2)
}

/// Returns the logarithm of [`cdf`], also where it underflows.
fn log_cdf(x: f64) -> f64 {
    if x > TAIL {
        return libm::log(cdf(x));
    }
    // Asymptotic series of the complementary error function.
    let (mut sum, mut term) = (1.0, 1.0);
    for k in 1..30 {
        term *= -f64::from(2 * k - 1) / (x * x);
        sum += term;
        if term.abs() < 1e-17 {
            break;
        }
    }
    -x * x / 2.0 - libm::log(-x) - libm::log(2.0 * PI) / 2.0 + libm::log(sum)
}

/// Returns the logarithm of the density at `x`.
pub(super) fn log_density(x: f64) -> f64 {
    -x * x / 2.0 - (LN_2 + libm::log(PI)) / 2.0
}

/// Returns the logarithm of the probability between `low` and `high`.
pub(super) fn log_mass(low: f64, high: f64) -> f64 {
    // The left tail is more precise than the right one.
    let (low, high) = if low > 0.0 { (-high, -low) } else { (low, high) };
    if high <= 0.0 {
        let (upper, lower) = (log_cdf(high), log_cdf(low));
        upper + libm::log1p(-libm::exp(lower - upper))
    } else {
        libm::log1p(-cdf(low) - cdf(-high))
    }
}

/// Returns the point between `low` and `high` below which the fraction `q` of their mass lies. The
/// range must contain 0.
pub(super) fn quantile(q: f64, low: f64, high: f64) -> f64 {
    let below_low = cdf(low);
    let mass = 1.0 - below_low - cdf(-high);
    let below = |x: f64| if x < 0.0 { cdf(x) - below_low } else { 1.0 - below_low - cdf(-x) };
    let (mut low, mut high) = (low, high);
    // Each step halves the range, until neighbouring numbers are reached.
    loop {
        let middle = f64::midpoint(low, high);
        if middle <= low || middle >= high {
            return middle;
        }
        if below(middle) < q * mass {
            low = middle;
        } else {
            high = middle;
        }
    }
}
