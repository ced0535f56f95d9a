//! [`Xielu`] on the CPU.

use super::TILE;
use crate::Result;
use crate::ops::{Xielu, XieluPart};
use crate::tensor::Tensor;
use crate::tensor::element::Element;
use crate::tensor::parallel::{chunks, light_min_len};
use crate::tensor::slices::{allocate_with, tensor, view, view_as};

/// PyTorch's softplus is the identity above this number.
const SOFTPLUS_LINEAR: f32 = 20.0;

/// The numbers of one layer. Arrays have the entry for positive inputs first.
#[derive(Clone, Copy)]
struct Numbers {
    /// Factors of the two curves.
    factors: [f32; 2],
    /// Derivatives of the factors by their parameters.
    slopes: [f32; 2],
    beta: f32,
    eps: f32,
}

impl Numbers {
    fn of(f: Xielu<'_>) -> Result<Self> {
        let alphas = [view(f.alphas[0])?[0], view(f.alphas[1])?[0]];
        let [p, n] = alphas.map(|it| if it > SOFTPLUS_LINEAR { it } else { it.exp().ln_1p() });
        let slopes = alphas.map(|it| 1.0 / (1.0 + (-it).exp()));
        Ok(Self { factors: [p, f.beta + n], slopes, beta: f.beta, eps: f.eps })
    }

    #[inline]
    fn part(self, part: XieluPart, x: f32) -> f32 {
        let (side, curve, slope) = if x > 0.0 {
            (0, x * x, 2.0 * x)
        } else {
            let grown = x.min(self.eps).exp_m1();
            (1, grown - x, if x < self.eps { grown } else { -1.0 })
        };
        match (part, side) {
            (XieluPart::Value, _) => self.factors[side] * curve + self.beta * x,
            (XieluPart::ByInput, _) => self.factors[side] * slope + self.beta,
            (XieluPart::ByAlphaP, 0) | (XieluPart::ByAlphaN, 1) => self.slopes[side] * curve,
            (XieluPart::ByAlphaP | XieluPart::ByAlphaN, _) => 0.0,
        }
    }
}

/// Computes [`GateOps::xielu`](crate::ops::GateOps::xielu) for `x` of the type `X` and `dy` of the type `D`.
pub(super) fn compute<X: Element, D: Element>(
    f: Xielu<'_>,
    part: XieluPart,
    x: &Tensor,
    dy: Option<&Tensor>,
) -> Result<Tensor> {
    let (numbers, inputs, dy) =
        (Numbers::of(f)?, view_as::<X>(x)?, dy.map(view_as::<D>).transpose()?);
    let (inputs, dy) = (&*inputs, dy.as_deref());
    let (y, ()) = allocate_with(inputs.len(), |y: &mut [X]| {
        chunks(y, TILE, light_min_len(inputs.len()), &|index, y| {
            for (at, y) in (index * TILE..).zip(y) {
                let factor = dy.map_or(1.0, |dy| dy[at].upcast());
                *y = X::downcast(factor * numbers.part(part, inputs[at].upcast()));
            }
        });
    });
    tensor(y, x.dims())
}
