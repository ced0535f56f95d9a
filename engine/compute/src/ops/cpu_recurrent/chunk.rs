//! The tokens of a chunk at once, as matrix products (arXiv 2406.06484 and 2405.21060).
//!
//! The names are those of [`Heads`](crate::ops::recurrent::Heads), with one row per token. `S` is the
//! state before the chunk. `γ`, `δ` and `Γ` are the products of the decays: from the start to a token,
//! from a token to the end, and between two tokens.
//!
//! ```text
//!   E  = T · (V − γ K S)   with T = (I + (Γ ⊙ K Kᵀ below the diagonal) β)⁻¹; E = V in a state space
//!   U  = β E
//!   Y  = γ Q S + (Γ ⊙ Q Kᵀ) U
//!   S' = γ_last S + Kᵀ δ U
//! ```

use fleetune_basics::RECURRENCE_CHUNK_TOKENS;

use super::matrix::{LINE, Matrix};
use super::operands::{Gate, flushed};
use crate::tensor::simd::simd_dispatch;

/// The keys of a chunk, which the heads of a group share.
pub(super) struct Keys {
    pub(super) k: Matrix,
    transposed: Matrix,
    /// `K Kᵀ` below the diagonal, for the delta rule.
    overlaps: Option<Matrix>,
}

/// The queries of a chunk, which the heads of a group share.
pub(super) struct Queries {
    pub(super) q: Matrix,
    /// `Q Kᵀ` up to the diagonal.
    scores: Matrix,
}

/// The scalars of one head for the tokens of a chunk.
pub(super) struct Decays {
    beta: Vec<f32>,
    /// `γ`.
    from_start: Vec<f32>,
    /// `Γ`. Its last row is `δ`.
    between: Matrix,
}

/// One head in a chunk: all that its output and its backward pass need.
pub(super) struct Solved {
    state: Matrix,
    /// `E`.
    pub(super) errors: Matrix,
    /// `T` of the delta rule.
    inverse: Option<Matrix>,
}

/// The gradients that the heads of a group add to.
pub(super) struct GroupGradients {
    q: Matrix,
    k: Matrix,
    scores: Matrix,
    overlaps: Matrix,
}

/// The gradients of one head.
pub(super) struct HeadGradients {
    pub(super) v: Matrix,
    /// Gradient of `b` in the delta rule, and of `β` in a state space.
    pub(super) write: Vec<f32>,
    /// Gradient of the logarithm of each token's decay.
    pub(super) log_decay: Vec<f32>,
}

impl Keys {
    pub(super) fn new(k: Matrix, delta: bool) -> Self {
        let transposed = k.transposed();
        let overlaps = delta.then(|| Matrix::lower_product(&k, &transposed).without_diagonal());
        Self { k, transposed, overlaps }
    }
}

impl Queries {
    pub(super) fn new(q: Matrix, keys: &Keys) -> Self {
        Self { scores: Matrix::lower_product(&q, &keys.transposed), q }
    }
}

impl Decays {
    /// Multiplies the decays. Differences of summed logarithms would lose digits after a strong decay.
    pub(super) fn new(gates: &[Gate]) -> Self {
        let mut between = Matrix::lower_zeros(gates.len());
        let tokens = between.dims()[0];
        // Padding neither decays nor writes.
        let (mut decays, mut beta) = (vec![1.0; tokens], vec![0.0; tokens]);
        for (i, gate) in gates.iter().enumerate() {
            (decays[i], beta[i]) = (gate.decay, gate.beta);
        }
        multiply_decays(&mut between, &decays);
        let from_start = (0..tokens).map(|i| flushed(decays[0] * between.row(i)[0])).collect();
        Self { beta, from_start, between }
    }

    fn until_end(&self) -> &[f32] {
        self.between.row(self.beta.len() - 1)
    }

    fn total(&self) -> f32 {
        self.from_start[self.beta.len() - 1]
    }
}

impl Solved {
    pub(super) fn new(keys: &Keys, decays: &Decays, state: Matrix, mut v: Matrix) -> Self {
        let Some(overlaps) = &keys.overlaps else {
            return Self { state, errors: v, inverse: None };
        };
        let mut inverse = Matrix::lower_zeros(decays.beta.len());
        invert(&mut inverse, &overlaps.times(&decays.between), &decays.beta);
        v.add(-1.0, &Matrix::product(keys.k.left(), &state).scaled(&decays.from_start));
        Self { errors: Matrix::product(inverse.left(), &v), state, inverse: Some(inverse) }
    }

    /// Returns `Y`.
    pub(super) fn output(&self, queries: &Queries, decays: &Decays) -> Matrix {
        let mut y = Matrix::product(queries.q.left(), &self.state).scaled(&decays.from_start);
        let weights = queries.scores.times(&decays.between);
        y.add_product(weights.left(), &self.errors.scaled(&decays.beta));
        y
    }

    /// Returns `S'`.
    pub(super) fn next_state(&self, keys: &Keys, decays: &Decays) -> Matrix {
        let factors = decays.beta.iter().zip(decays.until_end()).map(|(beta, rest)| beta * rest);
        let mut state = self.state.decayed(decays.total());
        state.add_product(keys.k.t(), &self.errors.scaled(&factors.collect::<Vec<_>>()));
        state
    }

