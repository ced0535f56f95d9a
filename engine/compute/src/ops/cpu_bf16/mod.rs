//! CPU backend with activations and GEMM inputs in bf16 and all sums in f32, like autocast on a
//! GPU.
//!
//! GEMMs multiply bf16 and add in f32, with bf16 instructions if the CPU has them. Quantised
//! weights are dequantised into the layout the GEMM reads. The other operations are those of
//! [`F32Cpu`] on bf16 values.

pub(super) mod attention;
mod experts;
mod gemm;
mod kernel;
mod outer;
mod pack;
mod panels;

use crate::tensor::{DType, Tensor};
use fleetune_basics::{Activation, SLAB_ROWS};
use half::bf16;
use parking_lot::Mutex;

use self::gemm::{Left, Right, Scratch, multiply};
use super::cpu_f32::{GEMM_TOKENS_MIN, norm, rope, rows};
use super::cpu_math::gated;
use super::{
    AttentionShape, Backend, CpuDecode, DecodeOps, DropoutMask, F32Cpu, LowRank, Output,
    RopeDirection, Rotary,
};
use crate::Result;
use crate::quant::{Elements, Weight, WeightView};
use crate::tensor::element::{Element, dispatch_dtype};
use crate::tensor::parallel::zip_chunks;
use crate::tensor::slices::{
    allocate_with, downcast, edit_as, parallel_copy, tensor, upcast, view, view_as,
};
use crate::tensor::transpose::scaled_transpose;

/// The CPU backend with bf16 activations.
#[derive(Debug, Default)]
pub struct Bf16Cpu {
    /// Buffers of the last GEMM, for the next one.
    scratch: Mutex<Option<Scratch>>,
}

/// Returns whether bf16 GEMMs use Intel AMX tiles. The CPU must have them, and the system must let
/// this process use them.
#[must_use]
pub fn has_amx() -> bool {
    kernel::has_amx()
}

fn to_bf16(x: &Tensor) -> Result<Tensor> {
    if x.dtype() == DType::BF16 {
        return x.contiguous();
    }
    let x = x.contiguous()?;
    let elements = view(&x)?;
    let (out, ()) = allocate_with(elements.len(), |out| zip_chunks(out, &elements, downcast));
    tensor::<bf16>(out, x.dims())
}

/// Converts `x` to bf16 and pads its rows with zeros to a multiple of [`kernel::depth_step`].
fn padded(x: &Tensor) -> Result<Tensor> {
    let (tokens, width) = x.dims2()?;
    let depth = width.next_multiple_of(kernel::depth_step());
    let x = to_bf16(x)?;
    if depth == width {
        return Ok(x);
    }
    let elements = view_as::<bf16>(&x)?;
    let (out, ()) = allocate_with(tokens * depth, |out| {
        for (to, row) in out.chunks_exact_mut(depth).zip(elements.chunks_exact(width)) {
            to[..width].copy_from_slice(row);
            to[width..].fill(bf16::ZERO);
        }
    });
    tensor::<bf16>(out, &[tokens, depth])
}

fn to_f32(x: &Tensor) -> Result<Tensor> {
    if x.dtype() == DType::F32 {
        return Ok(x.clone());
    }
    let x = x.contiguous()?;
    let elements = view_as::<bf16>(&x)?;
    let (out, ()) = allocate_with(elements.len(), |out| zip_chunks(out, &elements, upcast));
    tensor::<f32>(out, x.dims())
}

/// Orientation of a weight in a GEMM.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WeightOrientation {
    /// `x · wᵀ`.
    Forward,
    /// `dy · w`.
    Inverse,
}

