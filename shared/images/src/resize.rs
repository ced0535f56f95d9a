//! Resizing with the arithmetic of Pillow, whose bytes models were trained on.
//!
//! Lines are resized first and rounded to bytes, then columns. The filter widens when an image shrinks.

use std::f64::consts::PI;

use fleetune_spec::vision::{Filter, Size};

use crate::pixels::{CHANNELS, Pixels};

/// Bits of a weight after the point. A sum of bytes times weights then fits 32 bits.
const FRACTION_BITS: u32 = 22;
const HALF: i32 = 1 << (FRACTION_BITS - 1);

/// Weights of the neighbouring inputs that make one output.
struct Taps {
    first: usize,
    weights: Vec<i32>,
}

/// Returns the distance beyond which the filter is 0.
fn support(filter: Filter) -> f64 {
    match filter {
        Filter::Bilinear => 1.0,
        Filter::Bicubic => 2.0,
        Filter::Lanczos => 3.0,
    }
}

fn weight(filter: Filter, distance: f64) -> f64 {
    /// Slope of Keys' cubic at a distance of 1.
    const A: f64 = -0.5;
    let sinc = |x: f64| if x == 0.0 { 1.0 } else { (PI * x).sin() / (PI * x) };
    let x = distance.abs();
    match filter {
        _ if x >= support(filter) => 0.0,
        Filter::Bilinear => 1.0 - x,
        Filter::Bicubic if x < 1.0 => ((A + 2.0) * x - (A + 3.0)) * x * x + 1.0,
        Filter::Bicubic => (((x - 5.0) * x + 8.0) * x - 4.0) * A,
        Filter::Lanczos => sinc(x) * sinc(x / 3.0),
    }
}

fn taps(filter: Filter, inputs: usize, outputs: usize) -> Vec<Taps> {
    let step = inputs as f64 / outputs as f64;
    let widening = step.max(1.0);
    let reach = support(filter) * widening;
    let of = |output: usize| {
        let centre = (output as f64 + 0.5) * step;
        let first = (centre - reach + 0.5) as usize;
        let end = ((centre + reach + 0.5) as usize).min(inputs);
        let at = |input: usize| weight(filter, (input as f64 - centre + 0.5) * widening.recip());
        let exact = Vec::from_iter((first..end).map(at));
        let sum: f64 = exact.iter().sum();
        let rounded = |weight: &f64| (weight / sum * f64::from(1 << FRACTION_BITS)).round() as i32;
        Taps { first, weights: exact.iter().map(rounded).collect() }
    };
    (0..outputs).map(of).collect()
}

fn byte(sum: i32) -> u8 {
    (sum >> FRACTION_BITS).clamp(0, 255) as u8
}

impl Pixels {
    /// Returns the image at another size, whose sides are not 0.
    pub(crate) fn resized(self, size: Size, filter: Filter) -> Self {
        self.with_width(size.width, filter).with_height(size.height, filter)
    }

    fn with_width(self, width: usize, filter: Filter) -> Self {
        if width == self.size.width {
            return self;
        }
        let size = Size { width, ..self.size };
        let taps = taps(filter, self.size.width, width);
        let mut bytes = Vec::with_capacity(size.area() * CHANNELS);
        for y in 0..size.height {
            for Taps { first, weights } in &taps {
                let mut sums = [HALF; CHANNELS];
                let pixels = self.line(y, *first, weights.len()).as_chunks::<CHANNELS>().0;
                for (pixel, weight) in pixels.iter().zip(weights) {
                    add_scaled(&mut sums, pixel, *weight);
                }
                bytes.extend(sums.map(byte));
            }
        }
        Self { size, bytes }
    }

    fn with_height(self, height: usize, filter: Filter) -> Self {
        if height == self.size.height {
            return self;
        }
        let size = Size { height, ..self.size };
        let mut bytes = Vec::with_capacity(size.area() * CHANNELS);
        let mut sums = vec![0; size.width * CHANNELS];
        for Taps { first, weights } in taps(filter, self.size.height, height) {
            sums.fill(HALF);
            for (y, weight) in (first..).zip(weights) {
                add_scaled(&mut sums, self.line(y, 0, size.width), weight);
            }
            bytes.extend(sums.iter().copied().map(byte));
        }
        Self { size, bytes }
    }
}

#[inline]
fn add_scaled(sums: &mut [i32], bytes: &[u8], weight: i32) {
    for (sum, byte) in sums.iter_mut().zip(bytes) {
        *sum = sum.wrapping_add(i32::from(*byte).wrapping_mul(weight));
    }
}
