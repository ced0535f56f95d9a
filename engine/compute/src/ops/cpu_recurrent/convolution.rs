//! Depthwise causal convolution. A task converts a tile of tokens and channels to f32, together with
//! the tokens around it that it depends on.

use std::ops::Range;

use fleetune_basics::{RECURRENCE_CHUNK_TOKENS, Recurrence};
use rayon::prelude::*;

use super::rows::{Rows, SharedRows};
use crate::ops::cpu_decode::team::parts;
use crate::ops::cpu_math::gated::silu_with_derivative;
use crate::ops::{CpuDecode, StateSpan};
use crate::tensor::Element;
use crate::tensor::simd::simd_dispatch;

/// Channels of a tile, with which the rows that an output reads stay in the L1 cache.
const TILE_CHANNELS: usize = 512;

/// The parameters of some channels.
struct Filter {
    channels: Range<usize>,
    /// `[kernel, channels]`.
    taps: Vec<f32>,
    bias: Vec<f32>,
    dilation: usize,
    /// Distance between the first and the last token that an output reads.
    reach: usize,
    silu: bool,
}

impl Filter {
    /// Returns the filter of one tile of channels.
    fn new(kind: Recurrence, parameters: &[&[f32]], tile: usize) -> Self {
        let Recurrence::Convolution { channels, kernel, dilation, silu } = kind else {
            unreachable!("all other recurrences have heads")
        };
        let channels = tile * TILE_CHANNELS..channels.min((tile + 1) * TILE_CHANNELS);
        let weights = &parameters[0][channels.start * kernel..channels.end * kernel];
        let mut taps = Vec::with_capacity(weights.len());
        (0..kernel).for_each(|tap| taps.extend(weights.chunks_exact(kernel).map(|all| all[tap])));
        let bias = parameters.get(1).map(|bias| bias[channels.clone()].to_vec());
        let bias = bias.unwrap_or_else(|| vec![0.0; channels.len()]);
        Self { channels, taps, bias, dilation, reach: (kernel - 1) * dilation, silu }
    }

    /// Returns `rows` of `x` and the `reach` rows before them, which are zeros before `start`.
    fn window<N: Element>(&self, x: Rows<'_, N>, rows: Range<usize>, start: usize) -> Vec<f32> {
        let width = self.channels.len();
        let mut window = vec![0.0; (self.reach + rows.len()) * width];
        for row in rows.start.saturating_sub(self.reach).max(start)..rows.end {
            let to = &mut window[(row + self.reach - rows.start) * width..][..width];
            x.read(row, self.channels.start, to);
        }
        window
    }

    /// Writes the sums before SiLU for the token `i` of a window.
    fn sums(&self, window: &[f32], i: usize, to: &mut [f32]) {
        to.copy_from_slice(&self.bias);
        for (tap, weights) in self.taps.chunks_exact(to.len()).enumerate() {
            add_products(to, weights, &window[(i + tap * self.dilation) * weights.len()..]);
        }
    }

    fn forward<N: Element>(&self, window: &[f32], rows: Range<usize>, y: &SharedRows<'_, N>) {
        let mut sums = vec![0.0; self.channels.len()];
        for (i, row) in rows.enumerate() {
            self.sums(window, i, &mut sums);
            if self.silu {
                apply_silu(&mut sums);
            }
            y.write(row, self.channels.start, &sums);
        }
    }

