//! Qwen4's indexed attention far beyond its budget, where the cache has many blocks.

use std::sync::Arc;

use fleetune_compute::gpu::Gpu;
use fleetune_compute::ops::Cuda;
use fleetune_compute::tensor::{DType, Tensor};
use fleetune_model::{KvCache, Model};
use fleetune_test_support::stand_in_driver;

use crate::fixture;

fn load() -> Model {
    Model::load(&fixture("families/qwen4_moe/model")).unwrap()
}

fn numbers(tensor: &Tensor) -> Vec<f32> {
    tensor.flatten_all().unwrap().to_vec1().unwrap()
}

/// Compares `model` with the CPU's logits of `tokens` tokens: packed behind a short example, and decoded
/// in chunks that end inside groups.
fn check(model: &Model, tokens: usize) {
    let ids: Vec<u32> = (0..tokens as u32).map(|at| 10 + at * at % 400).collect();
    let expected = numbers(&load().packed_logits(&ids, &[0, tokens]).unwrap());
    let vocab = expected.len() / tokens;
    let compare = |found: &[f32], expected: &[f32], what: &str| {
        assert_eq!(found.len(), expected.len(), "{what}");
        assert!(found.iter().zip(expected).all(|(a, b)| (a - b).abs() < 2e-4), "{what}");
    };
    let packed = model.packed_logits(&[&ids[..3], &ids].concat(), &[0, 3, 3 + tokens]).unwrap();
    compare(&numbers(&packed)[3 * vocab..], &expected, "packed");
    let (mut cache, mut end) = (KvCache::new(), 0);
    for chunk in ids.chunks(7) {
        end += chunk.len();
        let found = numbers(&model.step(chunk, &mut cache).unwrap());
        compare(&found, &expected[(end - 1) * vocab..end * vocab], &format!("token {end}"));
    }
}

#[test]
fn packing_and_decoding_choose_the_same_keys() {
    check(&load(), 99);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_chooses_the_keys_of_the_cpu() {
    let (mut model, gpu) = (load(), Gpu::open(0, Some(stand_in_driver())).unwrap());
    model.move_to_device(Arc::new(Cuda::new(Arc::new(gpu), DType::F32))).unwrap();
    check(&model, 22);
}
