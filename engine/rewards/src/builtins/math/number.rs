//! Real numbers that know whether they are exact.

use std::ops::{Add, Div, Mul, Neg};

use fleetune_spec::recipe::reward::Numeric;

/// Prime of the residues. It is far from the powers of 2 and 10 that results have.
const PRIME: u128 = 3_141_592_653_589_793_239;
/// Relative error that an evaluation in `f64` may have.
const NOISE: f64 = 1e-14;
/// Largest relative error of a rounded decimal under the default tolerance.
const ROUNDING: f64 = 1e-4;

/// Value of a constant expression.
#[derive(Clone, Copy, Debug)]
pub(in crate::builtins) struct Number {
    pub(super) value: f64,
    /// A rational number modulo [`PRIME`], which tells 2¹⁰⁰ from 2¹⁰⁰ + 1.
    residue: Option<u128>,
    /// Whether it was written with a decimal point, and so may be rounded.
    is_decimal: bool,
}

impl Number {
    pub(super) fn real(value: f64) -> Self {
        Self { value, residue: None, is_decimal: false }
    }

    pub(super) fn whole(value: u32) -> Self {
        Self { residue: Some(value.into()), ..Self::real(value.into()) }
    }

    /// Reads digits with an optional point and exponent.
    pub(super) fn literal(text: &str) -> Option<Self> {
        let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len());
        let shift = exponent.parse::<f64>().ok()? - decimals as f64;
        let digits = digits.chars().filter_map(|digit| digit.to_digit(10));
        let mantissa = digits.fold(0, |sum, digit| (sum * 10 + u128::from(digit)) % PRIME);
        let residue =
            Self::whole(10).pow(Self::real(shift)).residue.map(|it| it * mantissa % PRIME);
        Some(Self { value: text.parse().ok()?, residue, is_decimal: decimals > 0 })
    }

    pub(super) fn is_rational(self) -> bool {
        self.residue.is_some()
    }

    /// Applies a function whose values are irrational in general.
    pub(super) fn map(self, function: impl Fn(f64) -> f64) -> Self {
        Self { value: function(self.value), residue: None, ..self }
    }

    /// Applies a sine or its like, whose zeros `f64` misses.
    pub(super) fn periodic(self, function: fn(f64) -> f64) -> Self {
        self.map(|angle| without_noise(function(angle), angle))
    }

    pub(super) fn pow(self, exponent: Self) -> Self {
        let is_whole = exponent.value.fract() == 0.0 && exponent.value.abs() < 1e15;
        let residue = self.residue.filter(|_| is_whole).map(|base| {
            let base = if exponent.value < 0.0 { inverse(base) } else { base };
            power(base, exponent.value.abs() as u128)
        });
        let is_decimal = self.is_decimal || exponent.is_decimal;
        Self { value: self.value.powf(exponent.value), residue, is_decimal }
    }

    pub(super) fn root(self, degree: Self) -> Self {
        let is_odd = (degree.value + 1.0) % 2.0 == 0.0;
        let root = |value: f64| value.powf(degree.value.recip());
        self.map(|value| if is_odd { root(value.abs()).copysign(value) } else { root(value) })
    }

    /// Returns the factorial of a whole number, if `f64` holds it.
    pub(super) fn factorial(self) -> Option<Self> {
        let is_whole = self.value.fract() == 0.0 && (0.0..=170.0).contains(&self.value);
        is_whole.then(|| (1..=self.value as u32).map(Self::whole).fold(Self::whole(1), Mul::mul))
    }

    /// Returns whether two numbers differ by at most `tolerance`. Up to the default, that only
    /// allows for a decimal's rounding: 0 is not 3e-19, and 1/1000 is not 1/1001.
    pub(super) fn equals(self, other: Self, tolerance: f64) -> bool {
        let (gap, size) = ((self.value - other.value).abs(), other.value.abs());
        let allowed = match tolerance > Numeric::TOLERANCE {
            true => tolerance,
            false if self.is_decimal || other.is_decimal => tolerance.min(ROUNDING * size),
            false => 0.0,
        };
        let (differs, error) = match self.residue.zip(other.residue) {
            Some((ours, theirs)) if ours != theirs => (true, 2.0 * f64::EPSILON * size),
            _ => (false, NOISE * size),
        };
        gap.is_finite() && gap <= allowed + error && !(differs && allowed <= error)
    }

    fn with(self, other: Self, value: f64, residue: fn(u128, u128) -> u128) -> Self {
        let residue = self.residue.zip(other.residue).map(|(a, b)| residue(a, b) % PRIME);
        Self { value, residue, is_decimal: self.is_decimal || other.is_decimal }
    }
}

/// Returns 0 for what rounding alone leaves of operands as large as `size`.
fn without_noise(value: f64, size: f64) -> f64 {
    if value.abs() < NOISE * size.abs() { 0.0 } else { value }
}

fn power(base: u128, exponent: u128) -> u128 {
    (0..u128::BITS - exponent.leading_zeros()).rev().fold(1, |product, bit| {
        product * product % PRIME * if (exponent >> bit) & 1 == 1 { base } else { 1 } % PRIME
    })
}

/// Inverts by Fermat's little theorem.
fn inverse(residue: u128) -> u128 {
    power(residue, PRIME - 2)
}

impl Add for Number {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.with(other, without_noise(self.value + other.value, self.value), Add::add)
    }
}

impl Mul for Number {
    type Output = Self;

    fn mul(self, other: Self) -> Self {
        self.with(other, self.value * other.value, Mul::mul)
    }
}

impl Div for Number {
    type Output = Self;

    fn div(self, other: Self) -> Self {
        let inverted = Self { residue: other.residue.map(inverse), ..other };
        let value = if other.value.is_finite() { self.value / other.value } else { f64::NAN };
        self.with(inverted, value, Mul::mul)
    }
}

impl Neg for Number {
    type Output = Self;

    fn neg(self) -> Self {
        Self { value: -self.value, residue: self.residue.map(|it| (PRIME - it) % PRIME), ..self }
    }
}
