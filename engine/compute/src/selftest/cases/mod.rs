//! Test cases for every operation of a backend.
//!
//! Tolerances: zero if values are only copied or multiplied once, a few units in the last place if
//! the sides differ only in a library function, and 1e-5 if long sums have another order.

mod attention;
mod elementwise;
mod gemm;
mod logits;
mod norm;
mod rows;

use super::case::Case;
use super::size::Size;
use crate::Result;

/// Bit-identical results.
const EXACT: f64 = 0.0;
/// A function of one number, from another library.
const FUNCTION: f64 = 2e-6;
/// A long sum in another order.
const SUM: f64 = 1e-5;

pub(crate) fn all(size: &Size) -> Result<Vec<Case>> {
    let mut cases = gemm::cases(size)?;
    cases.extend(rows::cases(size)?);
    cases.extend(norm::cases(size)?);
    cases.extend(elementwise::cases(size)?);
    cases.extend(attention::cases(size)?);
    cases.extend(logits::cases(size)?);
    Ok(cases)
}
