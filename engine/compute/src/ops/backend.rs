//! The interface between the model code and the devices that compute its operations.

use std::any::Any;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use fleetune_basics::{Activation, ByteSize, SLAB_ROWS};

use super::cpu_gates::CpuGates;
use super::dropout::add_row_noise;
use super::{DecodeOps, DropoutMask, GateOps, RecurrentOps, RopeDirection, Rotary};
use crate::memory::Counter;
use crate::ops::reduce::parallel_sum_of_squares;
use crate::optim::{Adafactor, Rounding, Step, TensorUpdate};
use crate::quant::Weight;
use crate::tensor::slices::{edit, tensor, view};
use crate::tensor::transpose::scaled_transpose;
use crate::tensor::{DType, Device, Tensor};
use crate::{EngineError, Result};

/// The queries of one example and the keys they attend to: the rows `prefix`, then the rows `k`.
///
/// Query `i` of the span has the position of key `keys() − q.len() + i` and attends to all keys up
/// to that one. Equal ranges give the causal mask of training. A longer `k` gives decoding with a
/// KV cache. With a `prefix` the example shares its first tokens with other examples, whose rows
/// are stored elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// Rows of the query tensor.
    pub q: Range<usize>,
    /// Rows of the key and value tensors that precede `k`; usually empty.
    pub prefix: Range<usize>,
    /// Rows of the key and value tensors; at least as many as `q`.
    pub k: Range<usize>,
}

impl Span {
    /// Returns the span of an example whose keys are those of its own tokens.
    #[must_use]
    pub fn causal(tokens: Range<usize>) -> Self {
        Self { q: tokens.clone(), prefix: 0..0, k: tokens }
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.prefix.len() + self.k.len()
    }

    /// Returns the number of keys before the first query's own key.
    #[must_use]
    pub fn key_offset(&self) -> usize {
        self.keys() - self.q.len()
    }

    /// Iterates over the rows of the keys, in order.
    pub(crate) fn key_rows(&self) -> impl Iterator<Item = usize> {
        self.prefix.clone().chain(self.k.clone())
    }
}

/// Heads, examples and score settings of an attention operation.
#[derive(Clone, Debug)]
pub struct AttentionShape<'a> {
    /// Query heads.
    pub heads: usize,
    /// Key and value heads; divides `heads` (grouped-query attention, arXiv 2305.13245).
    pub kv_heads: usize,
    /// Width of one head.
    pub head_dim: usize,
    /// Examples; a query attends only to keys of its own span.
    pub spans: &'a [Span],
    /// Largest number of keys a query attends to, its own included (arXiv 2004.05150); `None` for
    /// all keys up to its own.
    pub window: Option<usize>,
    /// Factor applied to `q · k`.
    pub scale: f64,
    /// `c` of the soft cap `c · tanh(score / c)` applied to scaled scores (Gemma 2, arXiv
    /// 2408.00118), if any.
    pub soft_cap: Option<f64>,
    /// Further limits the keys: u32 `[Tq, words]` on the device. A query attends to key `j` of its
    /// span only if bit `j % 32` of word `j / 32` of its row is set. It must keep at least one key.
    pub mask: Option<&'a Tensor>,
}

/// A low-rank term to add to the result of a GEMM, with a small `r`.
#[derive(Clone, Copy, Debug)]
pub struct LowRank<'a> {
    /// `[T, r]`, in the dtype of activations.
    pub c: &'a Tensor,
    /// The factor of `c`, f32, in the orientation of the weight: `[out, r]` in [`Backend::linear`],
    /// which adds `scale · c · mᵀ`, and `[r, in]` in [`Backend::linear_dx`], which adds
    /// `scale · c · m`.
    pub m: &'a Tensor,
    pub scale: f64,
}

impl LowRank<'_> {
    /// Returns `scale · mᵀ`, contiguous, on the CPU.
    pub(crate) fn transposed(&self) -> Result<Tensor> {
        scaled_transpose(&self.m.contiguous()?, self.scale as f32)
    }

    /// Returns `scale · m`.
    pub(crate) fn scaled(&self) -> Result<Tensor> {
        if self.scale == 1.0 { Ok(self.m.clone()) } else { self.m * self.scale }
    }
}

/// Destination of the result of a GEMM.
#[derive(Debug)]
pub enum Output {
    /// A new tensor in the dtype of activations.
    New,
    /// A new f32 tensor.
    F32,
    /// This f32 tensor: the result is added to it in place, and it is returned.
    Accumulate(Tensor),
}

