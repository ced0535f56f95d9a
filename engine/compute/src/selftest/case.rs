//! One operation with given inputs.

use crate::tensor::Tensor;

use super::report::Unit;
use crate::Result;
use crate::ops::Backend;

/// Minimum work of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// Multiplications and additions.
    Flops(usize),
    /// f32 elements read and written.
    Floats(usize),
}

impl Work {
    pub(crate) fn amount(self) -> f64 {
        match self {
            Self::Flops(count) => count as f64,
            Self::Floats(count) => 4.0 * count as f64,
        }
    }

    pub(crate) fn unit(self) -> Unit {
        match self {
            Self::Flops(_) => Unit::Flops,
            Self::Floats(_) => Unit::Bytes,
        }
    }
}

/// Runs an operation and returns the tensors to compare: results, and inputs that were modified.
pub(super) type Run = dyn Fn(&dyn Backend, &[Tensor]) -> Result<Vec<Tensor>>;

/// An operation, its inputs on the CPU, and the tolerance of the comparison.
pub(crate) struct Case {
    pub(crate) op: &'static str,
    pub(crate) tolerance: f64,
    pub(crate) work: Work,
    pub(crate) inputs: Vec<Tensor>,
    /// Indices of the inputs that are activations, which a backend may need in bf16.
    pub(crate) activations: &'static [usize],
    pub(crate) run: Box<Run>,
}

impl Case {
    pub(crate) fn new(
        op: &'static str,
        tolerance: f64,
        work: Work,
        inputs: Vec<Tensor>,
        run: impl Fn(&dyn Backend, &[Tensor]) -> Result<Vec<Tensor>> + 'static,
    ) -> Self {
        Self { op, tolerance, work, inputs, activations: &[], run: Box::new(run) }
    }

    /// Sets the inputs that are activations.
    pub(crate) fn with_activations(self, activations: &'static [usize]) -> Self {
        Self { activations, ..self }
    }
}
