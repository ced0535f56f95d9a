//! The operations that only vision towers have. A tower's graph mixes them with those of
//! [`Op`](super::op::Op).

use super::ValueId;
use crate::model_spec::ModuleId;

/// An operation of a tower. It has one output, and one input unless stated otherwise.
#[derive(Clone, Copy, Debug)]
pub enum TowerOp {
    /// The embedding of each patch's position, in f32. It has no input, and the host computes it.
    Positions {
        /// The table, `[rows, width]`. It gets no gradient.
        module: ModuleId,
        /// Meaning of its rows.
        table: PositionTable,
    },
    /// Subtracts this module's weight from each row. The weight gets no gradient.
    Subtract(ModuleId),
    /// Puts this number of consecutive rows side by side. The output shares the memory of the input.
    JoinRows(usize),
    /// The inverse of [`Op::Split`](super::op::Op::Split) with this number of parts: it has an input for
    /// each piece.
    Join(usize),
    /// Attention of three inputs: queries, keys and values. It keeps an f32 of each row and head.
    Attention(TowerAttention),
}

/// Function of [`Op::Apply`](super::op::Op::Apply), also in text models.
#[derive(Clone, Copy, Debug)]
pub enum TowerFunction {
    /// GELU by the error function (arXiv 1606.08415).
    Gelu,
    /// Its approximation by tanh.
    GeluTanh,
    /// Limits to the stored numbers of these modules: the lower, then the upper bound.
    Clamp([ModuleId; 2]),
}

/// Softmax attention in which each patch sees all patches of its view, or of its window.
#[derive(Clone, Copy, Debug)]
pub struct TowerAttention {
    /// Heads of queries, and of keys and values.
    pub heads: usize,
    /// Width of a head.
    pub head_dim: usize,
    /// Factor on scores.
    pub scale: f64,
    /// Whether it stays within windows.
    pub windowed: bool,
}

/// Layout of a table of positions. Each has a number of entries along a side.
#[derive(Clone, Copy, Debug)]
pub enum PositionTable {
    /// A row for each patch of a square view, in row-major order.
    Grid(usize),
    /// Such a grid, stretched over the view: bilinear, with aligned corners.
    Interpolated(usize),
    /// The rows for x, then those for y. A patch gets the sum of its two.
    Axes(usize),
    /// Likewise, but the rows for x and y take turns.
    AlternatingAxes(usize),
}

/// A [`TowerOp`] with its tensors.
#[derive(Clone, Debug)]
pub struct TowerNode {
    /// The operation.
    pub op: TowerOp,
    /// Tensors that it reads.
    pub inputs: Vec<ValueId>,
    /// Tensor that it creates.
    pub output: ValueId,
    /// Number of its block.
    pub block: usize,
}

impl TowerOp {
    /// Returns the modules that it reads.
    pub(super) fn modules(self) -> Vec<ModuleId> {
        match self {
            Self::Positions { module, .. } | Self::Subtract(module) => vec![module],
            Self::JoinRows(_) | Self::Join(_) | Self::Attention(_) => Vec::new(),
        }
    }

    /// Returns how many of its first inputs the backward pass reads.
    pub(super) fn inputs_read_backward(self) -> usize {
        match self {
            Self::Positions { .. } | Self::Subtract(_) | Self::JoinRows(_) | Self::Join(_) => 0,
            Self::Attention(_) => 3,
        }
    }

    pub(super) fn reads_output_backward(self) -> bool {
        matches!(self, Self::Attention(_))
    }

    /// Returns whether it costs about one pass over the memory of the device.
    pub(super) fn is_cheap(self) -> bool {
        !matches!(self, Self::Positions { .. } | Self::Attention(_))
    }
}
