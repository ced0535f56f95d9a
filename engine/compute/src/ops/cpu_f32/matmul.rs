//! GEMMs that can write to a part of a tensor or add to it. Large ones run in `packed` on x86-64, and
//! the others in the `gemm` crate, which candle's `matmul` also uses.
//!
//! Quantised weights can therefore be multiplied tile by tile, each tile dequantised just before.
//! candle also queries the number of cores from the system for every GEMM, which takes longer than
//! a small GEMM.

use std::sync::OnceLock;

use crate::tensor::Tensor;
use gemm::Parallelism;
use rayon::prelude::*;

use super::strides::Strides;
use super::{GEMM_TOKENS_MIN, rows::dots};
use crate::tensor::parallel;
use crate::tensor::slices::{allocate_with, edit, tensor, view, view_matrix};
use crate::{EngineError, Result};

/// Parallelism of a GEMM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cores {
    All,
    /// For callers that run several GEMMs in parallel.
    One,
}

/// Returns `lhs · rhs`. The matrices may be slices or transposes of other tensors.
pub(super) fn matmul(lhs: &Tensor, rhs: &Tensor, cores: Cores) -> Result<Tensor> {
    let ((m, k), (inner, n)) = (lhs.dims2()?, rhs.dims2()?);
    if k != inner {
        let shapes = (lhs.dims(), rhs.dims());
        return Err(EngineError::internal(format!("a product of {shapes:?}")));
    }
    let ((lhs, lhs_strides), (rhs, rhs_strides)) = (view_matrix(lhs)?, view_matrix(rhs)?);
    let of = |out: &mut [f32]| {
        sgemm(
            (m, n, k),
            (out, Strides::rows_of(n)),
            (&lhs, Strides::of(lhs_strides)),
            (&rhs, Strides::of(rhs_strides)),
            false,
            cores,
        );
    };
    let (out, ()) = allocate_with(m * n, of);
    tensor(out, &[m, n])
}

/// Computes `sum += lhs · rhs`, see [`matmul`]; `sum` is contiguous.
pub(super) fn add_matmul(sum: &Tensor, lhs: &Tensor, rhs: &Tensor) -> Result<()> {
    let ((m, k), (inner, n)) = (lhs.dims2()?, rhs.dims2()?);
    check_shapes(sum, &[m, n], k == inner)?;
    let ((lhs, lhs_strides), (rhs, rhs_strides)) = (view_matrix(lhs)?, view_matrix(rhs)?);
    edit(sum, |sum| {
        sgemm(
            (m, n, k),
            (sum, Strides::rows_of(n)),
            (&lhs, Strides::of(lhs_strides)),
            (&rhs, Strides::of(rhs_strides)),
            true,
            Cores::All,
        );
    })
}

/// Computes `y[:, from..from + rows of w] = x · wᵀ`. For a few tokens it uses dot products, like
/// [`super::rows::project_few`].
pub(super) fn project_into(y: &Tensor, from: usize, x: &Tensor, w: &Tensor) -> Result<()> {
    let ((tokens, inner), (rows, _), (_, width)) = (x.dims2()?, w.dims2()?, y.dims2()?);
    check_shapes(y, &[tokens, width], from + rows <= width)?;
    check_shapes(w, &[rows, inner], true)?;
    let (x, w) = (view(x)?, view(w)?);
    let (x, w) = (&*x, &*w);
    edit(y, |y| {
        if tokens < GEMM_TOKENS_MIN {
            let per_task = parallel::rows_per_task(inner);
            for (x, y) in x.chunks_exact(inner).zip(y.chunks_exact_mut(width)) {
                let y = y[from..from + rows].par_chunks_mut(per_task);
                y.zip(w.par_chunks(per_task * inner)).for_each(|(y, w)| dots(y, x, w));
            }
            return;
        }
        let transposed = Strides { row: 1, column: inner };
        sgemm(
            (tokens, rows, inner),
            (&mut y[from..], Strides::rows_of(width)),
            (x, Strides::rows_of(inner)),
            (w, transposed),
            false,
            Cores::All,
        );
    })
}

