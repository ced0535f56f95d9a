//! Copies of ranges of columns on the CPU, with which a model splits and joins activations. Large ones
//! use all cores.

use rayon::prelude::*;

use super::element::{Element, dispatch_dtype};
use super::parallel::{light_min_len, rows_per_task};
use super::slices::{allocate_with, tensor, view_matrix_as};
use super::{DType, Data, Tensor};
use crate::Result;

/// Returns whether `parts` are matrices on the CPU with equal heights, contiguous rows, at least one
/// element and the same dtype, f32 or bf16.
pub(super) fn can_join(parts: &[&Tensor]) -> bool {
    let fits = |part: &&Tensor| {
        let Data::Cpu(matrix) = &part.0 else { return false };
        matches!(matrix.stride(), [_, 1])
            && matches!(matrix.dtype(), DType::F32 | DType::BF16)
            && matrix.elem_count() > 0
            && (matrix.dtype(), matrix.dims()[0]) == (parts[0].dtype(), parts[0].dims()[0])
    };
    parts.iter().all(fits)
}

/// Returns a contiguous matrix with `parts` side by side; [`can_join`] must hold for them.
pub(super) fn join(parts: &[&Tensor]) -> Result<Tensor> {
    dispatch_dtype!(parts[0], N => join_as::<N>(parts))
}

fn join_as<N: Element>(parts: &[&Tensor]) -> Result<Tensor> {
    let views = parts.iter().map(|part| view_matrix_as::<N>(part)).collect::<Result<Vec<_>>>()?;
    let widths = || parts.iter().map(|part| part.dims()[1]);
    let sources: Vec<(&[N], usize)> = views.iter().map(|(all, [row, _])| (&**all, *row)).collect();
    let (rows, width) = (parts[0].dim(0)?, widths().sum());
    let task = rows_per_task(width);
    let (joined, ()) = allocate_with(rows * width, |joined: &mut [N]| {
        let tasks = joined.par_chunks_mut(task * width).enumerate();
        tasks.with_min_len(light_min_len(rows * width)).for_each(|(index, to)| {
            let mut column = 0;
            for ((from, stride), count) in sources.iter().zip(widths()) {
                let to = to.chunks_exact_mut(width).map(|row| &mut row[column..column + count]);
                let pairs = to.zip((index * task..).map(|row| &from[row * stride..]));
                // A call of `memcpy` would take several times as long as one element.
                match count {
                    1 => pairs.for_each(|(to, from)| to[0] = from[0]),
                    _ => pairs.for_each(|(to, from)| to.copy_from_slice(&from[..count])),
                }
                column += count;
            }
        });
    });
    tensor(joined, &[rows, width])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleetune_test_support::stand_in_driver;

    use super::*;
    use crate::gpu::Gpu;
    use crate::tensor::Device;

    /// Splits matrices into columns and joins these in reverse order.
    fn split_and_join(device: &Device) {
        let elements = |x: &Tensor| -> Vec<f32> {
            x.to_dtype(DType::F32).unwrap().flatten_all().unwrap().to_vec1().unwrap()
        };
        for (rows, widths) in [(140_001, vec![1, 1]), (70, (1..=40).collect()), (1, vec![3, 2])] {
            let width: usize = widths.iter().sum();
            let all: Vec<f32> = (0..rows * width).map(|i| (i % 251) as f32).collect();
            let starts =
                widths.iter().scan(0, |end, count| Some(std::mem::replace(end, *end + count)));
            let mut ranges: Vec<_> =
                starts.zip(&widths).map(|(at, count)| at..at + count).collect();
            ranges.reverse();
            let columns = ranges.iter().cloned().flatten();
            let expected: Vec<f32> =
                all.chunks(width).flat_map(|row| columns.clone().map(|at| row[at])).collect();
            for dtype in [DType::F32, DType::BF16] {
                let x = Tensor::from_slice(&all, (rows, width), device).unwrap();
                let x = x.to_dtype(dtype).unwrap();
                let views: Vec<_> =
                    ranges.iter().map(|at| x.narrow(1, at.start, at.len()).unwrap()).collect();
                let copies: Vec<_> = views.iter().map(|view| view.contiguous().unwrap()).collect();
                assert!(
                    copies.iter().all(Tensor::is_contiguous)
                        && views[0].copy().unwrap().is_contiguous()
                );
                for parts in [views, copies] {
                    let joined = Tensor::cat(&parts, 1).unwrap();
                    assert!(joined.is_contiguous() && joined.dtype() == dtype);
                    assert!(elements(&joined) == expected, "{rows} rows of {dtype:?}");
                }
            }
        }
    }

    #[test]
    fn columns_split_and_join_on_the_cpu() {
        split_and_join(&Device::Cpu);
    }

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn columns_split_and_join_on_a_gpu() {
        split_and_join(&Device::Gpu(Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap())));
    }
}
