//! The order of the patches in a tower's pass, and what follows from their places.
//!
//! ```text
//!   view ─▶ its windows ─▶ their tokens ─▶ their patches, each in row-major order
//! ```

use fleetune_compute::ops::two_way::TwoWayAttention;
use fleetune_compute::ops::{Backend, Rotary, Span};
use fleetune_spec::vision::{AxialRope, Axis, Size};

use crate::Result;

/// Position of a patch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) x: usize,
    pub(crate) y: usize,
    /// Columns and rows of the patches of its view.
    pub(crate) grid: Size,
}

/// Order in which a tower takes the patches of some views. The plain order is view after view, each in
/// row-major order.
#[derive(Debug, Default)]
pub(crate) struct Order {
    places: Vec<Place>,
    /// Number of each patch in the plain order of patches.
    pub(crate) patches: Vec<usize>,
    /// Number of each token in the plain order of tokens, which is the text's.
    pub(crate) tokens: Vec<u32>,
    views: Vec<Span>,
    /// Equal to `views` without windows.
    windows: Vec<Span>,
}

impl Order {
    /// Orders views with these `grids` of patches. A token has `merge` patches along a side, and a
    /// `window` this many tokens. Windows are smaller at the right and at the bottom.
    pub(crate) fn new(grids: &[Size], merge: usize, window: Option<usize>) -> Self {
        let mut order = Self::default();
        for &grid in grids {
            let (first_patch, first_token) = (order.patches.len(), order.tokens.len());
            let tokens = Size { width: grid.width / merge, height: grid.height / merge };
            let side = window.unwrap_or(tokens.width.max(tokens.height)).max(1);
            let windows =
                Size { width: tokens.width.div_ceil(side), height: tokens.height.div_ceil(side) };
            for window in cells(windows) {
                let start = order.patches.len();
                for (column, row) in square(window, side, tokens) {
                    order.tokens.push((first_token + row * tokens.width + column) as u32);
                    for (x, y) in square((column, row), merge, grid) {
                        order.places.push(Place { x, y, grid });
                        order.patches.push(first_patch + y * grid.width + x);
                    }
                }
                order.windows.push(Span::causal(start..order.patches.len()));
            }
            order.views.push(Span::causal(first_patch..order.patches.len()));
        }
        order
    }
}

/// Iterates over the columns and rows of the cells of `grid`, in row-major order.
fn cells(grid: Size) -> impl Iterator<Item = (usize, usize)> {
    (0..grid.area()).map(move |cell| (cell % grid.width, cell / grid.width))
}

/// Iterates over the cells of one of the squares with this `side` that cover `grid`.
fn square(
    (column, row): (usize, usize),
    side: usize,
    grid: Size,
) -> impl Iterator<Item = (usize, usize)> {
    let (left, top) = (column * side, row * side);
    let size = Size { width: side.min(grid.width - left), height: side.min(grid.height - top) };
    cells(size).map(move |(x, y)| (left + x, top + y))
}

/// Runs of patches that see each other.
#[derive(Debug)]
pub(crate) struct Reach {
    pub(crate) spans: Vec<Span>,
    pub(crate) attention: TwoWayAttention,
}

impl Reach {
    fn new(ops: &dyn Backend, spans: Vec<Span>) -> Result<Self> {
        let last_keys = |span: &Span| std::iter::repeat_n(span.keys() as u32 - 1, span.keys());
        let attention = TwoWayAttention::new(ops, spans.iter().flat_map(last_keys).collect())?;
        Ok(Self { spans, attention })
    }
}

/// The rows of a tower's pass.
#[derive(Debug)]
pub(crate) struct Patches {
    pub(crate) places: Vec<Place>,
    pub(crate) views: Reach,
    pub(crate) windows: Reach,
}

impl Patches {
    pub(crate) fn new(ops: &dyn Backend, order: &Order) -> Result<Self> {
        Ok(Self {
            places: order.places.clone(),
            views: Reach::new(ops, order.views.clone())?,
            windows: Reach::new(ops, order.windows.clone())?,
        })
    }

    /// Computes the angles of all patches. An angle is an f32 product, as in transformers.
    pub(crate) fn rotary(&self, rope: &AxialRope) -> Rotary {
        let (mut cos, mut sin) = (Vec::new(), Vec::new());
        for place in &self.places {
            for (axis, frequency) in &rope.frequencies {
                let position = match axis {
                    Axis::X => place.x,
                    Axis::Y => place.y,
                };
                let (s, c) = f64::from(position as f32 * frequency).sin_cos();
                cos.push(c as f32);
                sin.push(s as f32);
            }
        }
        Rotary::of(cos, sin, rope.frequencies.len(), rope.head_dim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_and_tokens_are_contiguous() {
        let grids = [Size { width: 2, height: 2 }, Size { width: 6, height: 4 }];
        let order = Order::new(&grids, 2, Some(2));
        assert_eq!(order.tokens, [0, 1, 2, 4, 5, 3, 6]);
        assert_eq!(order.patches[..12], [0, 1, 2, 3, 4, 5, 10, 11, 6, 7, 12, 13]);
        assert_eq!(order.windows, [0..4, 4..20, 20..28].map(Span::causal));
        assert_eq!(order.views, [0..4, 4..28].map(Span::causal));
        assert_eq!(Order::new(&grids, 2, None).tokens, [0, 1, 2, 3, 4, 5, 6]);
    }
}