/// Computes `dx += dy[:, from..from + rows of w] · w`.
pub(super) fn add_project_dx(dx: &Tensor, dy: &Tensor, from: usize, w: &Tensor) -> Result<()> {
    let ((tokens, width), (rows, inner)) = (dy.dims2()?, w.dims2()?);
    check_shapes(dy, &[tokens, width], from + rows <= width)?;
    check_shapes(dx, &[tokens, inner], true)?;
    let (dy, w) = (view(dy)?, view(w)?);
    let (dy, w) = (&*dy, &*w);
    edit(dx, |dx| {
        sgemm(
            (tokens, inner, rows),
            (dx, Strides::rows_of(inner)),
            (&dy[from..], Strides::rows_of(width)),
            (w, Strides::rows_of(inner)),
            true,
            Cores::All,
        );
    })
}

fn check_shapes(tensor: &Tensor, shape: &[usize], columns: bool) -> Result<()> {
    if columns && tensor.dims() == shape {
        return Ok(());
    }
    let found = tensor.dims();
    Err(EngineError::internal(format!("a tensor of {found:?} in a GEMM that expects {shape:?}")))
}

/// Returns the number of threads candle would use.
fn threads() -> usize {
    static THREADS: OnceLock<usize> = OnceLock::new();
    *THREADS.get_or_init(candle_core::utils::get_num_threads)
}

/// Returns whether a product runs in `packed` rather than in the `gemm` crate.
#[cfg(target_arch = "x86_64")]
fn is_for_packed([m, n, k]: [usize; 3], lhs: Strides) -> bool {
    use crate::isa::Limit;
    let (short, long) = (m.min(n), m.max(n));
    let is_preferred = match Limit::current() {
        // The crate has special kernels for thin results, and is as fast for a transposed left factor
        // with a large result. It adds one or two terms, as for LoRA of that rank, on one thread only.
        Limit::Native => short >= 4 && long > 64 && (lhs.column == 1 || short <= 64),
        // The crate cannot be limited.
        Limit::Avx2 => true,
    };
    is_preferred && short.min(k) > 0
}

/// Computes `out = lhs · rhs` or `out += lhs · rhs` for `[m, k]` and `[k, n]`. The number of
/// threads is that of candle.
pub(super) fn sgemm(
    (m, n, k): (usize, usize, usize),
    (out, out_strides): (&mut [f32], Strides),
    (lhs, lhs_strides): (&[f32], Strides),
    (rhs, rhs_strides): (&[f32], Strides),
    add: bool,
    cores: Cores,
) {
    if k == 0 && !add {
        // `gemm` would write nothing.
        out.fill(0.0);
    }
    assert!(out.len() >= out_strides.extent(m, n));
    assert!(out_strides.column != 1 || m <= 1 || out_strides.row >= n, "the rows overlap");
    assert!(lhs.len() >= lhs_strides.extent(m, k));
    assert!(rhs.len() >= rhs_strides.extent(k, n));
    let threads = if cores == Cores::All { threads() } else { 1 };
    #[cfg(target_arch = "x86_64")]
    if let Some(kernel) = super::packed::Kernel::fastest()
        && out_strides.column == 1
        && is_for_packed([m, n, k], lhs_strides)
    {
        let product = super::packed::Product {
            sizes: [m, n, k],
            out: (out.as_mut_ptr(), out_strides.row),
            lhs: (lhs.as_ptr(), lhs_strides),
            rhs: (rhs.as_ptr(), rhs_strides),
            add,
        };
        #[expect(unsafe_code, reason = "the kernel takes raw pointers")]
        // SAFETY: as below.
        unsafe {
            kernel.multiply(&product, threads);
        }
        return;
    }
    let parallelism = if threads > 1 { Parallelism::Rayon(threads) } else { Parallelism::None };
    #[expect(unsafe_code, reason = "gemm takes raw pointers")]
    // SAFETY: the assertions above check that the matrices are within their slices. `out` is
    // borrowed exclusively, and its rows do not overlap.
    unsafe {
        gemm::gemm(
            m,
            n,
            k,
            out.as_mut_ptr(),
            out_strides.column as isize,
            out_strides.row as isize,
            add,
            lhs.as_ptr(),
            lhs_strides.column as isize,
            lhs_strides.row as isize,
            rhs.as_ptr(),
            rhs_strides.column as isize,
            rhs_strides.row as isize,
            if add { 1.0 } else { 0.0 },
            1.0,
            false,
            false,
            false,
            parallelism,
        );
    }
}
