//! The operations of a mixture of experts as plain loops in f64, which the kernels of all devices are
//! compared with.

use std::ops::Range;

use super::experts::{GroupedShape, active, check_combine, check_dispatch, check_sum};
use super::{ExpertOps, GroupedLinear, Routing};
use crate::Result;
use crate::quant::Weight;
use crate::tensor::slices::tensor;
use crate::tensor::{DType, Device, Tensor};

/// Slow and exact implementation of [`ExpertOps`]. It copies the tensors of any device to the host. A
/// product has the dtype of its input.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpertsReference;

fn elements(tensor: &Tensor) -> Result<Vec<f32>> {
    tensor.to_device(&Device::Cpu)?.to_dtype(DType::F32)?.flatten_all()?.to_vec1()
}

/// Returns `sums` as a matrix on the device of `input`.
fn result(sums: &[f64], dims: [usize; 2], dtype: DType, input: &Tensor) -> Result<Tensor> {
    let rounded = sums.iter().map(|sum| *sum as f32).collect();
    tensor(rounded, &dims)?.to_dtype(dtype)?.to_device(&input.device())
}

/// Returns the matrix of one expert, `[out, in]`.
fn matrix(weight: &Weight, expert: usize, shape: GroupedShape) -> Result<Vec<f32>> {
    match weight {
        Weight::F32(all) => elements(&all.narrow(0, expert * shape.outs, shape.outs)?),
        Weight::Quantized(all) => {
            let mut matrix = vec![0.0; shape.outs * shape.ins];
            all.storage().dequantize_into(expert * matrix.len(), &mut matrix)?;
            Ok(matrix)
        }
    }
}

/// Computes `sums += factor · terms`.
fn add_scaled(sums: &mut [f64], factor: f32, terms: &[f32]) {
    sums.iter_mut().zip(terms).for_each(|(sum, x)| *sum += f64::from(factor) * f64::from(*x));
}

impl ExpertOps for ExpertsReference {
    fn dispatch(&self, x: &Tensor, routing: &Routing, dtype: DType) -> Result<Tensor> {
        let (width, inputs) = (check_dispatch(x, routing, dtype)?, elements(x)?);
        let rows = routing.tokens.iter().flat_map(|t| &inputs[*t as usize * width..][..width]);
        let rows: Vec<f64> = rows.map(|x| f64::from(*x)).collect();
        result(&rows, [routing.tokens.len(), width], dtype, x)
    }

    fn combine(&self, y: &Tensor, routing: &Routing) -> Result<Tensor> {
        let ([tokens, _, width], rows) = (check_combine(y, routing)?, elements(y)?);
        let mut sums = vec![0.0; tokens * width];
        for (token, row) in routing.tokens.iter().zip(rows.chunks_exact(width)) {
            add_scaled(&mut sums[*token as usize * width..], 1.0, row);
        }
        result(&sums, [tokens, width], DType::F32, y)
    }

    fn linear(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let shape @ GroupedShape { rows, outs, ins } = GroupedShape::of_linear(x, layer)?;
        let (inputs, bias) = (elements(x)?, layer.bias.map(elements).transpose()?);
        let mut y = vec![0.0; rows * outs];
        for (expert, rows) in active(layer.groups) {
            let w = matrix(layer.weight, expert, shape)?;
            for row in rows {
                let (x, y) = (&inputs[row * ins..][..ins], &mut y[row * outs..][..outs]);
                for (y, w) in y.iter_mut().zip(w.chunks_exact(ins)) {
                    *y = x.iter().zip(w).map(|(x, w)| f64::from(*x) * f64::from(*w)).sum();
                }
                if let Some(bias) = &bias {
                    add_scaled(y, 1.0, &bias[expert * outs..]);
                }
            }
        }
        result(&y, [rows, outs], x.dtype(), x)
    }

    fn linear_dx(&self, dy: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let shape @ GroupedShape { rows, outs, ins } = GroupedShape::of_linear_dx(dy, layer)?;
        let (grads, mut dx) = (elements(dy)?, vec![0.0; rows * ins]);
        for (expert, rows) in active(layer.groups) {
            let w = matrix(layer.weight, expert, shape)?;
            for row in rows {
                for (dy, w) in grads[row * outs..].iter().zip(w.chunks_exact(ins)) {
                    add_scaled(&mut dx[row * ins..], *dy, w);
                }
            }
        }
        result(&dx, [rows, ins], dy.dtype(), dy)
    }

