//! Rows of a tensor in the order of the file.

use fleetune_compute::tensor::{Tensor, slices};

use super::layout::Order;
use crate::Result;

/// Elements that are converted at a time.
const CHUNK_ELEMENTS: usize = 1 << 20;

/// Calls `each` with the elements of `tensor` in the orders of `rows` and `columns`, some whole rows at
/// a time. Rows are the first dimension.
pub(super) fn in_chunks(
    tensor: &Tensor,
    (rows, columns): (Order, Order),
    mut each: impl FnMut(&mut [f32]) -> Result<()>,
) -> Result<()> {
    let (count, width) = (rows.count(tensor.dim(0)?), tensor.elem_count() / tensor.dim(0)?);
    let (elements, step) = (slices::view(tensor)?, (CHUNK_ELEMENTS / width).clamp(1, count));
    let mut buffer = vec![0.0; step * width];
    for first in (0..count).step_by(step) {
        let chunk = &mut buffer[..step.min(count - first) * width];
        for (at, out) in (first..).zip(chunk.chunks_mut(width)) {
            let row = &elements[rows.source(at) * width..][..width];
            if columns == Order::Same {
                out.copy_from_slice(row);
            } else {
                out.iter_mut().enumerate().for_each(|(at, x)| *x = row[columns.source(at)]);
            }
        }
        each(chunk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_order_across_chunks() {
        let (count, width) = (2400, 1000);
        let elements = (0..count * width).map(|at| at as f32).collect();
        let tensor = slices::tensor(elements, &[count, width]).unwrap();
        let mut firsts = Vec::new();
        let orders = (Order::Runs { length: 1, index: 1 }, Order::Pairs(width));
        in_chunks(&tensor, orders, |chunk| {
            firsts.extend(chunk.chunks(width).map(|row| (row[0], row[1])));
            Ok(())
        })
        .unwrap();
        let odd = (1..count).step_by(2).map(|row| (row * width) as f32);
        assert_eq!(firsts, odd.map(|first| (first, first + 500.0)).collect::<Vec<_>>());
    }
}