    /// Writes `rows` of `dx`. With `want_parameters` it returns their share of the gradients of the
    /// taps and of the bias, `[kernel + 1, channels]`.
    fn backward<N: Element>(
        &self,
        [x, dy]: [Rows<'_, N>; 2],
        Tile { rows, sequence, .. }: &Tile,
        dx: &SharedRows<'_, N>,
        want_parameters: bool,
    ) -> Vec<f32> {
        let (width, readers) =
            (self.channels.len(), rows.start..sequence.end.min(rows.end + self.reach));
        let needed = self.silu || want_parameters;
        let window =
            if needed { self.window(x, readers.clone(), sequence.start) } else { Vec::new() };
        let (mut dsums, mut sums) =
            (vec![0.0; (rows.len() + self.reach) * width], vec![0.0; width]);
        for (i, (row, dsums)) in readers.zip(dsums.chunks_exact_mut(width)).enumerate() {
            dy.read(row, self.channels.start, dsums);
            if self.silu {
                self.sums(&window, i, &mut sums);
                silu_backward(dsums, &sums);
            }
        }
        let mut gradients = vec![0.0; if want_parameters { self.taps.len() + width } else { 0 }];
        for (i, row) in rows.clone().enumerate() {
            sums.fill(0.0);
            for (tap, weights) in self.taps.chunks_exact(width).enumerate() {
                add_products(
                    &mut sums,
                    weights,
                    &dsums[(i + self.reach - tap * self.dilation) * width..],
                );
            }
            dx.write(row, self.channels.start, &sums);
            if want_parameters {
                let ((dtaps, dbias), dsums) =
                    (gradients.split_at_mut(self.taps.len()), &dsums[i * width..]);
                for (tap, dweights) in dtaps.chunks_exact_mut(width).enumerate() {
                    add_products(dweights, dsums, &window[(i + tap * self.dilation) * width..]);
                }
                dbias.iter_mut().zip(dsums).for_each(|(dbias, dsum)| *dbias += dsum);
            }
        }
        gradients
    }
}

/// A task of training.
struct Tile {
    /// Index of its [`Filter`].
    filter: usize,
    rows: Range<usize>,
    sequence: Range<usize>,
}

fn plan(
    kind: Recurrence,
    parameters: &[&[f32]],
    sequences: &[Range<usize>],
) -> (Vec<Filter>, Vec<Tile>) {
    let count = kind.output_width().div_ceil(TILE_CHANNELS);
    let mut tiles = Vec::new();
    for sequence in sequences {
        for rows in parts(sequence.clone(), RECURRENCE_CHUNK_TOKENS) {
            tiles.extend((0..count).map(|filter| Tile {
                filter,
                rows: rows.clone(),
                sequence: sequence.clone(),
            }));
        }
    }
    ((0..count).map(|tile| Filter::new(kind, parameters, tile)).collect(), tiles)
}

pub(super) fn forward<N: Element>(
    kind: Recurrence,
    x: Rows<'_, N>,
    parameters: &[&[f32]],
    sequences: &[Range<usize>],
    y: &SharedRows<'_, N>,
) {
    let (filters, tiles) = plan(kind, parameters, sequences);
    tiles.into_par_iter().for_each(|Tile { filter, rows, sequence }| {
        let filter = &filters[filter];
        filter.forward(&filter.window(x, rows.clone(), sequence.start), rows, y);
    });
}

/// Writes `dx`, given `x` and `dy`. Returns the gradients of the weights and of the bias, which are
/// zero without `want_parameters`.
pub(super) fn backward<N: Element>(
    kind: Recurrence,
    inputs: [Rows<'_, N>; 2],
    parameters: &[&[f32]],
    sequences: &[Range<usize>],
    dx: &SharedRows<'_, N>,
    want_parameters: bool,
) -> Vec<Vec<f32>> {
    let (filters, tiles) = plan(kind, parameters, sequences);
    let backward = |tile: &Tile| filters[tile.filter].backward(inputs, tile, dx, want_parameters);
    let shares: Vec<_> = tiles.par_iter().map(backward).collect();
    let (mut dweights, mut dbias) = (Vec::new(), Vec::new());
    for (index, filter) in filters.iter().enumerate() {
        let width = filter.channels.len();
        let mut total = vec![0.0; filter.taps.len() + width];
        for share in shares.iter().skip(index).step_by(filters.len()) {
            total.iter_mut().zip(share).for_each(|(total, share)| *total += share);
        }
        let (dtaps, rest) = total.split_at(filter.taps.len());
        dweights.extend((0..width).flat_map(|channel| dtaps[channel..].iter().step_by(width)));
        dbias.extend_from_slice(rest);
    }
    vec![dweights, dbias]
}

pub(super) fn decode(
    kind: Recurrence,
    x: Rows<'_, f32>,
    parameters: &[&[f32]],
    spans: &[StateSpan],
    states: &mut [f32],
    y: &SharedRows<'_, f32>,
) {
    let states = SharedRows::new(states, kind.output_width());
    CpuDecode::shared().run(kind.output_width().div_ceil(TILE_CHANNELS), &|tile| {
        let filter = Filter::new(kind, parameters, tile);
        let (channels, width) = (&filter.channels, filter.channels.len());
        for span in spans {
            let slot = span.slot * filter.reach..(span.slot + 1) * filter.reach;
            if span.starts {
                slot.clone().for_each(|row| states.row(row)[channels.clone()].fill(0.0));
            }
            for rows in parts(span.rows.clone(), RECURRENCE_CHUNK_TOKENS) {
                let mut window = filter.window(x, rows.clone(), rows.start);
                for (row, to) in slot.clone().zip(window.chunks_exact_mut(width)) {
                    to.copy_from_slice(&states.row(row)[channels.clone()]);
                }
                for (row, last) in
                    slot.clone().zip(window[rows.len() * width..].chunks_exact(width))
                {
                    states.write(row, channels.start, last);
                }
                filter.forward(&window, rows, y);
            }
        }
    });
}

simd_dispatch! {
    fn add_products(sums: &mut [f32], a: &[f32], b: &[f32]) {
        for ((sum, a), b) in sums.iter_mut().zip(a).zip(b) {
            *sum += a * b;
        }
    }
}

simd_dispatch! {
    fn apply_silu(sums: &mut [f32]) {
        for sum in sums {
            *sum = silu_with_derivative(*sum).0;
        }
    }
}

simd_dispatch! {
    fn silu_backward(dy: &mut [f32], sums: &[f32]) {
        for (dy, sum) in dy.iter_mut().zip(sums) {
            *dy *= silu_with_derivative(*sum).1;
        }
    }
}
