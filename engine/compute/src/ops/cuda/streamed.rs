//! Frozen weights that stay in page-locked host memory, and come to the GPU one block at a time.
//!
//! ```text
//!   weight on the GPU ─▶ to_host ─▶ StreamedBlock::fetch ─▶ slot ◀─ the weights that passes read
//! ```
//!
//! Copies are queued like kernels, in the same order, so none can overtake a read of the slot.

use std::sync::Arc;

use super::quantized::with_tensors;
use crate::gpu::DeviceArray;
use crate::gpu::slot::Slot;
use crate::quant::Weight;
use crate::tensor::GpuTensor;
use crate::{EngineError, Result};

/// Alignment of the tensors of a weight, as in the arena, so that the same kernels read them.
const ALIGNMENT: usize = 256;

/// Returns a weight that is on a GPU with all its tensors in one piece of page-locked memory. Kernels can
/// read it there, but slowly. A weight that is there already stays.
///
/// # Errors
/// If the weight is on the CPU, or the driver refuses the memory.
pub fn to_host(weight: &Weight) -> Result<Weight> {
    let tensors = tensors_of(weight)?;
    if tensors[0].is_pinned() {
        return Ok(weight.clone());
    }
    let gpu = tensors[0].gpu();
    let memory = Arc::new(gpu.allocate_pinned(tensors.iter().map(aligned_bytes).sum())?);
    let mut offset = 0;
    with_tensors(weight, &mut |tensor| {
        let copy = tensor.like_in(&memory, offset);
        offset += aligned_bytes(tensor);
        gpu.transfer(&copy, &tensor.contiguous()?).map(|()| copy)
    })
}

/// The weights of one block in host memory, with the slot that all blocks share.
#[derive(Debug)]
pub struct StreamedBlock {
    slot: Arc<Slot>,
    number: usize,
    /// Bytes of each weight: in the slot, and in host memory.
    copies: Vec<[GpuTensor; 2]>,
}

impl StreamedBlock {
    /// Allocates a slot for the largest of `blocks`, whose weights are those of [`to_host`]. Replaces each
    /// weight by one in the slot, which may be read until another block is fetched.
    ///
    /// # Errors
    /// If there is no weight, or the GPU is out of memory.
    pub fn share_slot(blocks: &mut [Vec<&mut Weight>]) -> Result<Vec<Self>> {
        let whole = |weight: &&mut Weight| Ok(GpuTensor::bytes_of(tensors_of(weight)?[0].memory()));
        let sources = blocks.iter().map(|block| block.iter().map(whole).collect());
        let sources: Vec<Vec<GpuTensor>> = sources.collect::<Result<_>>()?;
        let first = sources.iter().flatten().next();
        let gpu = first.ok_or_else(|| EngineError::internal("no weight to stream"))?.gpu();
        let sizes = sources.iter().map(|block| block.iter().map(GpuTensor::count).sum());
        let slot = Slot::new(gpu, sizes.max().unwrap_or(0))?;
        let mut all = Vec::new();
        for (number, (weights, sources)) in blocks.iter_mut().zip(sources).enumerate() {
            let (mut copies, mut start) = (Vec::new(), 0);
            for (weight, source) in weights.iter_mut().zip(sources) {
                let part = Arc::new(slot.part(number, start as u64, source.bytes()));
                let in_slot = &mut |tensor: &GpuTensor| {
                    Ok(tensor.like_in(&part, (tensor.address() - source.address()) as usize))
                };
                **weight = with_tensors(weight, in_slot)?;
                let target = source.like_in(slot.memory(), start);
                start += source.count();
                copies.push([target, source]);
            }
            all.push(Self { slot: slot.clone(), number, copies });
        }
        Ok(all)
    }

    /// Queues the copy of its weights to the slot, unless they are there. With `poisons`, the slot is first
    /// overwritten, so that a test notices any byte that the copy misses.
    ///
    /// # Errors
    /// If the device fails.
    pub fn fetch(&self, poisons: bool) -> Result<()> {
        let copy = |[to, from]: &[GpuTensor; 2]| to.gpu().transfer(to, from);
        self.slot.fill(self.number, poisons, || self.copies.iter().try_for_each(copy))
    }
}

/// Returns the tensors of a weight on a GPU; it has at least one.
fn tensors_of(weight: &Weight) -> Result<Vec<GpuTensor>> {
    let mut all = Vec::new();
    with_tensors(weight, &mut |tensor| {
        all.push(tensor.clone());
        Ok(tensor.clone())
    })?;
    Ok(all)
}

fn aligned_bytes(tensor: &GpuTensor) -> usize {
    (tensor.bytes() as usize).next_multiple_of(ALIGNMENT)
}

#[cfg(test)]
mod tests {
    use fleetune_test_support::stand_in_driver;

    use super::*;
    use crate::gpu::Gpu;
    use crate::ops::{Backend, Cuda};
    use crate::quant::{Bf16, FourBit, FourBitKind, Int8, QuantizedMatrix, QuantizedStorage};
    use crate::tensor::{DType, Tensor};

    #[test]
    #[ignore = "needs a C++ compiler"]
    fn a_weight_can_be_read_only_while_its_block_is_in_the_slot() {
        let cuda = Cuda::new(Gpu::open(0, Some(stand_in_driver())).unwrap().into(), DType::F32);
        let values = Vec::from_iter((0..3 * 64).map(|i| (i as f32).sin()));
        let stored: [Arc<dyn QuantizedStorage>; 3] = [
            Arc::new(FourBit::encode(&values, FourBitKind::Nf4, true)),
            Arc::new(Int8::encode(&values, 64)),
            Arc::new(Bf16::encode(&values)),
        ];
        let resident = stored
            .map(|it| cuda.on_device(&Weight::Quantized(QuantizedMatrix::new(it, 64))).unwrap());
        let read = |weight: &Weight| {
            let rows: Tensor = cuda.embedding(weight, &[2, 0])?;
            rows.to_dtype(DType::F32)?.flatten_all()?.to_vec1::<f32>()
        };
        let [mut first, mut second, mut third] = resident.each_ref().map(|it| to_host(it).unwrap());
        let blocks = &mut [vec![&mut first, &mut second], vec![&mut third]];
        let blocks = StreamedBlock::share_slot(blocks).unwrap();
        for (block, own, other) in [(0, 0, 2), (1, 2, 0), (0, 1, 2)] {
            let streamed = [&first, &second, &third];
            blocks[block].fetch(true).unwrap();
            assert_eq!(read(streamed[own]).unwrap(), read(&resident[own]).unwrap());
            let error = read(streamed[other]).unwrap_err().to_string();
            assert!(error.contains("outside its block"), "{error}");
        }
    }
}
