//! Tests of attention on all backends: the heads of real models, masks, and the indexer.

mod heads;
mod index;

use std::sync::Arc;

use fleetune_test_support::stand_in_driver;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::Cuda;
use crate::gpu::Gpu;
use crate::tensor::slices::tensor;
use crate::tensor::{DType, Tensor};

fn gpus() -> [Cuda; 2] {
    let gpu = || Arc::new(Gpu::open(0, Some(stand_in_driver())).unwrap());
    [DType::F32, DType::BF16].map(|activations| Cuda::new(gpu(), activations))
}

/// Returns multiples of `1 / steps` between −1 and 1, which bf16 holds exactly.
pub(super) fn random(dims: [usize; 2], steps: u32, seed: u64) -> Tensor {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let number = |_| (rng.next_u32() % (2 * steps + 1)) as f32 / steps as f32 - 1.0;
    tensor((0..dims[0] * dims[1]).map(number).collect(), &dims).unwrap()
}

pub(super) fn elements(tensor: &Tensor) -> Vec<f64> {
    tensor.to_cpu().unwrap().to_dtype(DType::F64).unwrap().flatten_all().unwrap().to_vec1().unwrap()
}
