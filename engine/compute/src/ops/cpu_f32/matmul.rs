//! GEMMs that can write to a part of a tensor or add to it. Large ones run in `packed` on x86-64, and
//! the others in the `gemm` crate, which candle's `matmul` also uses.
//!
//! Quantised weights can therefore be multiplied tile by tile, each tile dequantised just before.
//! candle also queries the number of cores from the system for every GEMM, which takes longer than
//! a small GEMM.

use std::sync::OnceLock;

use crate::tensor::Tensor;
use gemm::Parallelism;
use half::bf16;
use rayon::prelude::*;

use super::strides::Strides;
use super::{GEMM_TOKENS_MIN, rows::dots};
use crate::tensor::slices::{allocate_with, edit, tensor, view, view_matrix};
use crate::tensor::{Element, parallel};
use crate::{EngineError, Result};

/// Fewest columns of a bf16 factor that are copied to f32 at a time. With 64 or fewer, the `gemm` crate
/// would add in another order.
const SLAB_COLUMNS: usize = 65;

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

/// Returns the result of [`matmul`] for the f32 copy of `rhs`, which is `[k, n]`, without that copy.
pub(super) fn matmul_bf16(
    lhs: &Tensor,
    rhs: (&[bf16], Strides),
    [k, n]: [usize; 2],
) -> Result<Tensor> {
    let m = lhs.dim(0)?;
    check_shapes(lhs, &[m, k], true)?;
    let (lhs, strides) = view_matrix(lhs)?;
    let of = |out: &mut [f32]| sgemm_bf16([m, n, k], out, (&lhs, Strides::of(strides)), rhs);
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

/// Returns whether this CPU runs a product of `[m, n, k]` with a contiguous left factor in `packed`.
#[cfg(target_arch = "x86_64")]
pub(super) fn is_packed(sizes: [usize; 3]) -> bool {
    super::packed::Kernel::fastest().is_some() && is_for_packed(sizes, Strides::rows_of(sizes[2]))
}

#[cfg(not(target_arch = "x86_64"))]
pub(super) fn is_packed(_sizes: [usize; 3]) -> bool {
    false
}

/// Computes `out = lhs · rhs` as [`sgemm`] does; `out` is contiguous.
fn sgemm_bf16(
    [m, n, k]: [usize; 3],
    out: &mut [f32],
    lhs: (&[f32], Strides),
    (rhs, strides): (&[bf16], Strides),
) {
    assert!(out.len() == m * n && lhs.0.len() >= lhs.1.extent(m, k));
    assert!(rhs.len() >= strides.extent(k, n));
    if out.is_empty() {
        return;
    }
    #[cfg(target_arch = "x86_64")]
    if let Some(kernel) = super::packed::Kernel::fastest()
        && is_for_packed([m, n, k], lhs.1)
    {
        let product = super::packed::Product {
            sizes: [m, n, k],
            out: (out.as_mut_ptr(), n),
            lhs: (lhs.0.as_ptr(), lhs.1),
            rhs: (super::packed::Right::Bf16(rhs.as_ptr()), strides),
            add: false,
        };
        #[expect(unsafe_code, reason = "the kernel takes raw pointers")]
        // SAFETY: the matrices are within their slices, as asserted above, and no size is 0.
        unsafe {
            kernel.multiply(&product, threads());
        }
        return;
    }
    // Each slab has all terms of its sums, so their order stays the same.
    let slabs = (n / SLAB_COLUMNS).max(1);
    let mut slab = Vec::with_capacity(k * n.div_ceil(slabs));
    for index in 0..slabs {
        let (from, to) = (n * index / slabs, n * (index + 1) / slabs);
        slab.clear();
        for term in 0..k {
            let row = &rhs[term * strides.row..];
            if strides.column == 1 {
                slab.extend(row[from..to].iter().map(|it| it.upcast()));
            } else {
                slab.extend((from..to).map(|at| row[at * strides.column].upcast()));
            }
        }
        let (out, width) = ((&mut out[from..], Strides::rows_of(n)), to - from);
        sgemm((m, width, k), out, lhs, (&slab, Strides::rows_of(width)), false, Cores::All);
    }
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
            rhs: (super::packed::Right::F32(rhs.as_ptr()), rhs_strides),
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
