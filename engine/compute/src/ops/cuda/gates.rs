//! Gates, xIELU and attention sinks, by `kernels/gates.cu`.

use fleetune_basics::Gate;

use super::Cuda;
use crate::Result;
use crate::gpu::launch::WARP;
use crate::gpu::{Arg, Launch, Sum};
use crate::ops::cpu_gates::CpuGates;
use crate::ops::cpu_math::gate::Clamp;
use crate::ops::gates::{check_xielu, dot_width, head_width, values_per_gate};
use crate::ops::{GateOps, Xielu, XieluPart};
use crate::tensor::{DType, GpuTensor, Sample, Tensor, launch_checked, near, numbers};

/// Returns the kernels' `Function`.
fn function(f: Gate) -> Vec<u64> {
    let (kind, alpha) = match f {
        Gate::Identity => (0, 1.0),
        Gate::Sigmoid => (1, 1.0),
        Gate::Silu => (2, 1.0),
        Gate::SquaredRelu => (3, 1.0),
        Gate::SigmoidOfRoot => (4, 1.0),
        Gate::ClampedSwiglu { alpha, .. } => (5, alpha as f32),
    };
    let Clamp { limit, shift } = Clamp::of(f);
    Arg::fields(&[Arg::U32(kind), Arg::F32(alpha), Arg::F32(limit), Arg::F32(shift)])
}

fn optional_rows(sample: &Sample<'_>, x: Option<&Tensor>) -> Result<Option<Tensor>> {
    x.map(|x| sample.of(x.on_gpu()?)).transpose()
}

impl Cuda {
    /// Returns the dot products of `m` parts of each row of `a` and `b`, which the caller has checked.
    pub(super) fn dot_parts(&self, a: &GpuTensor, b: &GpuTensor, m: usize) -> Result<GpuTensor> {
        let dots = self.new_tensor(&[a.dims()[0], m], DType::F32)?;
        let (count, n) = (dots.count(), a.dims()[1] / m);
        let args = [Arg::In(a), Arg::In(b), Arg::Out(&dots), Arg::size(count)?, Arg::size(n)?];
        launch_checked(&Launch::each("dot_each_row", count * WARP, &args), &[&dots], &|sample| {
            let [a, b] = [numbers(&sample.of(a)?)?, numbers(&sample.of(b)?)?];
            Ok(a.chunks(n).zip(b.chunks(n)).map(|(a, b)| Sum::of_products(a, b).bound()).collect())
        })?;
        Ok(dots)
    }
}

impl GateOps for Cuda {
    fn gate(&self, f: Gate, g: &Tensor, x: Option<&Tensor>) -> Result<Tensor> {
        let n = values_per_gate(g, x, None)?;
        let like = x.unwrap_or(g);
        let words = function(f);
        let y = self.new_tensor(like.dims(), like.dtype())?;
        let args = [
            Arg::In(g.on_gpu()?),
            Arg::optional(x.map(Tensor::on_gpu).transpose()?),
            Arg::Out(&y),
            Arg::U64(y.count() as u64),
            Arg::size(n)?,
            Arg::Struct(&words),
        ];
        launch_checked(&Launch::each("gate", y.count(), &args), &[&y], &|sample| {
            let x = optional_rows(sample, x)?;
            near(&[&CpuGates.gate(f, &sample.of(g.on_gpu()?)?, x.as_ref())?])
        })?;
        Ok(y.into())
    }

    fn gate_backward(
        &self,
        f: Gate,
        g: &Tensor,
        x: Option<&Tensor>,
        dy: &Tensor,
    ) -> Result<(Tensor, Option<Tensor>)> {
        let n = values_per_gate(g, x, Some(dy))?;
        let words = function(f);
        let like = |tensor: &Tensor| self.new_tensor(tensor.dims(), tensor.dtype());
        let (dg, dx) = (like(g)?, x.map(like).transpose()?);
        let args = [
            Arg::In(g.on_gpu()?),
            Arg::optional(x.map(Tensor::on_gpu).transpose()?),
            Arg::In(dy.on_gpu()?),
            Arg::Out(&dg),
            dx.as_ref().map_or(Arg::Absent, |dx| Arg::Out(dx)),
            Arg::U64(dg.count() as u64),
            Arg::Struct(&words),
            Arg::size(n)?,
        ];
        let launch = match n {
            1 => Launch::each("gate_backward", dg.count(), &args[..args.len() - 1]),
            _ => Launch::each("shared_gate_backward", dg.count() * WARP, &args),
        };
        launch_checked(&launch, &Vec::from_iter([&dg].into_iter().chain(&dx)), &|sample| {
            let [g, dy] = [g, dy].map(|operand| sample.of(operand.on_gpu()?));
            let (dg, dx) =
                CpuGates.gate_backward(f, &g?, optional_rows(sample, x)?.as_ref(), &dy?)?;
            near(&Vec::from_iter([&dg].into_iter().chain(&dx)))
        })?;
        Ok((dg.into(), dx.map(Tensor::from)))
    }

