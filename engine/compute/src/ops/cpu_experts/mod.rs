//! The operations of a mixture of experts on the CPU.
//!
//! ```text
//!   groups ─▶ tasks, the largest first ─▶ one worker for each core ─▶ Products in f32 or bf16
//! ```
//!
//! A task is a product of one expert on one core, so no core waits for another, and an expert's matrix
//! is read once for up to [`TASK_ROWS`] rows. The tasks depend only on the groups, so results do not
//! depend on the number of threads.

mod moves;
mod tasks;

use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Range;

use self::tasks::{Task, even_parts};
use super::experts::{GroupedShape, active};
use super::{CpuDecode, ExpertOps, GroupedLinear, Routing};
use crate::Result;
use crate::quant::{Elements, WeightView};
use crate::tensor::slices::{allocate_with, downcast, edit, tensor, view, view_as};
use crate::tensor::{DType, Element, Tensor, WithDType};

/// Most routed rows in one product. It limits a worker's buffers, and divides a popular expert among
/// the cores.
const TASK_ROWS: usize = 512;
/// Most rows of a weight's gradient in one task.
const TASK_OUTS: usize = 1024;

/// The matrix of one expert, `[outs, ins]`.
#[derive(Clone, Copy)]
pub(super) struct Expert<'a> {
    /// The matrices of all experts.
    pub(super) all: Elements<'a>,
    /// Index of this matrix's first element.
    pub(super) first: usize,
    pub(super) outs: usize,
    pub(super) ins: usize,
}

impl Expert<'_> {
    /// Iterates over tiles of rows with at most `elements` elements. A tile has a multiple of `step` rows,
    /// and at least that many, unless it is the last.
    pub(super) fn tiles(&self, elements: usize, step: usize) -> impl Iterator<Item = Range<usize>> {
        let (outs, rows) = (self.outs, (elements / self.ins / step).clamp(1, self.outs) * step);
        (0..outs).step_by(rows).map(move |from| from..outs.min(from + rows))
    }

    /// Returns the indices of the elements of `rows` in [`Self::all`].
    pub(super) fn indices(&self, rows: &Range<usize>) -> Range<usize> {
        self.first + rows.start * self.ins..self.first + rows.end * self.ins
    }
}

/// The buffers of a worker, and the products of one expert that it computes with them. None of them may
/// start a parallel loop.
pub(super) trait Products: Default + Debug {
    /// Element type of activations.
    type N: Element;

