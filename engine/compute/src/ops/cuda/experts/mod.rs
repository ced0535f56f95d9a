//! The operations of a mixture of experts, by `kernels/experts.cu` and `kernels/experts_bf16.cu`.
//!
//! Each is one launch for all experts. Products read the weight as it is stored, so they need no
//! temporary memory, and a row's result does not depend on other rows.

mod groups;

use std::ops::Range;

pub(super) use self::groups::LastGroups;
use self::groups::{Groups, HEIGHT};
use super::quantized::ChunkedMatrix;
use super::{Cuda, require_tensor, rows};
use crate::gpu::{Arg, DeviceArray, Launch, Tiles};
use crate::ops::experts::{GroupedShape, check_combine, check_dispatch, check_sum};
use crate::ops::{ExpertOps, GroupedLinear, Routing};
use crate::tensor::{DType, GpuTensor, Tensor};
use crate::{EngineError, Result};

/// The products as `kernels/experts.cuh` numbers them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Product {
    Forward,
    InputGradient,
    WeightGradient,
}

impl Cuda {
    /// Launches a product. `weight_bytes` is the size of one expert's part of the weight or its gradient.
    fn launch_grouped(
        &self,
        (product, GroupedShape { outs, ins, .. }): (Product, GroupedShape),
        groups: &Groups,
        args: &[Arg<'_>],
        weight_bytes: u64,
    ) -> Result<()> {
        let (kernels, side, shared_bytes) = if self.uses_tensor_cores(self.activations) {
            (
                ["grouped_bf16", "grouped_bf16_dw"],
                128,
                (HEIGHT + 128) * 128 * size_of::<half::bf16>(),
            )
        } else {
            (["grouped_f32", "grouped_f32_dw"], HEIGHT, 0)
        };
        let (experts, tiles) = (groups.whole.dims()[0], groups.tiles.dims()[0]);
        let (kernel, blocks, depth) = match product {
            Product::Forward => (kernels[0], tiles * outs.div_ceil(side), ins),
            Product::InputGradient => (kernels[0], tiles * ins.div_ceil(side), outs),
            Product::WeightGradient => {
                let blocks = experts * outs.div_ceil(HEIGHT) * ins.div_ceil(side);
                (kernels[1], blocks, groups.rows / experts.max(1))
            }
        };
        // A block skips the rows that its group lacks, 16 at a time.
        let height = match product {
            Product::WeightGradient => HEIGHT,
            _ => (groups.rows / tiles.max(1)).next_multiple_of(16),
        };
        self.gpu.launch(&Launch {
            shared_bytes,
            flops: (2 * groups.rows * outs * ins) as u64,
            bytes: experts as u64 * weight_bytes,
            tiles: Some(Tiles {
                count: blocks as u64,
                flops_each: (2 * height * side * depth) as u64,
            }),
            ..Launch::new(kernel, blocks, args)
        })
    }

    /// Multiplies the rows of `x` by their experts' matrices; the result has `dtype`.
    fn grouped_product(
        &self,
        (product, shape): (Product, GroupedShape),
        x: &Tensor,
        layer: GroupedLinear<'_>,
        dtype: DType,
    ) -> Result<Tensor> {
        let matrix = ChunkedMatrix::of_any_width(layer.weight)?.ok_or_else(|| {
            EngineError::input(
                "experts in 4-bit blocks whose size is no power of two cannot run on a GPU; quantise the model again",
            )
        })?;
        let bias =
            layer.bias.filter(|_| product == Product::Forward).map(Tensor::on_gpu).transpose()?;
        if let Some(bias) = bias {
            require_tensor(bias, &[layer.groups.len(), shape.outs], &[DType::F32])?;
        }
        let groups = self.groups.get(&self.gpu, layer.groups)?;
        let dims = [shape.rows, if product == Product::Forward { shape.outs } else { shape.ins }];
        let out = if groups.rows == shape.rows {
            self.new_tensor(&dims, dtype)?
        } else {
            GpuTensor::zeros(&self.gpu, &dims[..], dtype)?
        };
        // Tensor cores get bf16 faster than they get f32, but few rows are not worth a launch.
        let rounds = self.uses_tensor_cores(self.activations) && shape.rows > HEIGHT;
        let x = x.on_gpu()?.to_dtype(if rounds { DType::BF16 } else { x.dtype() })?;
        let args = [
            Arg::Out(&out),
            Arg::In(&x),
            Arg::In(&groups.tiles),
            Arg::size(shape.outs)?,
            Arg::optional(bias),
            Arg::U32(product as u32),
            Arg::U32(matrix.has_whole_chunks.into()),
            matrix.arg(),
        ];
        self.launch_grouped(
            (product, shape),
            &groups,
            &args,
            matrix.bytes / layer.groups.len() as u64,
        )?;
        Ok(out.into())
    }
}

impl ExpertOps for Cuda {
    fn dispatch(&self, x: &Tensor, routing: &Routing, dtype: DType) -> Result<Tensor> {
        check_dispatch(x, routing, dtype)?;
        rows::gather(self, x.on_gpu()?, &routing.tokens, dtype)
    }