    fn dots(&self, a: &Tensor, b: &Tensor, m: usize) -> Result<Tensor> {
        dot_width(a, b, m)?;
        Ok(self.dot_parts(a.on_gpu()?, b.on_gpu()?, m)?.into())
    }

    fn xielu(
        &self,
        f: Xielu<'_>,
        part: XieluPart,
        x: &Tensor,
        dy: Option<&Tensor>,
    ) -> Result<Tensor> {
        check_xielu(f, x, dy)?;
        let y = self.new_tensor(x.dims(), x.dtype())?;
        let alphas = [f.alphas[0].on_gpu()?, f.alphas[1].on_gpu()?];
        let args = [
            Arg::In(x.on_gpu()?),
            Arg::optional(dy.map(Tensor::on_gpu).transpose()?),
            Arg::In(alphas[0]),
            Arg::In(alphas[1]),
            Arg::Out(&y),
            Arg::U64(y.count() as u64),
            Arg::U32(part as u32),
            Arg::F32(f.beta),
            Arg::F32(f.eps),
        ];
        launch_checked(&Launch::each("xielu", y.count(), &args), &[&y], &|sample| {
            let [p, n] = alphas.map(|it| sample.check.whole(it));
            let (f, dy) = (Xielu { alphas: [&p?, &n?], ..f }, optional_rows(sample, dy)?);
            near(&[&CpuGates.xielu(f, part, &sample.of(x.on_gpu()?)?, dy.as_ref())?])
        })?;
        Ok(y.into())
    }

    fn add_sinks(&self, out: &Tensor, lse: &Tensor, sinks: &Tensor) -> Result<()> {
        let (width, count) = (head_width(out, lse, sinks)?, lse.elem_count());
        let args = [
            Arg::InOut(out.on_gpu()?),
            Arg::InOut(lse.on_gpu()?),
            Arg::In(sinks.on_gpu()?),
            Arg::U64(count as u64),
            Arg::size(sinks.elem_count())?,
            Arg::size(width)?,
        ];
        let results = [out.on_gpu()?, lse.on_gpu()?];
        launch_checked(&Launch::each("add_sinks", count * WARP, &args), &results, &|sample| {
            let [out, lse] = [sample.of(results[0])?, sample.of(results[1])?];
            CpuGates.add_sinks(&out, &lse, &sample.check.whole(sinks.on_gpu()?)?)?;
            near(&[&out, &lse])
        })
    }

    fn sinks_backward(
        &self,
        dout: &Tensor,
        out: &Tensor,
        lse: &Tensor,
        sinks: &Tensor,
    ) -> Result<Tensor> {
        head_width(out, lse, sinks)?;
        let (rows, heads) = lse.dims2()?;
        let delta = self.dots(dout, out, heads)?;
        let dsinks = self.new_tensor(&[heads], DType::F32)?;
        let args = [
            Arg::In(delta.on_gpu()?),
            Arg::In(lse.on_gpu()?),
            Arg::In(sinks.on_gpu()?),
            Arg::Out(&dsinks),
            Arg::size(rows)?,
            Arg::size(heads)?,
        ];
        let launch = Launch::new("sinks_backward", heads.div_ceil(WARP), &args);
        launch_checked(&launch, &[&dsinks], &|sample| {
            let [delta, lse] = [&delta, lse].map(|it| numbers(&sample.of(&it.on_gpu()?.t()?)?));
            let [delta, lse, sinks] = [delta?, lse?, numbers(&sample.of(sinks.on_gpu()?)?)?];
            let sum = |(head, sink): (usize, &f32)| {
                let term = |at: usize| f64::from(-(sink - lse[at]).exp() * delta[at]);
                Sum::of((head * rows..).take(rows).map(term)).bound()
            };
            Ok(sinks.iter().enumerate().map(sum).collect())
        })?;
        Ok(dsinks.into())
    }
}