    /// Computes `y = x · wᵀ`, or adds it to `y`.
    fn linear(&mut self, y: &mut [Self::N], x: &[Self::N], w: Expert<'_>, add: bool) -> Result<()>;

    /// Computes `dx = dy · w`.
    fn linear_dx(&mut self, dx: &mut [Self::N], dy: &[Self::N], w: Expert<'_>) -> Result<()>;

    /// Computes `sum += dy[:, outs]ᵀ · x`. `dy` and `x` come with the widths of their rows.
    fn add_linear_dw(
        &mut self,
        sum: &mut [f32],
        dy: (&[Self::N], usize),
        outs: Range<usize>,
        x: (&[Self::N], usize),
    );
}

/// Returns `count` elements of `buffer`, with unspecified values.
pub(super) fn buffer<N: Element>(buffer: &mut Vec<N>, count: usize) -> &mut [N] {
    if buffer.len() < count {
        // The old one is freed first.
        *buffer = Vec::new();
        *buffer = allocate_with(count, |_| ()).0;
    }
    &mut buffer[..count]
}

/// The implementation of [`ExpertOps`] of the CPU backend with the products `P`.
#[derive(Debug)]
pub(super) struct CpuExperts<P>(PhantomData<fn() -> P>);

impl<P: Products> CpuExperts<P> {
    pub(super) const OPS: Self = Self(PhantomData);

    /// Returns `[R, columns]`. `product` gets each task with its rows of `input` and its expert's matrix.
    fn by_rows(
        (input, layer): (&Tensor, GroupedLinear<'_>),
        (GroupedShape { rows, outs, ins }, columns): (GroupedShape, usize),
        product: impl Fn(&mut P, Task<'_, P::N>, &[P::N], Expert<'_>) -> Result<()> + Sync,
    ) -> Result<Tensor> {
        let (width, input) = (input.dim(1)?, input.to_dtype(P::N::DTYPE)?);
        let (input, weight) = (view_as::<P::N>(&input)?, WeightView::new(layer.weight)?);
        let (input, all) = (&*input, weight.elements());
        let parts = active(layer.groups)
            .flat_map(|(expert, rows)| even_parts(rows, TASK_ROWS).map(move |rows| (expert, rows)));
        let (out, done) = allocate_with(rows * columns, |out| {
            let tasks = tasks::divide(out, columns, parts, |gap| gap.fill(P::N::default()));
            tasks::run(
                tasks,
                |task| task.rows.len(),
                |worker, task| {
                    let input = &input[task.rows.start * width..task.rows.end * width];
                    let expert = Expert { all, first: task.expert * outs * ins, outs, ins };
                    product(worker, task, input, expert)
                },
            )
        });
        done?;
        tensor(out, &[rows, columns])
    }
}

impl<P: Products> ExpertOps for CpuExperts<P> {
    fn dispatch(&self, x: &Tensor, routing: &Routing, dtype: DType) -> Result<Tensor> {
        moves::dispatch(x, routing, dtype)
    }

    fn combine(&self, y: &Tensor, routing: &Routing) -> Result<Tensor> {
        moves::combine(y, routing)
    }

    fn linear(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let shape = GroupedShape::of_linear(x, layer)?;
        let bias = layer.bias.map(view).transpose()?;
        let bias = bias.as_deref();
        Self::by_rows((x, layer), (shape, shape.outs), |worker, task, x, w| {
            if let Some(bias) = bias {
                let bias = &bias[task.expert * w.outs..][..w.outs];
                task.out.chunks_exact_mut(w.outs).for_each(|y| downcast(y, bias));
            }
            worker.linear(task.out, x, w, bias.is_some())
        })
    }

    fn linear_dx(&self, dy: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let shape = GroupedShape::of_linear_dx(dy, layer)?;
        Self::by_rows((dy, layer), (shape, shape.ins), |worker, task, dy, w| {
            worker.linear_dx(task.out, dy, w)
        })
    }

    fn add_linear_dw(
        &self,
        sum: &Tensor,
        dy: &Tensor,
        x: &Tensor,
        groups: &[Range<usize>],
    ) -> Result<()> {
        let GroupedShape { outs, ins, .. } = GroupedShape::of_linear_dw([sum, dy, x], groups)?;
        let (dy, x) = (dy.to_dtype(P::N::DTYPE)?, x.to_dtype(P::N::DTYPE)?);
        let (dy, x) = (view_as::<P::N>(&dy)?, view_as::<P::N>(&x)?);
        let (dy, x) = (&*dy, &*x);
        let parts = active(groups).flat_map(|(expert, _)| {
            even_parts(expert * outs..(expert + 1) * outs, TASK_OUTS)
                .map(move |rows| (expert, rows))
        });
        let product = |worker: &mut P, task: Task<'_, f32>| {
            let first = task.rows.start - task.expert * outs;
            for rows in even_parts(groups[task.expert].clone(), TASK_ROWS) {
                let dy = (&dy[rows.start * outs..rows.end * outs], outs);
                let x = (&x[rows.start * ins..rows.end * ins], ins);
                worker.add_linear_dw(task.out, dy, first..first + task.rows.len(), x);
            }
            Ok(())
        };
        let mut done = Ok(());
        edit(sum, |sum| {
            let tasks = tasks::divide(sum, ins, parts, |_| ());
            done = tasks::run(tasks, |task| groups[task.expert].len(), product);
        })?;
        done
    }

    fn sum_groups(&self, dy: &Tensor, groups: &[Range<usize>]) -> Result<Tensor> {
        moves::sum_groups(dy, groups)
    }

    fn decode(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        CpuDecode::shared().grouped_linear(x, layer)
    }
}
