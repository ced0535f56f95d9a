//! Random operands, and the comparison of results.

use std::ops::Range;

use fleetune_basics::Recurrence;
use fleetune_compute::ops::{Recurrent, RecurrentOps};
use fleetune_compute::tensor::slices::{tensor, view};
use fleetune_compute::tensor::{DType, Device, Tensor};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

pub(crate) fn values(tensor: &Tensor) -> Vec<f32> {
    view(&tensor.to_device(&Device::Cpu).unwrap().to_dtype(DType::F32).unwrap()).unwrap().to_vec()
}

/// Asserts that no difference exceeds `tolerance` times the largest expected value.
#[track_caller]
pub(crate) fn assert_close(found: &Tensor, expected: &Tensor, tolerance: f32, what: &str) {
    assert_eq!((found.dims(), found.dtype()), (expected.dims(), expected.dtype()), "{what}");
    let (found, expected) = (values(found), values(expected));
    let limit = tolerance * expected.iter().fold(0.0, |most, x| x.abs().max(most));
    for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
        assert!((found - expected).abs() <= limit, "{what}, element {at}: {found}, not {expected}");
    }
}

/// Random operands. A convolution with SiLU has a bias.
#[derive(Clone)]
pub(crate) struct Case {
    pub(crate) kind: Recurrence,
    /// The inputs, then the parameters.
    pub(crate) tensors: Vec<Tensor>,
    pub(crate) dy: Tensor,
}

impl Case {
    pub(crate) fn new(kind: Recurrence, tokens: usize) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(7);
        let mut random = |dims: &[usize]| {
            let value = |_| rng.next_u32() as f32 / 2f32.powi(31) - 1.0;
            tensor((0..dims.iter().product()).map(value).collect(), dims).unwrap()
        };
        let mut shapes: Vec<_> = kind.input_widths().iter().map(|w| vec![tokens, *w]).collect();
        shapes.extend(match kind {
            Recurrence::Convolution { channels, kernel, silu, .. } => {
                [vec![channels, 1, kernel], vec![channels]][..1 + usize::from(silu)].to_vec()
            }
            Recurrence::DeltaRule { value_heads, .. } => vec![vec![value_heads]; 2],
            Recurrence::StateSpace { heads, .. } => vec![vec![heads]; 3],
        });
        let tensors = shapes.iter().map(|dims| random(dims)).collect();
        Self { kind, tensors, dy: random(&[tokens, kind.output_width()]) }
    }

    pub(crate) fn op(&self) -> Recurrent<'_> {
        let (inputs, parameters) = self.tensors.split_at(self.kind.input_widths().len());
        Recurrent { kind: self.kind, inputs, parameters }
    }

    /// Returns the case with `change` applied to the inputs and to `dy`.
    pub(crate) fn map_rows(&self, change: impl Fn(&Tensor) -> Tensor) -> Self {
        let Recurrent { kind, inputs, parameters } = self.op();
        let tensors = inputs.iter().map(&change).chain(parameters.iter().cloned()).collect();
        Self { kind, tensors, dy: change(&self.dy) }
    }

    pub(crate) fn on(&self, device: &Device) -> Self {
        let there = |tensor: &Tensor| tensor.to_device(device).unwrap();
        Self {
            kind: self.kind,
            tensors: self.tensors.iter().map(there).collect(),
            dy: there(&self.dy),
        }
    }

    /// Returns the case with the tokens of `ranges`, in that order.
    pub(crate) fn select(&self, ranges: &[Range<usize>]) -> Self {
        self.map_rows(|tensor| select(tensor, ranges))
    }

    /// Returns the case with `change` applied to each element of one tensor.
    pub(crate) fn with(&self, index: usize, change: impl Fn(usize, f32) -> f32) -> Self {
        let (mut case, old) = (self.clone(), &self.tensors[index]);
        let new = values(old).into_iter().enumerate().map(|(at, x)| change(at, x));
        case.tensors[index] = tensor(new.collect(), old.dims()).unwrap();
        case
    }

    /// Returns the gradients of all tensors, and last the output.
    pub(crate) fn results(
        &self,
        ops: &dyn RecurrentOps,
        sequences: &[Range<usize>],
    ) -> Vec<Tensor> {
        let gradients = ops.backward(self.op(), sequences, &self.dy, true).unwrap();
        let y = ops.forward(self.op(), sequences).unwrap();
        [gradients.inputs, gradients.parameters, vec![y]].concat()
    }
}

pub(crate) fn select(tensor: &Tensor, ranges: &[Range<usize>]) -> Tensor {
    let part = |rows: &Range<usize>| tensor.narrow(0, rows.start, rows.len()).unwrap();
    Tensor::cat(&ranges.iter().map(part).collect::<Vec<_>>(), 0).unwrap()
}

/// Returns consecutive ranges.
pub(crate) fn packed(lengths: &[usize]) -> Vec<Range<usize>> {
    let next = |end: &mut usize, length: &usize| Some(std::mem::replace(end, *end + length)..*end);
    lengths.iter().scan(0, next).collect()
}