    fn add_linear_dw(
        &self,
        sum: &Tensor,
        dy: &Tensor,
        x: &Tensor,
        groups: &[Range<usize>],
    ) -> Result<()> {
        let GroupedShape { outs, ins, .. } = GroupedShape::of_linear_dw([sum, dy, x], groups)?;
        let (grads, inputs) = (elements(dy)?, elements(x)?);
        for (expert, rows) in active(groups) {
            let part = sum.narrow(0, expert * outs, outs)?;
            let mut sums: Vec<f64> = elements(&part)?.into_iter().map(f64::from).collect();
            for row in rows {
                for (sums, dy) in sums.chunks_exact_mut(ins).zip(&grads[row * outs..]) {
                    add_scaled(sums, *dy, &inputs[row * ins..]);
                }
            }
            part.overwrite(&sums.iter().map(|sum| *sum as f32).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    fn sum_groups(&self, dy: &Tensor, groups: &[Range<usize>]) -> Result<Tensor> {
        let (width, grads) = (check_sum(dy, groups)?, elements(dy)?);
        let mut sums = vec![0.0; groups.len() * width];
        for (expert, rows) in active(groups) {
            for row in rows {
                add_scaled(&mut sums[expert * width..], 1.0, &grads[row * width..][..width]);
            }
        }
        result(&sums, [groups.len(), width], DType::F32, dy)
    }

    fn decode(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        self.linear(&x.to_dtype(DType::F32)?, layer)
    }
}

#[cfg(test)]
mod tests {
    use fleetune_basics::{RouterScores, RoutingRule};

    use super::*;

    fn waves(dims: [usize; 2], phase: f32) -> Tensor {
        let wave = |i: usize| ((i * i) as f32 * 0.37 + phase).sin();
        tensor((0..dims[0] * dims[1]).map(wave).collect(), &dims).unwrap()
    }

    fn dot(a: &Tensor, b: &Tensor) -> f32 {
        elements(&(a * b).unwrap()).unwrap().iter().sum()
    }

    #[test]
    fn each_expert_multiplies_its_own_rows_and_other_rows_are_zero() {
        let weight = Weight::F32(tensor(vec![1f32, 2.0, 9.0, 9.0, 3.0, 4.0], &[3, 2]).unwrap());
        let bias = tensor(vec![0.5f32, 9.0, -1.0], &[3, 1]).unwrap();
        let x = tensor(vec![1f32, 1.0, 7.0, 7.0, 1.0, 0.0, 0.0, 2.0], &[4, 2]).unwrap();
        let layer =
            GroupedLinear { weight: &weight, bias: Some(&bias), groups: &[0..1, 1..1, 2..4] };
        let y = ExpertsReference.linear(&x, layer).unwrap();
        assert_eq!(elements(&y).unwrap(), [3.5, 0.0, 2.0, 7.0]);
        for groups in [&[0..2, 1..3, 3..4][..], &[0..1, 1..2, 2..5], &[0..1, 1..4]] {
            assert!(ExpertsReference.linear(&x, GroupedLinear { groups, ..layer }).is_err());
        }
    }

    /// The loss is linear in each operand, so a finite difference of any size is exact.
    #[test]
    fn the_gradients_equal_finite_differences() {
        let (ops, scores) = (ExpertsReference, RouterScores::Softmax);
        let rule = RoutingRule {
            experts: 4,
            chosen: 2,
            scores,
            groups: (1, 1),
            normalise: None,
            factor: 1.0,
        };
        let routing = Routing::new(&rule, &elements(&waves([5, 4], 0.0)).unwrap(), None);
        let (groups, dout) = (&routing.groups[..], waves([5, 3], 0.1));
        let operands = [waves([5, 6], 0.2), waves([12, 6], 0.3), waves([4, 3], 0.4)];
        let loss = |[x, w, bias]: &[Tensor; 3]| {
            let layer = GroupedLinear { weight: &Weight::F32(w.clone()), bias: Some(bias), groups };
            let y = ops.linear(&ops.dispatch(x, &routing, DType::F32).unwrap(), layer).unwrap();
            dot(&ops.combine(&y, &routing).unwrap(), &dout)
        };
        let [x, w, _] = &operands;
        let [x, dy] = [x, &dout].map(|rows| ops.dispatch(rows, &routing, DType::F32).unwrap());
        let layer = GroupedLinear { weight: &Weight::F32(w.clone()), bias: None, groups };
        let dx = ops.combine(&ops.linear_dx(&dy, layer).unwrap(), &routing).unwrap();
        let sum = w.copy().unwrap();
        ops.add_linear_dw(&sum, &dy, &x, groups).unwrap();
        let grads = [dx, (sum - w).unwrap(), ops.sum_groups(&dy, groups).unwrap()];
        for (index, grad) in grads.iter().enumerate() {
            let (step, mut moved) = (waves(grad.dims2().unwrap().into(), 1.0), operands.clone());
            moved[index] = (&moved[index] + &step).unwrap();
            let (found, expected) = (dot(grad, &step), loss(&moved) - loss(&operands));
            assert!((found - expected).abs() < 1e-4, "{index}: {found} {expected}");
        }
    }
}
