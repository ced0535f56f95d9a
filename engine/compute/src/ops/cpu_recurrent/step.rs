//! Decoding with the delta rule and with state spaces. Tokens go one by one, so the result does not
//! depend on where a span ends.

use super::operands::{Gate, K, Operands, Q, V};
use super::rows::SharedRows;
use crate::ops::{CpuDecode, StateSpan};
use crate::tensor::simd::simd_dispatch;

/// One token of one head, named as in [`Heads`](crate::ops::recurrent::Heads).
struct Token<'a> {
    q: &'a [f32],
    k: &'a [f32],
    gate: Gate,
    delta: bool,
    skip: f32,
}

pub(super) fn decode(
    operands: &Operands<'_, f32>,
    spans: &[StateSpan],
    states: &mut [f32],
    y: &SharedRows<'_, f32>,
) {
    let heads = operands.heads;
    let states = SharedRows::new(states, heads.key_dim * heads.value_dim);
    CpuDecode::shared().run(spans.len() * heads.count, &|task| {
        let (span, head) = (&spans[task / heads.count], task % heads.count);
        let mut state = states.row(span.slot * heads.count + head);
        if span.starts {
            state.fill(0.0);
        }
        let [mut q, mut k, mut v] =
            [heads.key_dim, heads.key_dim, heads.value_dim].map(|n| vec![0.0; n]);
        let (delta, skip) = (heads.delta, operands.skip.map_or(0.0, |skip| skip[head]));
        for row in span.rows.clone() {
            for (which, to) in [(Q, &mut q), (K, &mut k), (V, &mut v)] {
                operands.read(which, row, head, to);
            }
            let token = Token { q: &q, k: &k, gate: operands.gate(row, head), delta, skip };
            step(&token, &mut state, &mut v);
            y.write(row, head * heads.value_dim, &v);
        }
    });
}

simd_dispatch! {
    /// Updates `state`, and replaces `v` by the output.
    fn step(token: &Token<'_>, state: &mut [f32], v: &mut [f32]) {
        let done = step_columns::<64>(token, state, v, 0);
        let done = step_columns::<16>(token, state, v, done);
        step_columns::<1>(token, state, v, done);
    }
}

/// Does [`step`] for the columns from `first` on, `WIDE` at a time in registers. Returns the first
/// column that is left.
#[inline(always)]
fn step_columns<const WIDE: usize>(
    token: &Token<'_>,
    state: &mut [f32],
    v: &mut [f32],
    mut first: usize,
) -> usize {
    let (width, Gate { decay, beta, .. }) = (v.len(), token.gate);
    for v in v[first..].as_chunks_mut::<WIDE>().0 {
        let mut read = [0.0; WIDE];
        if token.delta {
            for (row, k) in token.k.iter().enumerate() {
                let state = &state[row * width + first..][..WIDE];
                for j in 0..WIDE {
                    read[j] += k * state[j];
                }
            }
        }
        let (mut u, mut y) = ([0.0; WIDE], [0.0; WIDE]);
        for j in 0..WIDE {
            (u[j], y[j]) = (beta * (v[j] - decay * read[j]), token.skip * v[j]);
        }
        for (row, (&q, &k)) in token.q.iter().zip(token.k).enumerate() {
            let state = &mut state[row * width + first..][..WIDE];
            for j in 0..WIDE {
                state[j] = decay * state[j] + k * u[j];
                y[j] += q * state[j];
            }
        }
        *v = y;
        first += WIDE;
    }
    first
}