    fn combine(&self, y: &Tensor, routing: &Routing) -> Result<Tensor> {
        let [tokens, chosen, width] = check_combine(y, routing)?;
        let out = self.new_tensor(&[tokens, width], DType::F32)?;
        let rows = GpuTensor::upload(&self.gpu, &routing.rows, routing.rows.len())?;
        let args = [
            Arg::In(y.on_gpu()?),
            Arg::In(&rows),
            Arg::Out(&out),
            Arg::U64(out.count() as u64),
            Arg::size(chosen)?,
            Arg::size(width)?,
        ];
        self.gpu.launch(&Launch::each("combine_routed", out.count(), &args))?;
        Ok(out.into())
    }

    fn linear(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let product = (Product::Forward, GroupedShape::of_linear(x, layer)?);
        self.grouped_product(product, x, layer, self.activations)
    }

    fn linear_dx(&self, dy: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let product = (Product::InputGradient, GroupedShape::of_linear_dx(dy, layer)?);
        self.grouped_product(product, dy, layer, self.activations)
    }

    fn add_linear_dw(
        &self,
        sum: &Tensor,
        dy: &Tensor,
        x: &Tensor,
        groups: &[Range<usize>],
    ) -> Result<()> {
        let shape = GroupedShape::of_linear_dw([sum, dy, x], groups)?;
        let sum = sum.on_gpu()?;
        require_tensor(sum, sum.dims(), &[DType::F32])?;
        Arg::size(sum.dims()[0])?;
        let expert_bytes = sum.bytes() / groups.len() as u64;
        let groups = self.groups.get(&self.gpu, groups)?;
        let args = [
            Arg::Part(sum),
            Arg::In(dy.on_gpu()?),
            Arg::In(&groups.whole),
            Arg::size(shape.outs)?,
            Arg::In(x.on_gpu()?),
            Arg::size(shape.ins)?,
        ];
        self.launch_grouped((Product::WeightGradient, shape), &groups, &args, 2 * expert_bytes)
    }

    fn sum_groups(&self, dy: &Tensor, groups: &[Range<usize>]) -> Result<Tensor> {
        let width = check_sum(dy, groups)?;
        let sums = GpuTensor::zeros(&self.gpu, (groups.len(), width), DType::F32)?;
        let groups = self.groups.get(&self.gpu, groups)?;
        let count = groups.whole.dims()[0] * width;
        let args = [
            Arg::In(dy.on_gpu()?),
            Arg::In(&groups.whole),
            Arg::Out(&sums),
            Arg::U64(count as u64),
            Arg::size(width)?,
        ];
        self.gpu.launch(&Launch::each("sum_groups", count, &args))?;
        Ok(sums.into())
    }

    fn decode(&self, x: &Tensor, layer: GroupedLinear<'_>) -> Result<Tensor> {
        let product = (Product::Forward, GroupedShape::of_linear(x, layer)?);
        self.grouped_product(product, x, layer, DType::F32)
    }
}
