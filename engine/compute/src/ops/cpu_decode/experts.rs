//! Linear layers whose rows have different experts. All experts of a call share one region.

use std::borrow::Cow;

use parking_lot::Mutex;

use super::CpuDecode;
use super::base::Inputs;
use super::grid::Grid;
use super::operands::Layer;
use crate::Result;
use crate::ops::cpu_math::add::add_assign;
use crate::ops::experts::{GroupedShape, active};
use crate::ops::{BatchedLinear, GroupedLinear};
use crate::tensor::Tensor;
use crate::tensor::slices::{tensor, view};

impl CpuDecode {
    /// See [`ExpertOps::decode`](crate::ops::ExpertOps::decode).
    pub(in crate::ops) fn grouped_linear(
        &self,
        x: &Tensor,
        layer: GroupedLinear<'_>,
    ) -> Result<Tensor> {
        let GroupedShape { rows, outs, ins } = GroupedShape::of_linear(x, layer)?;
        let whole = BatchedLinear { weight: layer.weight, bias: None, adapters: Vec::new() };
        let (x, whole) = (view(x)?, Layer::new(&whole, rows, ins)?);
        let (all, mut y) = (whole.matrix(), vec![0.0; rows * outs]);
        let grid = Grid::new(&mut y, outs);
        let experts = active(layer.groups).map(|(expert, rows)| {
            let x = Cow::Borrowed(&x[rows.start * ins..rows.end * ins]);
            let inputs = Inputs::new(&self.team, x, ins, all.rounds_inputs());
            (all.rows(expert * outs..(expert + 1) * outs, ins), inputs, grid.part(rows.start, 0))
        });
        let (experts, steps) = (experts.collect::<Vec<_>>(), all.tasks(outs, whole.row_bytes, 0));
        let outcome = Mutex::new(Ok(()));
        self.team.run(experts.len() * steps.len(), &|task| {
            let ((matrix, inputs, y), steps) =
                (&experts[task / steps.len()], &steps[task % steps.len()]);
            // SAFETY: the experts have different rows of `y`, and the tasks of one different columns.
            let done =
                unsafe { matrix.multiply(&self.kernels, inputs, steps.clone(), *y, [&[]; 2]) };
            if done.is_err() {
                *outcome.lock() = done;
            }
        });
        outcome.into_inner()?;
        if let Some(bias) = layer.bias.map(view).transpose()? {
            for (expert, rows) in active(layer.groups) {
                let y = y[rows.start * outs..rows.end * outs].chunks_exact_mut(outs);
                y.for_each(|y| add_assign(y, &bias[expert * outs..][..outs]));
            }
        }
        tensor(y, &[rows, outs])
    }
}