/// Returns the result of a GEMM as a new tensor.
fn into_tensor<N: Element>(
    scratch: &mut Scratch,
    (tokens, columns): (usize, usize),
    main: (Left<'_>, Right<Elements<'_>>),
    low: Option<(Left<'_>, &[f32])>,
) -> Result<Tensor> {
    let multiply = |out: &mut [N]| multiply(scratch, out, columns, main, low, false);
    let (out, done) = allocate_with(tokens * columns, multiply);
    done?;
    tensor(out, &[tokens, columns])
}

impl Bf16Cpu {
    /// Calls `multiply` with the buffers of an earlier GEMM, if no other GEMM uses them. No lock is
    /// held meanwhile, because GEMMs run parallel loops.
    fn with_scratch<T>(&self, multiply: impl FnOnce(&mut Scratch) -> T) -> T {
        let mut scratch = self.scratch.lock().take().unwrap_or_default();
        let result = multiply(&mut scratch);
        *self.scratch.lock() = Some(scratch);
        result
    }

    fn gemm(
        &self,
        way: WeightOrientation,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        let (tokens, depth) = x.dims2()?;
        let columns = w.dims()[if way == WeightOrientation::Forward { 0 } else { 1 }];
        if tokens < GEMM_TOKENS_MIN || depth % 2 == 1 {
            let (x, c) = (to_f32(x)?, low.map(|low| to_f32(low.c)).transpose()?);
            let low = low.zip(c.as_ref()).map(|(low, c)| LowRank { c, ..low });
            let y = match way {
                WeightOrientation::Forward => F32Cpu.linear(&x, w, low, Output::F32)?,
                WeightOrientation::Inverse => F32Cpu.linear_dx(&x, w, low, Output::F32)?,
            };
            return self.write_output(y, output);
        }
        let x = to_bf16(x)?;
        let x = view_as::<bf16>(&x)?;
        let left = Left { elements: &x, depth };
        let c = low.map(|low| padded(low.c)).transpose()?;
        let c = c.as_ref().map(view_as::<bf16>).transpose()?;
        // `[r, columns]`, row-major.
        let m = low.map(|low| match way {
            WeightOrientation::Forward => low.transposed(),
            WeightOrientation::Inverse => low.scaled(),
        });
        let m = m.transpose()?;
        let m = m.as_ref().map(view).transpose()?;
        let low = c.as_deref().zip(m.as_deref());
        let low = low.map(|(c, m)| (Left { elements: c, depth: c.len() / tokens }, m));
        let weight = WeightView::new(w)?;
        let matrix = weight.elements();
        let right = match way {
            WeightOrientation::Forward => Right::Columns(matrix),
            WeightOrientation::Inverse => Right::Rows(matrix),
        };
        self.with_scratch(|scratch| match output {
            Output::New => into_tensor::<bf16>(scratch, (tokens, columns), (left, right), low),
            Output::F32 => into_tensor::<f32>(scratch, (tokens, columns), (left, right), low),
            Output::Accumulate(sum) => {
                let mut done = Ok(());
                edit_as(&sum, |out: &mut [f32]| {
                    done = multiply(scratch, out, columns, (left, right), low, true);
                })?;
                done.map(|()| sum)
            }
        })
    }
}

impl Bf16Cpu {
    /// Computes `[a|b|…]ᵀ · x` of matrices with `T` rows; the result is in row-major order.
    fn matmul_transposed(&self, few: &[&Tensor], x: &Tensor) -> Result<Vec<f32>> {
        let (tokens, columns) = x.dims2()?;
        // An odd number of tokens is padded with a token of zeros, as in the packed factor.
        let depth = tokens.next_multiple_of(2);
        let rows = few.iter().map(|few| few.dim(1)).sum::<Result<usize>>()?;
        let mut transposed = Vec::with_capacity(rows * depth);
        for few in few {
            let width = few.dim(1)?;
            let few = to_bf16(few)?;
            let few = view_as::<bf16>(&few)?;
            let transpose =
                |out: &mut [bf16]| pack::transposed(out, &few, (width, 0..width), depth);
            transposed.append(&mut allocate_with(width * depth, transpose).0);
        }
        let x = to_bf16(x)?;
        let x = view_as::<bf16>(&x)?;
        let left = Left { elements: &transposed, depth };
        if rows <= outer::ROWS_MAX {
            return Ok(outer::outer(left, &x, columns));
        }
        let (out, done) =
            allocate_with(rows * columns, |out| self.matmul(out, left, &x, columns, false));
        done.map(|()| out)
    }

    /// Computes `left · right`; `right` is given as rows of `columns` elements.
    fn matmul(
        &self,
        out: &mut [f32],
        left: Left<'_>,
        right: &[bf16],
        columns: usize,
        add: bool,
    ) -> Result<()> {
        let right = Right::Rows(Elements::Bf16(right));
        self.with_scratch(|scratch| multiply(scratch, out, columns, (left, right), None, add))
    }
}

impl Backend for Bf16Cpu {
    fn decoding(&self) -> &dyn DecodeOps {
        CpuDecode::shared()
    }

    fn activations(&self) -> DType {
        DType::BF16
    }

    fn as_activation(&self, x: &Tensor) -> Result<Tensor> {
        to_bf16(x)
    }

    fn copy_residual(&self, x: &Tensor) -> Result<Tensor> {
        parallel_copy(x)
    }

    fn recurrent(&self) -> &dyn super::RecurrentOps {
        &super::cpu_recurrent::CpuRecurrent
    }

    fn experts(&self) -> &dyn super::ExpertOps {
        &super::cpu_experts::CpuExperts::<experts::Bf16Products>::OPS
    }

    fn linear(
        &self,
        x: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        self.gemm(WeightOrientation::Forward, x, w, low, output)
    }

    fn linear_dx(
        &self,
        dy: &Tensor,
        w: &Weight,
        low: Option<LowRank<'_>>,
        output: Output,
    ) -> Result<Tensor> {
        self.gemm(WeightOrientation::Inverse, dy, w, low, output)
    }

    /// Transposes the narrower factor, and also the result if that factor is `x`.
    fn project_dw(&self, dy: &Tensor, x: &Tensor) -> Result<Tensor> {
        let ((_, outs), (_, ins)) = (dy.dims2()?, x.dims2()?);
        if outs <= ins {
            return tensor(self.matmul_transposed(&[dy], x)?, &[outs, ins]);
        }
        let transposed = tensor(self.matmul_transposed(&[x], dy)?, &[ins, outs])?;
        scaled_transpose(&transposed, 1.0)
    }

    /// Processes [`SLAB_ROWS`] rows of the sum at a time, so that their part of `dyᵀ` is small.
    fn add_project_dw(&self, sum: &Tensor, dy: &Tensor, x: &Tensor) -> Result<()> {
        let ((tokens, outs), (_, ins)) = (dy.dims2()?, x.dims2()?);
        let depth = tokens.next_multiple_of(2);
        let (dy, x) = (to_bf16(dy)?, to_bf16(x)?);
        let (dy, x) = (view_as::<bf16>(&dy)?, view_as::<bf16>(&x)?);
        let mut done = Ok(());
        edit_as(sum, |sum: &mut [f32]| {
            let slabs = sum.chunks_mut(SLAB_ROWS * ins.max(1)).enumerate();
            done = slabs.map(|(slab, sum)| (slab * SLAB_ROWS, sum)).try_for_each(|(from, sum)| {
                let rows = from..(from + SLAB_ROWS).min(outs);
                let count = rows.len() * depth;
                let transpose = |out: &mut [bf16]| pack::transposed(out, &dy, (outs, rows), depth);
                let (transposed, ()) = allocate_with(count, transpose);
                self.matmul(sum, Left { elements: &transposed, depth }, &x, ins, true)
            });
        })?;
        done
    }

    fn project_each(&self, x: &Tensor, ws: &[&Tensor]) -> Result<Vec<Tensor>> {
        if let [w] = ws {
            return Ok(vec![self.project(x, w)?]);
        }
        let all = self.project(x, &Tensor::cat(ws, 0)?)?;
        let (tokens, columns) = all.dims2()?;
        let all = view_as::<bf16>(&all)?;
        let mut from = 0;
        let mut cut = |w: &&Tensor| {
            let width = w.dim(0)?;
            from += width;
            let places = (0..tokens).map(|t| t * columns + from - width);
            tensor(pack::gather(&all, width, places), &[tokens, width])
        };
        ws.iter().map(&mut cut).collect()
    }

    fn project_dw_each(&self, dys: &[&Tensor], x: &Tensor) -> Result<Vec<Tensor>> {
        let ins = x.dim(1)?;
        let mut all = self.matmul_transposed(dys, x)?;
        let mut cut = |dy: &&Tensor| {
            let outs = dy.dim(1)?;
            let rest = all.split_off(outs * ins);
            tensor(std::mem::replace(&mut all, rest), &[outs, ins])
        };
        dys.iter().map(&mut cut).collect()
    }

    fn add_low_rank(&self, y: &Tensor, c: &Tensor, m: &Tensor) -> Result<()> {
        let c = to_f32(c)?;
        dispatch_dtype!(y, N => rows::add_low_rank::<N>(y, &c, m))
    }

    fn add(&self, sum: &Tensor, term: &Tensor) -> Result<()> {
        dispatch_dtype!(sum, N => dispatch_dtype!(term, M => rows::add::<N, M>(sum, term)))
    }

    fn add_bias(&self, y: &Tensor, bias: &Tensor) -> Result<()> {
        dispatch_dtype!(y, N => rows::add_bias::<N>(y, bias))
    }

    fn sum_rows(&self, dy: &Tensor) -> Result<Tensor> {
        dispatch_dtype!(dy, N => rows::sum::<N>(dy))
    }

    fn scale(&self, y: &Tensor, factor: &Tensor) -> Result<()> {
        dispatch_dtype!(y, N => rows::scale::<N>(y, factor))
    }

    fn dot_rows(&self, dy: &Tensor, y: &Tensor) -> Result<Tensor> {
        dispatch_dtype!(dy, N => dispatch_dtype!(y, M => rows::dot_rows::<N, M>(dy, y)))
    }

    fn dropout(&self, x: &Tensor, mask: &DropoutMask) -> Result<Tensor> {
        dispatch_dtype!(x, N => rows::dropout::<N>(x, mask))
    }

    fn gather(&self, table: &Tensor, ids: &[u32]) -> Result<Tensor> {
        F32Cpu.gather(table, ids)
    }

    fn scatter_add(&self, dtable: &Tensor, ids: &[u32], dy: &Tensor) -> Result<()> {
        F32Cpu.scatter_add(dtable, ids, dy)
    }

    fn rms_norm(&self, x: &Tensor, weight: &Tensor, eps: f64) -> Result<(Tensor, Tensor)> {
        dispatch_dtype!(x, N => norm::forward::<N, bf16>(x, weight, eps))
    }

    fn rms_norm_backward(
        &self,
        dy: &Tensor,
        x: &Tensor,
        weight: &Tensor,
        rstd: &Tensor,
        dx: &Tensor,
        dweight: bool,
    ) -> Result<Option<Tensor>> {
        dispatch_dtype!(dy, Y => dispatch_dtype!(x, X => {
            dispatch_dtype!(dx, D => norm::backward::<Y, X, D>(dy, x, weight, rstd, dx))?;
            dweight.then(|| norm::backward_weight::<Y, X>(dy, x, rstd)).transpose()
        }))
    }

    fn rotate(&self, x: &Tensor, rotary: &Rotary, direction: RopeDirection) -> Result<()> {
        dispatch_dtype!(x, N => rope::rotate::<N>(x, rotary, direction))
    }

    fn gated(&self, activation: Activation, gate: &Tensor, up: &Tensor) -> Result<Tensor> {
        gated::forward::<bf16>(activation, gate, up)
    }

    fn gated_backward(
        &self,
        activation: Activation,
        gate: &Tensor,
        up: &Tensor,
        dy: &Tensor,
    ) -> Result<(Tensor, Tensor)> {
        gated::backward::<bf16>(activation, gate, up, dy)
    }

    fn soft_cap(&self, x: &Tensor, cap: f64) -> Result<()> {
        F32Cpu.soft_cap(x, cap)
    }

    fn soft_cap_backward(&self, dy: &Tensor, y: &Tensor, cap: f64) -> Result<()> {
        F32Cpu.soft_cap_backward(dy, y, cap)
    }

    fn attention(
        &self,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor)> {
        attention::forward(q, k, v, shape, None)
    }

    fn attention_backward(
        &self,
        dout: &Tensor,
        q: &Tensor,
        k: &Tensor,
        v: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        shape: &AttentionShape<'_>,
    ) -> Result<(Tensor, Tensor, Tensor)> {
        attention::backward(dout, (q, k, v), out, lse, shape, None)
    }

    fn cross_entropy(&self, logits: &Tensor, targets: &[u32], smoothing: f64) -> Result<f64> {
        F32Cpu.cross_entropy(logits, targets, smoothing)
    }

    fn cross_entropy_backward(
        &self,
        logits: &Tensor,
        targets: &[u32],
        smoothing: f64,
        scale: f64,
    ) -> Result<f64> {
        F32Cpu.cross_entropy_backward(logits, targets, smoothing, scale)
    }

    fn log_probs(&self, logits: &Tensor, targets: &[u32]) -> Result<Vec<f64>> {
        F32Cpu.log_probs(logits, targets)
    }

    fn log_probs_backward(&self, logits: &Tensor, targets: &[u32], dlogps: &[f64]) -> Result<()> {
        F32Cpu.log_probs_backward(logits, targets, dlogps)
    }

    fn log_collisions(&self, logits: &Tensor) -> Result<Vec<f64>> {
        F32Cpu.log_collisions(logits)
    }

    fn entropies(&self, logits: &Tensor) -> Result<Vec<f64>> {
        F32Cpu.entropies(logits)
    }

    fn entropies_backward(&self, logits: &Tensor, dentropies: &[f64]) -> Result<()> {
        F32Cpu.entropies_backward(logits, dentropies)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::tensor::Device;

    use super::*;
    use crate::quant::{Bf16, FourBit, FourBitKind, QuantizedMatrix, QuantizedStorage};

    fn waves(rows: usize, width: usize, phase: f32) -> Tensor {
        let wave = |i: usize| ((i * i % 1013) as f32 * 0.01 + i as f32 * 0.7 + phase).sin();
        let elements: Vec<f32> =
            (0..rows * width).map(|i| bf16::downcast(wave(i)).upcast()).collect();
        Tensor::from_vec(elements, (rows, width), &Device::Cpu).unwrap()
    }

    /// Returns the largest difference relative to the largest element.
    fn difference(a: &Tensor, b: &Tensor) -> f32 {
        let (a, b) = (to_f32(a).unwrap(), to_f32(b).unwrap());
        assert_eq!(a.dims(), b.dims());
        let (a, b) = (view(&a).unwrap(), view(&b).unwrap());
        let most = crate::quant::absmax(&b);
        a.iter().zip(b.iter()).fold(0.0, |max, (a, b)| f32::max(max, (a - b).abs())) / most
    }

    fn weights(rows: usize, width: usize) -> Vec<Weight> {
        let value = waves(rows, width, 0.2);
        let elements = view(&value).unwrap();
        let packed: [Arc<dyn QuantizedStorage>; 2] = [
            Arc::new(Bf16::encode(&elements)),
            Arc::new(FourBit::encode(&elements, FourBitKind::Nf4, true)),
        ];
        let packed = packed.map(|p| Weight::Quantized(QuantizedMatrix::new(p, width)));
        [Weight::F32(value.clone())].into_iter().chain(packed).collect()
    }

    #[test]
    #[ignore = "slow"]
    fn gemm_matches_the_f32_backend_on_rounded_inputs() {
        let ops = Bf16Cpu::default();
        for (tokens, outs, ins, rank) in
            [(70, 100, 64, 6), (5, 50, 130, 4), (131, 18, 34, 2), (140, 500, 96, 5)]
        {
            let (x, dy) = (waves(tokens, ins, 0.5), waves(tokens, outs, 0.9));
            let (low, dlow) = (waves(tokens, rank, 0.1), waves(tokens, rank, 0.3));
            let (b, a) = (waves(outs, rank, 0.4), waves(rank, ins, 0.6));
            for weight in weights(outs, ins) {
                let rounded = weight.to_f32().unwrap();
                let rounded = Weight::F32(to_f32(&to_bf16(&rounded).unwrap()).unwrap());
                let forward = Some(LowRank { c: &low, m: &b, scale: 0.5 });
                let back = Some(LowRank { c: &dlow, m: &a, scale: 1.0 });
                for (found, expected) in [
                    (
                        ops.linear(&x, &weight, forward, Output::F32),
                        F32Cpu.linear(&x, &rounded, forward, Output::F32),
                    ),
                    (
                        ops.linear_dx(&dy, &weight, back, Output::F32),
                        F32Cpu.linear_dx(&dy, &rounded, back, Output::F32),
                    ),
                ] {
                    let error = difference(&found.unwrap(), &expected.unwrap());
                    assert!(error < 2e-6, "{tokens} {outs} {ins}: {error}");
                }
                let sum = waves(tokens, ins, 2.0);
                let product = F32Cpu.linear_dx(&dy, &rounded, None, Output::F32).unwrap();
                let expected = &sum + product;
                let found = ops.linear_dx(&dy, &weight, None, Output::Accumulate(sum)).unwrap();
                assert!(difference(&found, &expected.unwrap()) < 2e-6);
                let found = ops.linear(&x, &weight, None, Output::New).unwrap();
                assert_eq!(found.dtype(), DType::BF16);
                let expected = F32Cpu.linear(&x, &rounded, None, Output::F32).unwrap();
                assert!(difference(&found, &expected) < 4e-3);
            }
            let found = ops.project_dw(&dy, &x).unwrap();
            assert!(difference(&found, &F32Cpu.project_dw(&dy, &x).unwrap()) < 2e-6);
            let sum = waves(outs, ins, 2.0);
            let expected = (&sum + F32Cpu.project_dw(&dy, &x).unwrap()).unwrap();
            ops.add_project_dw(&sum, &dy, &x).unwrap();
            assert!(difference(&sum, &expected) < 2e-6);
            // A column slice, as in the gradient of an LM head.
            let part = to_bf16(&dy).unwrap().narrow(1, 1, outs - 3).unwrap();
            let found = ops.project_dw(&part, &x).unwrap();
            let expected = F32Cpu.project_dw(&to_f32(&part).unwrap(), &x).unwrap();
            assert!(difference(&found, &expected) < 2e-6);
        }
    }
}