/// Returns the destination that adds a result to a copy of the residual stream (f32), which stays as it is.
///
/// # Errors
/// If the device fails.
pub fn onto_copy(ops: &(impl Backend + ?Sized), residual: &Tensor) -> Result<Output> {
    ops.copy_residual(residual).map(Output::Accumulate)
}

/// The operations a model is built from. `T` is the number of tokens, `H` the hidden size, `F` the
/// MLP width.
///
/// # Errors
/// Every method fails if a tensor is not contiguous or has another shape or dtype than stated, or
/// if the device fails. The dtype is f32, for activations [`Backend::activations`].
pub trait Backend: Debug + Send + Sync {
    /// Returns the dtype of activations between layers: f32 or bf16. The residual stream, `rstd` of
    /// norms, log-sum-exps, logits and gradients of trainable parameters are always f32.
    fn activations(&self) -> DType {
        DType::F32
    }

    /// Returns the device that stores the tensors.
    fn device(&self) -> Device {
        Device::Cpu
    }

    /// Returns the counter of the memory taken by tensors; `None` if they are on the heap.
    fn counter(&self) -> Option<Arc<dyn Counter>> {
        None
    }

    /// Returns the name of the device, such as `NVIDIA GeForce RTX 3080` or `CPU`.
    fn device_name(&self) -> &str {
        "CPU"
    }

