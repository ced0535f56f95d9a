//! The operations of recurrent layers.

mod heads;
mod reference;
mod shapes;

use std::fmt::Debug;
use std::ops::Range;

use fleetune_basics::Recurrence;

pub(super) use self::heads::Heads;
pub use self::reference::RecurrentReference;
use crate::Result;
use crate::tensor::Tensor;

/// A recurrence with its tensors, in the order that [`Recurrence`] gives.
#[derive(Clone, Copy, Debug)]
pub struct Recurrent<'a> {
    pub kind: Recurrence,
    /// `[T, width]` each, contiguous, all f32 or all bf16. Results and gradients have their dtype.
    pub inputs: &'a [Tensor],
    /// f32.
    pub parameters: &'a [Tensor],
}

/// Gradients of a [`Recurrent`], in the order and the shapes of its tensors.
#[derive(Debug)]
pub struct RecurrentGradients {
    pub inputs: Vec<Tensor>,
    /// Empty unless they were asked for.
    pub parameters: Vec<Tensor>,
}

/// The tokens of one sequence in a decoding pass, and the place of its state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateSpan {
    /// Rows of the inputs.
    pub rows: Range<usize>,
    /// Row of the states. No two spans have the same.
    pub slot: usize,
    /// Whether the sequence starts here. Its slot may then hold anything, even NaN.
    pub starts: bool,
}

/// Convolutions, the delta rule and state spaces. States and sums are f32.
///
/// # Errors
/// Every method fails for other shapes or dtypes than stated, and if the device fails.
pub trait RecurrentOps: Debug + Send + Sync {
    /// Computes the output, `[T, output_width]`. `sequences` cover the rows in order, and the state
    /// starts at zero in each.
    fn forward(&self, op: Recurrent<'_>, sequences: &[Range<usize>]) -> Result<Tensor>;

    /// Computes the gradients of [`Self::forward`] from `dy`, which has the dtype of the inputs. It
    /// computes the states again, so the forward pass keeps nothing.
    fn backward(
        &self,
        op: Recurrent<'_>,
        sequences: &[Range<usize>],
        dy: &Tensor,
        want_parameters: bool,
    ) -> Result<RecurrentGradients>;

    /// Computes [`Self::forward`] of f32 inputs for sequences that continue from `states` (f32
    /// `[slots, state_elements]`), and updates these in place. On the CPU a row's result depends neither
    /// on the other spans nor on how its sequence is cut into spans.
    ///
    /// The state of a convolution holds its last inputs, the oldest first. The others hold a matrix
    /// for each head, `[key_dim, value_dim]` or `[state_dim, head_dim]`.
    fn decode(&self, op: Recurrent<'_>, spans: &[StateSpan], states: &Tensor) -> Result<Tensor>;
}
