//! The operations with weights or state that only vision towers have.

use fleetune_compute::ops::two_way::TwoWayAttention;
use fleetune_compute::ops::{AttentionShape, Backend};
use fleetune_compute::tensor::Tensor;
use fleetune_compute::tensor::slices::view;
use fleetune_spec::vision::{PositionTable, Size, TowerAttention};

use crate::base::ModuleId;
use crate::context::ForwardContext;
use crate::parameters::Weights;
use crate::patches::{Patches, Place};
use crate::{EngineError, Result};

fn patches<'a>(pass: &'a ForwardContext<'_>) -> Result<&'a Patches> {
    pass.patches.as_ref().ok_or_else(|| EngineError::internal("a tower's pass without patches"))
}

/// Returns the embeddings of the positions of all patches, f32 `[patches, width]`. The host has the table.
pub(crate) fn positions(
    pass: &ForwardContext<'_>,
    weights: Weights<'_>,
    id: ModuleId,
    table: PositionTable,
) -> Result<Tensor> {
    let places = &patches(pass)?.places;
    let width = pass.graph.modules[id.0].shape[1];
    let entries = view(weights.get(id).weight.value())?;
    let mut sums = vec![0.0_f32; places.len() * width];
    for (sum, place) in sums.chunks_exact_mut(width).zip(places) {
        for (row, share) in table_rows(table, *place)? {
            let entry = &entries[row * width..][..width];
            sum.iter_mut().zip(entry).for_each(|(sum, x)| *sum += share * x);
        }
    }
    Tensor::from_vec(sums, (places.len(), width), &pass.ops.device())
}

/// Returns the rows of `table` whose weighted sum embeds `place`.
fn table_rows(table: PositionTable, place: Place) -> Result<Vec<(usize, f32)>> {
    let Place { x, y, grid: Size { width, height } } = place;
    Ok(match table {
        PositionTable::Grid(side) if width == side && height == side => vec![(y * side + x, 1.0)],
        PositionTable::Axes(side) if width.max(height) <= side => vec![(x, 1.0), (side + y, 1.0)],
        PositionTable::AlternatingAxes(side) if width.max(height) <= side => {
            vec![(2 * x, 1.0), (2 * y + 1, 1.0)]
        }
        PositionTable::Interpolated(side) => {
            let mut rows = Vec::with_capacity(4);
            for (row, down) in neighbours(y, height, side) {
                for (column, across) in neighbours(x, width, side) {
                    rows.push((row * side + column, down * across));
                }
            }
            rows
        }
        PositionTable::Grid(side)
        | PositionTable::Axes(side)
        | PositionTable::AlternatingAxes(side) => {
            return Err(EngineError::input(format!(
                "an image has {width} × {height} patches, but the vision tower has positions for \
                 {side} × {side}; choose settings for images that fit its config.json"
            )));
        }
    })
}

/// Returns the two of `side` entries between which the patch `index` of `count` lies, with their shares.
fn neighbours(index: usize, count: usize, side: usize) -> [(usize, f32); 2] {
    let position = (index * (side - 1)) as f32 / (count - 1).max(1) as f32;
    let below = position as usize;
    [(below, 1.0 - position.fract()), ((below + 1).min(side - 1), position.fract())]
}

/// Subtracts the weight of the module `id` from each row.
pub(crate) fn subtract(
    ops: &dyn Backend,
    weights: Weights<'_>,
    id: ModuleId,
    x: &Tensor,
) -> Result<Tensor> {
    let y = x.copy()?;
    ops.add_bias(&y, &(weights.get(id).weight.value() * -1.0_f64)?)?;
    Ok(y)
}

/// Returns the attention of `op` over the patches of the pass, and its shape.
pub(crate) fn attention<'a>(
    pass: &'a ForwardContext<'_>,
    op: TowerAttention,
) -> Result<(&'a TwoWayAttention, AttentionShape<'a>)> {
    let TowerAttention { heads, head_dim, scale, windowed } = op;
    let patches = patches(pass)?;
    let reach = if windowed { &patches.windows } else { &patches.views };
    let shape = AttentionShape {
        heads,
        kv_heads: heads,
        head_dim,
        spans: &reach.spans,
        window: None,
        scale,
        soft_cap: None,
        mask: None,
    };
    Ok((&reach.attention, shape))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_beyond_the_table_is_refused() {
        let place = Place { x: 0, y: 0, grid: Size { width: 9, height: 3 } };
        for table in [PositionTable::Grid(9), PositionTable::Axes(8)] {
            let error = table_rows(table, place).unwrap_err().to_string();
            assert!(error.contains("9 × 3 patches"), "{error}");
        }
    }
}