    /// Computes the gradients from those of `Y` and of `S'`, and replaces the latter by that of `S`.
    pub(super) fn backward(
        &self,
        (queries, keys, decays): (&Queries, &Keys, &Decays),
        dy: &Matrix,
        dstate: &mut Matrix,
        group: &mut GroupGradients,
    ) -> HeadGradients {
        let Decays { beta, from_start, between } = decays;
        let u = self.errors.scaled(beta);
        let (u_transposed, state_transposed) = (u.transposed(), self.state.transposed());

        // Through S'.
        let mut du = Matrix::product(keys.k.left(), dstate).scaled(decays.until_end());
        group.k.add_product(u.scaled(decays.until_end()).left(), &dstate.transposed());
        let until_end = du.row_dots(&u);
        let total = decays.total() * dstate.row_dots(&self.state).iter().sum::<f32>();
        *dstate = dstate.decayed(decays.total());

        // Through Y.
        let dread = dy.scaled(from_start);
        let dq = Matrix::product(dread.left(), &state_transposed);
        let mut paths = Paths { from_start: dq.row_dots(&queries.q), until_end, total };
        group.q.add(1.0, &dq);
        dstate.add_product(queries.q.t(), &dread);
        du.add_product(queries.scores.times(between).t(), dy);
        let dscores = Matrix::lower_product(dy, &u_transposed).times(between);
        group.scores.add(1.0, &dscores);
        let mut pairs = dscores.times(&queries.scores);

        let (Some(inverse), Some(overlaps)) = (&self.inverse, &keys.overlaps) else {
            let (v, write) = (du.scaled(beta), du.row_dots(&self.errors));
            return HeadGradients { v, write, log_decay: paths.log_decay(&pairs) };
        };
        // Through E.
        let dv = Matrix::product(inverse.t(), &du.scaled(beta));
        let dread = dv.scaled(&from_start.iter().map(|decay| -decay).collect::<Vec<_>>());
        let dk = Matrix::product(dread.left(), &state_transposed);
        paths.from_start.iter_mut().zip(dk.row_dots(&keys.k)).for_each(|(sum, x)| *sum += x);
        group.k.add(1.0, &dk);
        dstate.add_product(keys.k.t(), &dread);
        let negated = Matrix::lower_product(&dv, &u_transposed).times(between).without_diagonal();
        group.overlaps.add(-1.0, &negated);
        pairs.add(-1.0, &negated.times(overlaps));
        let mut write = dv.row_dots(&self.errors);
        write.iter_mut().zip(beta).for_each(|(write, beta)| *write *= 1.0 - beta);
        HeadGradients { v: dv, write, log_decay: paths.log_decay(&pairs) }
    }
}

/// The gradients of the logarithms of `γ`, `δ` and `γ_last`.
struct Paths {
    from_start: Vec<f32>,
    until_end: Vec<f32>,
    total: f32,
}

impl Paths {
    /// Adds for each token the gradients of the products that have its decay as a factor; `pairs` has
    /// those of `Γ`. No sum is subtracted from another, so the tiny gradient of a strong decay keeps
    /// its digits.
    fn log_decay(self, pairs: &Matrix) -> Vec<f32> {
        let (mut from_start, mut from_token) = (self.total, self.until_end);
        let mut sums = self.from_start;
        for (token, sum) in sums.iter_mut().enumerate().rev() {
            let earlier = &mut from_token[..token];
            earlier.iter_mut().zip(pairs.row(token)).for_each(|(sum, pair)| *sum += pair);
            from_start += *sum;
            *sum = from_start + earlier.iter().sum::<f32>();
        }
        sums
    }
}

impl GroupGradients {
    pub(super) fn zeros(keys: &Keys) -> Self {
        let [tokens, width] = keys.k.dims();
        let (scores, overlaps) = (Matrix::lower_zeros(tokens), Matrix::lower_zeros(tokens));
        Self { q: Matrix::zeros(tokens, width), k: Matrix::zeros(tokens, width), scores, overlaps }
    }

    /// Returns the gradients of `Q` and `K`.
    pub(super) fn finish(mut self, queries: &Queries, keys: &Keys) -> [Matrix; 2] {
        self.q.add_product(self.scores.left(), &keys.k);
        self.k.add_product(self.scores.t(), &queries.q);
        if keys.overlaps.is_some() {
            self.k.add_product(self.overlaps.left(), &keys.k);
            self.k.add_product(self.overlaps.t(), &keys.k);
        }
        [self.q, self.k]
    }
}

simd_dispatch! {
    fn multiply_decays(between: &mut Matrix, decays: &[f32]) {
        let mut row = [0.0; RECURRENCE_CHUNK_TOKENS];
        for (token, decay) in decays.iter().enumerate() {
            for product in &mut row {
                *product = flushed(*product * decay);
            }
            row[token] = 1.0;
            between.row_mut(token).copy_from_slice(&row[..decays.len()]);
        }
    }
}

simd_dispatch! {
    /// Writes `(I + lower · β)⁻¹` by forward substitution. `lower` is zero from its diagonal on.
    fn invert(inverse: &mut Matrix, lower: &Matrix, beta: &[f32]) {
        let mut rows = [[0.0; RECURRENCE_CHUNK_TOKENS]; RECURRENCE_CHUNK_TOKENS];
        for token in 0..beta.len() {
            let mut row = [0.0; RECURRENCE_CHUNK_TOKENS];
            for ((earlier, overlap), beta) in rows[..token].iter().zip(lower.row(token)).zip(beta) {
                let factor = overlap * beta;
                for (x, earlier) in row.iter_mut().zip(earlier) {
                    *x -= factor * earlier;
                }
            }
            for (to, x) in rows[token].iter_mut().zip(row) {
                *to = flushed(x);
            }
            rows[token][token] = 1.0;
            inverse.row_mut(token).copy_from_slice(&rows[token][..beta.len()]);
        }
    }
}

const _: () = assert!(RECURRENCE_CHUNK_TOKENS.is_multiple_of(LINE), "padding stays in a chunk");
