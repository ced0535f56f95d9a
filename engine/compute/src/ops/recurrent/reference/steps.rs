//! One token of each recurrence, forward and backward. [`Recurrence`] has the formulas.

use fleetune_basics::Recurrence;

/// The row of each input, and the parameters.
pub(super) struct Token<'a> {
    pub(super) kind: Recurrence,
    pub(super) inputs: Vec<&'a [f64]>,
    pub(super) parameters: &'a [Vec<f64>],
}

/// The gradients that a token adds to.
pub(super) struct Gradients<'a> {
    pub(super) inputs: Vec<&'a mut [f64]>,
    pub(super) parameters: &'a mut [Vec<f64>],
    /// That of the state after the token, which becomes that of the state before it.
    pub(super) state: &'a mut [f64],
}

fn sigmoid(x: f64) -> f64 {
    1.0 / (1.0 + (-x).exp())
}

fn softplus(x: f64) -> f64 {
    x.max(0.0) + (-x.abs()).exp().ln_1p()
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn scaled(x: &[f64], factor: f64) -> Vec<f64> {
    x.iter().map(|x| factor * x).collect()
}

/// Adds `factor · x` to the first elements of `to`.
fn add(to: &mut [f64], factor: f64, x: &[f64]) {
    to.iter_mut().zip(x).for_each(|(to, x)| *to += factor * x);
}

/// Adds `a · bᵀ` to a matrix.
fn add_outer(matrix: &mut [f64], a: &[f64], b: &[f64]) {
    matrix.chunks_exact_mut(b.len()).zip(a).for_each(|(row, a)| add(row, *a, b));
}

/// Returns `M · x`.
fn times(matrix: &[f64], x: &[f64]) -> Vec<f64> {
    matrix.chunks_exact(x.len()).map(|row| dot(row, x)).collect()
}

/// Returns `Mᵀ · x`.
fn transposed_times(matrix: &[f64], x: &[f64]) -> Vec<f64> {
    let mut y = vec![0.0; matrix.len() / x.len()];
    matrix.chunks_exact(y.len()).zip(x).for_each(|(row, x)| add(&mut y, *x, row));
    y
}

fn inverse_norm(x: &[f64]) -> f64 {
    (dot(x, x) + 1e-6).sqrt().recip()
}

/// Adds the gradient of `x` to `dx`, given that of `factor · x / ‖x‖`.
fn add_norm_gradient(dx: &mut [f64], factor: f64, x: &[f64], dy: &[f64]) {
    let inverse = inverse_norm(x);
    add(dx, factor * inverse, dy);
    add(dx, -factor * inverse.powi(3) * dot(x, dy), x);
}

/// A head of the delta rule or of a state space.
struct Head {
    /// Columns of the first input where `q`, `k` and `v` start, or `C`, `B` and `x`.
    at: [usize; 3],
    /// `C`, `B` and `x` as they are; `q` and `k` after their norms.
    q: Vec<f64>,
    k: Vec<f64>,
    v: Vec<f64>,
    /// `−exp(A_log)`.
    rate: f64,
    /// The softplus within its limits, and its derivative.
    step: f64,
    step_slope: f64,
    decay: f64,
}

impl Token<'_> {
    fn head(&self, index: usize, at: [usize; 3], dims: [usize; 2], [min, max]: [f64; 2]) -> Head {
        let part = |at: usize, width: usize| self.inputs[0][at..][..width].to_vec();
        let (q, k, v) = (part(at[0], dims[0]), part(at[1], dims[0]), part(at[2], dims[1]));
        let raw = self.inputs[1][index] + self.parameters[1][index];
        let (rate, step) = (-self.parameters[0][index].exp(), softplus(raw).clamp(min, max));
        let step_slope = if step == softplus(raw) { sigmoid(raw) } else { 0.0 };
        Head { at, q, k, v, rate, step, step_slope, decay: (rate * step).exp() }
    }

    /// Returns the heads; a convolution has none.
    fn heads(&self) -> Vec<Head> {
        match self.kind {
            Recurrence::Convolution { .. } => Vec::new(),
            Recurrence::DeltaRule { key_heads, value_heads, key_dim, value_dim } => {
                let head = |index: usize| {
                    let (q, keys) =
                        (index * key_heads / value_heads * key_dim, key_heads * key_dim);
                    let at = [q, keys + q, 2 * keys + index * value_dim];
                    let head = self.head(index, at, [key_dim, value_dim], [0.0, f64::INFINITY]);
                    let q = scaled(&head.q, inverse_norm(&head.q) / (key_dim as f64).sqrt());
                    Head { q, k: scaled(&head.k, inverse_norm(&head.k)), ..head }
                };
                (0..value_heads).map(head).collect()
            }
            Recurrence::StateSpace { heads, head_dim, groups, state_dim, step_limits } => {
                let head = |index: usize| {
                    let b = heads * head_dim + index * groups / heads * state_dim;
                    let at = [b + groups * state_dim, b, index * head_dim];
                    self.head(index, at, [state_dim, head_dim], step_limits)
                };
                (0..heads).map(head).collect()
            }
        }
    }

    /// Returns the inputs that a convolution reads, oldest first, and its sums before SiLU.
    fn convolve(&self, state: &[f64], kernel: usize, dilation: usize) -> (Vec<f64>, Vec<f64>) {
        let (window, channels) = ([state, self.inputs[0]].concat(), self.inputs[0].len());
        let sum = |c: usize| {
            let term = |j| self.parameters[0][c * kernel + j] * window[j * dilation * channels + c];
            (0..kernel).map(term).sum::<f64>() + self.parameters.get(1).map_or(0.0, |bias| bias[c])
        };
        let sums = (0..channels).map(sum).collect();
        (window, sums)
    }

    /// Updates `state` and returns the output.
    pub(super) fn step(&self, state: &mut [f64]) -> Vec<f64> {
        if let Recurrence::Convolution { channels, kernel, dilation, silu } = self.kind {
            let (window, sums) = self.convolve(state, kernel, dilation);
            state.copy_from_slice(&window[channels..]);
            return sums.into_iter().map(|x| if silu { x * sigmoid(x) } else { x }).collect();
        }
        let mut out = Vec::new();
        for (index, Head { q, k, v, step, decay, .. }) in self.heads().into_iter().enumerate() {
            let state = &mut state[index * k.len() * v.len()..][..k.len() * v.len()];
            state.iter_mut().for_each(|x| *x *= decay);
            if let Recurrence::DeltaRule { .. } = self.kind {
                let mut error = v;
                add(&mut error, -1.0, &transposed_times(state, &k));
                add_outer(state, &k, &scaled(&error, sigmoid(self.inputs[2][index])));
                out.extend(transposed_times(state, &q));
            } else {
                add_outer(state, &k, &scaled(&v, step));
                let mut y = transposed_times(state, &q);
                add(&mut y, self.parameters[2][index], &v);
                out.extend(y);
            }
        }
        out
    }

    /// Adds the gradients of [`Self::step`], given the states before and after it.
    pub(super) fn step_backward(&self, states: [&[f64]; 2], dy: &[f64], mut to: Gradients<'_>) {
        if let Recurrence::Convolution { channels, kernel, dilation, silu } = self.kind {
            let (window, sums) = self.convolve(states[0], kernel, dilation);
            let mut dwindow = [&vec![0.0; channels][..], &*to.state].concat();
            for (c, x) in sums.into_iter().enumerate() {
                let slope = if silu { sigmoid(x) * (1.0 + x * sigmoid(-x)) } else { 1.0 };
                for j in 0..kernel {
                    let (weight, input) = (c * kernel + j, j * dilation * channels + c);
                    dwindow[input] += dy[c] * slope * self.parameters[0][weight];
                    to.parameters[0][weight] += dy[c] * slope * window[input];
                }
                if let Some(dbias) = to.parameters.get_mut(1) {
                    dbias[c] += dy[c] * slope;
                }
            }
            let (dstate, dx) = dwindow.split_at(to.state.len());
            to.state.copy_from_slice(dstate);
            to.inputs[0].copy_from_slice(dx);
        }
        for (index, head) in self.heads().iter().enumerate() {
            let (width, size) = (head.v.len(), head.k.len() * head.v.len());
            let states = states.map(|state| &state[index * size..][..size]);
            self.head_backward(index, head, states, &dy[index * width..][..width], &mut to);
        }
    }

    fn head_backward(
        &self,
        index: usize,
        head: &Head,
        [before, after]: [&[f64]; 2],
        dy: &[f64],
        to: &mut Gradients<'_>,
    ) {
        let Head { at: [q_at, k_at, v_at], q, k, v, .. } = head;
        let dstate = &mut to.state[index * before.len()..][..before.len()];
        let decayed = scaled(before, head.decay);
        add_outer(dstate, q, dy);
        // `u` is the vector that the token writes to the state, as `k · uᵀ`.
        let (dq, du) = (times(after, dy), transposed_times(dstate, k));
        let mut dstep = 0.0;
        if let Recurrence::DeltaRule { key_dim, .. } = self.kind {
            let (beta, mut error) = (sigmoid(self.inputs[2][index]), v.clone());
            add(&mut error, -1.0, &transposed_times(&decayed, k));
            let mut dk = scaled(&times(dstate, &error), beta);
            add(&mut dk, -beta, &times(&decayed, &du));
            add_outer(dstate, k, &scaled(&du, -beta));
            to.inputs[2][index] = dot(&du, &error) * beta * (1.0 - beta);
            add(&mut to.inputs[0][*v_at..], beta, &du);
            for (at, factor, d) in [(*q_at, (key_dim as f64).sqrt().recip(), dq), (*k_at, 1.0, dk)]
            {
                let raw = &self.inputs[0][at..][..key_dim];
                add_norm_gradient(&mut to.inputs[0][at..], factor, raw, &d);
            }
        } else {
            add(&mut to.inputs[0][*q_at..], 1.0, &dq);
            add(&mut to.inputs[0][*k_at..], head.step, &times(dstate, v));
            add(&mut to.inputs[0][*v_at..], head.step, &du);
            add(&mut to.inputs[0][*v_at..], self.parameters[2][index], dy);
            to.parameters[2][index] += dot(dy, v);
            dstep = dot(&du, v);
        }
        let dlog_decay = dot(dstate, &decayed);
        dstate.iter_mut().for_each(|x| *x *= head.decay);
        let draw = (dstep + head.rate * dlog_decay) * head.step_slope;
        to.inputs[1][index] = draw;
        to.parameters[0][index] += dlog_decay * head.rate * head.step;
        to.parameters[1][index] += draw;
    }
}