    /// Reserves `bytes` of the device for this process, the driver's own memory included. Later
    /// allocations beyond it fail.
    fn reserve(&self, _bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Allocates `bytes` of the device in one piece, the driver's own memory included. Unlike with
    /// [`Self::reserve`], later allocations may go beyond it.
    fn preallocate(&self, _bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Returns the memory of a GPU that no process uses; `None` for the CPU.
    fn free_memory(&self) -> Result<Option<ByteSize>> {
        Ok(None)
    }

    /// Returns the operations of batched decoding on this device.
    fn decoding(&self) -> &dyn DecodeOps;

    /// Returns the operations of mixtures of experts on this device.
    fn experts(&self) -> &dyn super::ExpertOps;

    /// Returns the operations of layers with a state on this device.
    fn recurrent(&self) -> &dyn RecurrentOps;

    /// Returns the operations of gates and attention sinks on this device.
    fn gates(&self) -> &dyn GateOps {
        &CpuGates
    }

    /// Converts `weight`, stored on the CPU, to the form this backend multiplies by, on its device.
    fn on_device(&self, weight: &Weight) -> Result<Weight> {
        Ok(weight.clone())
    }

    /// Converts `x` to the dtype of activations, for callers that multiply it several times.
    fn as_activation(&self, x: &Tensor) -> Result<Tensor> {
        x.to_dtype(self.activations())
    }

    /// Returns a copy of the residual stream that can be modified in place.
    fn copy_residual(&self, x: &Tensor) -> Result<Tensor> {
        x.copy()
    }

    /// Stores or adds `y`, the result of a GEMM, as `output` requires.
    fn write_output(&self, y: Tensor, output: Output) -> Result<Tensor> {
        match output {
            Output::New => self.as_activation(&y),
            Output::F32 => y.to_dtype(DType::F32),
            Output::Accumulate(sum) => {
                self.add(&sum, &y)?;
                Ok(sum)
            }
        }
    }

    /// Computes `x · wᵀ + low`: `[T, in]` and `[out, in]` give `[T, out]`.
    fn linear(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor>;

    /// Computes `residual +` [`Self::linear`] as a new tensor; both are f32 `[T, out]`. The bits are those of
    /// adding to a copy of `residual`, which a GPU need not make.
    fn linear_onto(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        residual: &Tensor,
    ) -> Result<Tensor> {
        self.linear(x, w, low, onto_copy(self, residual)?)
    }

    /// Computes the gradient of [`Self::linear`] for its input: `dy · w + low`; `[T, out]` and
    /// `[out, in]` give `[T, in]`.
    fn linear_dx(
        &self,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor>;

    /// Computes `x · wᵀ`: `[T, in]` and `[out, in]` give `[T, out]`.
    fn project(&self, x: &Tensor, w: &Tensor) -> Result<Tensor> {
        self.linear(x, &Weight::F32(w.clone()), None, Output::New)
    }

    /// Computes the gradient of [`Self::project`] for its input: `dy · w`; `[T, out]` and
    /// `[out, in]` give `[T, in]`.
    fn project_dx(&self, dy: &Tensor, w: &Tensor) -> Result<Tensor> {
        self.linear_dx(dy, &Weight::F32(w.clone()), None, Output::New)
    }

    /// Computes `scale` times [`Self::project_dx`].
    fn project_dx_scaled(&self, dy: &Tensor, w: &Tensor, scale: f64) -> Result<Tensor> {
        self.project_dx(dy, &(w * scale)?)
    }

    /// Computes the gradient of [`Self::project`] for its weight: `dyᵀ · x`; `[T, out]` and
    /// `[T, in]` give `[out, in]`. `dy` may be a column slice of a wider tensor.
    fn project_dw(&self, dy: &Tensor, x: &Tensor) -> Result<Tensor>;

    /// Computes `scale` times [`Self::project_dw`].
    fn project_dw_scaled(&self, dy: &Tensor, x: &Tensor, scale: f64) -> Result<Tensor> {
        self.project_dw(dy, x)? * scale
    }

    /// Adds `dyᵀ · x` to `sum` in place, see [`Self::project_dw`]. Temporary memory is at most
    /// [`SLAB_ROWS`] rows.
    fn add_project_dw(&self, sum: &Tensor, dy: &Tensor, x: &Tensor) -> Result<()> {
        let rows = sum.dim(0)?;
        for from in (0..rows).step_by(SLAB_ROWS) {
            let slab = SLAB_ROWS.min(rows - from);
            let part = self.project_dw(&dy.narrow(1, from, slab)?, x)?;
            self.add(&sum.narrow(0, from, slab)?, &part)?;
        }
        Ok(())
    }

    /// Computes [`Self::project`] of one input and several small weights, all as wide as the input.
    /// On a GPU the results are column slices of one tensor, which its GEMMs accept.
    fn project_each(&self, x: &Tensor, ws: &[&Tensor]) -> Result<Vec<Tensor>> {
        ws.iter().map(|w| self.project(x, w)).collect()
    }

    /// Computes [`Self::project_dw`] of one input and several narrow `dys`.
    fn project_dw_each(&self, dys: &[&Tensor], x: &Tensor) -> Result<Vec<Tensor>> {
        dys.iter().map(|dy| self.project_dw(dy, x)).collect()
    }

    /// Computes `y += c · m` in place: `[T, n]`, `[T, r]`, `[r, n]` with a small `r`.
    fn add_low_rank(&self, y: &Tensor, c: &Tensor, m: &Tensor) -> Result<()>;

    /// Computes `sum += term` in place; both have the same shape.
    fn add(&self, sum: &Tensor, term: &Tensor) -> Result<()>;

    /// Computes `y[t, :] += bias` in place.
    fn add_bias(&self, y: &Tensor, bias: &Tensor) -> Result<()>;

    /// Computes the gradient of [`Self::add_bias`] for the bias: the sum of all rows, `[n]`.
    fn sum_rows(&self, dy: &Tensor) -> Result<Tensor>;

    /// Computes `y[t, :] *= factor` in place; `factor` has `n` elements. Also the gradient for `y`.
    fn scale(&self, y: &Tensor, factor: &Tensor) -> Result<()>;

    /// Computes the gradient of [`Self::scale`] for the factor: `Σ_t dy[t, :] · y[t, :]`, `[n]`.
    fn dot_rows(&self, dy: &Tensor, y: &Tensor) -> Result<Tensor>;

    /// Returns `‖w + scaling · b · A‖` of each row and its inverse, or 0 for a row of zeros (DoRA, arXiv
    /// 2402.09353), both f32 `[out]`. `squares` is `‖w‖²` in f64. `b` is `[out, r]`, `across` is
    /// `A · wᵀ` (`[r, out]`) and `within` is `b · A · Aᵀ` (`[out, r]`), all f32.
    fn dora_norms(
        &self,
        squares: &Tensor,
        [b, across, within]: [&Tensor; 3],
        scaling: f64,
    ) -> Result<[Tensor; 2]> {
        let (rows, rank) = b.dims2()?;
        let squares: Vec<f64> = squares.to_vec1()?;
        let (b, across, within) = (view(b)?, view(across)?, view(within)?);
        let norm = |(row, square): (usize, &f64)| {
            let (mut first, mut second) = (0.0, 0.0);
            for k in 0..rank {
                let factor = f64::from(b[row * rank + k]);
                first += factor * f64::from(across[k * rows + row]);
                second += factor * f64::from(within[row * rank + k]);
            }
            let square = square + 2.0 * scaling * first + scaling * scaling * second;
            square.max(0.0).sqrt()
        };
        let norms: Vec<f64> = squares.iter().enumerate().map(norm).collect();
        let inverse = |norm: &f64| if *norm > 0.0 { (1.0 / norm) as f32 } else { 0.0 };
        let inverses = norms.iter().map(inverse).collect();
        let norms = norms.iter().map(|norm| *norm as f32).collect();
        Ok([tensor(norms, &[rows])?, tensor(inverses, &[rows])?])
    }

    /// Computes `Σ x²` over all elements of all `tensors`, f32 of any shape. The sum is in f64 and in
    /// a fixed order, so it is reproducible.
    fn sum_of_squares(&self, tensors: &[&Tensor]) -> Result<f64> {
        tensors.iter().map(|tensor| Ok(parallel_sum_of_squares(&view(tensor)?))).sum()
    }

    /// Sets the elements of `x` (`[T, n]`) that the mask drops to 0 and scales up the others, so
    /// that the mean is preserved. Also computes the gradient, from `dy`.
    fn dropout(&self, x: &Tensor, mask: &DropoutMask) -> Result<Tensor>;

    /// Adds noise to `x` (`[T, n]`) that is uniform within ±`reach[t]` for row `t`. It is drawn from
    /// ChaCha12 with `key`, one word per element.
    fn add_noise(&self, x: &Tensor, key: [u8; 32], reach: &[f32]) -> Result<()> {
        let width = x.dim(1)?;
        edit(x, |elements| {
            for (row, (elements, reach)) in elements.chunks_exact_mut(width).zip(reach).enumerate()
            {
                add_row_noise(elements, key, row, *reach);
            }
        })
    }

    /// Returns the rows `ids` of `table` (`[V, H]`, f32 or bf16): `[ids, H]`, f32.
    fn gather(&self, table: &Tensor, ids: &[u32]) -> Result<Tensor>;

    /// Returns the rows `ids` of a weight that may be quantised: `[ids, in]`.
    fn embedding(&self, table: &Weight, ids: &[u32]) -> Result<Tensor> {
        match table {
            Weight::F32(table) => self.gather(table, ids),
            Weight::Quantized(matrix) => match matrix.storage().as_tensor() {
                Some(table) => self.gather(table, ids),
                None => matrix.gather(ids)?.to_device(&self.device()),
            },
        }
    }

    /// Computes the gradient of [`Self::gather`]: `dtable[ids[i], :] += dy[i, :]` in place.
    fn scatter_add(&self, dtable: &Tensor, ids: &[u32], dy: &Tensor) -> Result<()>;

    /// Computes `y = x · rstd · weight` with `rstd = 1 / √(mean(x²) + eps)` (arXiv 1910.07467). `y`
    /// has the shape of `x`, `rstd` is `[T]`.
    fn rms_norm(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<(Tensor, Tensor)>;

    /// Computes the gradients of [`Self::rms_norm`]. **Adds** the gradient of the input to `dx` in
    /// place, because every norm is parallel to a residual connection. Returns `Σ dy · x · rstd`
    /// (`[H]`) if `dweight` is set.
    fn rms_norm_backward(
        &self,
        dy: &Tensor,
        x: &Tensor,
        weight: &Tensor,
        rstd: &Tensor,
        dx: &Tensor,
        dweight: bool,
    ) -> Result<Option<Tensor>>;

    /// Rotates each head of `x` (`[T, heads · head_dim]`), or its first elements, by the angles of
    /// its token, in place. [`RopeDirection::Inverse`] computes the gradient. Pairs are formed as in
    /// `rotate_half` of Hugging Face (arXiv 2104.09864).
    fn rotate(&self, x: &Tensor, rotary: &Rotary, direction: RopeDirection) -> Result<()>;

    /// Computes `activation(gate) · up` (arXiv 2002.05202), all `[T, F]`.
    fn gated(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor>;

    /// Computes the gradients of [`Self::gated`] for `gate` and `up`.
    fn gated_backward(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: &Tensor,
    ) -> Result<(Tensor, Tensor)>;

    /// Computes [`Self::gated_backward`] with the same bits. A GPU writes the gradient of `up` over `dy`,
    /// which has the dtype of activations.
    fn gated_backward_in_place(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: Tensor,
    ) -> Result<(Tensor, Tensor)> {
        self.gated_backward(activation, gate, up, &dy)
    }

    /// Computes the backward pass of a [`Self::linear`] whose input is [`Self::gated`]. Returns the gradients of
    /// `gate` and `up`, and that input, all `[T, F]`, with the bits of the single operations. A GPU needs one
    /// pass over these tensors, and writes the input over `up`.
    fn gated_linear_dx(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: Tensor,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
    ) -> Result<[Tensor; 3]> {
        let (dgate, dup) =
            self.gated_backward(activation, gate, &up, &self.linear_dx(dy, w, low, Output::New)?)?;
        Ok([dgate, dup, self.gated(activation, gate, &up)?])
    }

    /// Computes `x = cap · tanh(x / cap)` in place.
    fn soft_cap(&self, x: &Tensor, cap: f64) -> Result<()>;

    /// Computes the gradient of [`Self::soft_cap`] in place in `dy`; `y` is the output of the
    /// forward pass.
    fn soft_cap_backward(&self, dy: &Tensor, y: &Tensor, cap: f64) -> Result<()>;

    /// Computes causal softmax attention inside each span and window. Returns the output
    /// `[Tq, heads · head_dim]` and the log-sum-exp of each row of scores, `[Tq, heads]`, which is
    /// all the backward pass needs (FlashAttention-2, arXiv 2307.08691). Scores exist for one tile
    /// of queries at a time. Scores outside the window of all queries of a tile are not computed.
    fn attention(
        &self,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor)>;

    /// Computes the gradients of [`Self::attention`] for `q`, `k` and `v`; `out` and `lse` are the
    /// results of the forward pass.
    #[expect(
        clippy::too_many_arguments,
        reason = "the tensors of one operation, named as in the paper"
    )]
    fn attention_backward(
        &self,
        dout: &Tensor,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor, Tensor)>;

    /// Returns the sum over rows of `−log softmax(logits)[target]` in nats; `logits` is
    /// `[rows, V]`. With label smoothing ε > 0 the loss of a row is `(1 − ε)` times this plus ε
    /// times the mean of `−log softmax(logits)`.
    fn cross_entropy(&self, logits: &Tensor, targets: &[u32], smoothing: f64) -> Result<f64>;

    /// Returns the result of [`Self::cross_entropy`] and overwrites `logits` with `scale` times its
    /// gradient, so that both never exist at the same time.
    fn cross_entropy_backward(
        &self,
        logits: &Tensor,
        targets: &[u32],
        smoothing: f64,
        scale: f64,
    ) -> Result<f64>;

    /// Returns `log softmax(logits)[target]` of each row in nats; `logits` is `[rows, V]`.
    fn log_probs(&self, logits: &Tensor, targets: &[u32]) -> Result<Vec<f64>>;

    /// Computes the gradient of [`Self::log_probs`]: overwrites `logits` with
    /// `dlogp · (1[target] − softmax(logits))` of each row.
    fn log_probs_backward(&self, logits: &Tensor, targets: &[u32], dlogps: &[f64]) -> Result<()>;

    /// Returns `ln Σ_v softmax(logits)[v]²` of each row: the log-probability, in nats, that two
    /// independent samples are equal.
    fn log_collisions(&self, logits: &Tensor) -> Result<Vec<f64>>;

    /// Returns the entropy of `softmax(logits)` of each row, in nats.
    fn entropies(&self, logits: &Tensor) -> Result<Vec<f64>>;

    /// Computes the gradient of [`Self::entropies`]: overwrites `logits` with
    /// `−dentropy · p · (ln p + entropy)` of each row.
    fn entropies_backward(&self, logits: &Tensor, dentropies: &[f64]) -> Result<()>;

    /// Runs one step of an optimizer for all `tensors`, which have the same kind of rule. On the CPU
    /// [`optim::update`](crate::optim::ElementRule::update) does the same for one tensor.
    fn update(&self, _tensors: &[TensorUpdate]) -> Result<()> {
        Err(EngineError::internal("optimizer steps on the CPU have moments in its memory"))
    }

    /// Runs one step of Adafactor for `values` (f32 or bf16 of any shape) with f32 `grads`.
    fn adafactor(
        &self,
        step: &Step,
        rounding: Rounding,
        values: &Tensor,
        grads: &Tensor,
        moment: &Adafactor,
    ) -> Result<()> {
        moment.update(step, rounding, values, grads)
    }

    /// Returns this backend for a downcast, if it has kernels that are no methods of this trait.
    fn as_any(&self) -> Option<&dyn Any> {
        None
    }
}
