//! Model tests: comparison with transformers, PEFT and autograd, and damaged files.

mod adapter;
mod candle;
mod decoding;
mod dropout;
mod families;
mod family_adapters;
mod generation;
mod gguf;
mod gpu_decoding;
mod gpu_sampling;
mod gpu_waits;
mod gradients;
mod image_decoding;
mod indexer;
mod layer_norm_families;
mod layouts;
mod loading;
mod log_probs;
mod oracle;
mod pairs;
mod parity;
mod passes;
mod policy;
mod quantized;
mod quantized_base;
mod smollm2;
mod vision_text;

use std::collections::HashMap;
use std::path::PathBuf;

use candle_core::{DType, Device, Tensor};
use fleetune_data::Row;
use fleetune_data::batch::{TokenBatch, TokenRow};

/// Returns the path of a file or folder in `tests/fixtures`.
fn fixture(path: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../..", "tests", "fixtures", path].iter().collect()
}

fn tensors(path: &str) -> HashMap<String, Tensor> {
    candle_core::safetensors::load(fixture(path), &Device::Cpu).unwrap()
}

/// Returns the rows of a right-padded batch from transformers, without the padding.
fn rows(tensors: &HashMap<String, Tensor>, suffix: &str) -> Vec<Row> {
    let read = |name: &str| tensors[&format!("{name}{suffix}")].to_vec2::<i64>().unwrap();
    let (ids, labels, mask) = (read("input_ids"), read("labels"), read("attention_mask"));
    ids.iter()
        .zip(&labels)
        .zip(&mask)
        .map(|((ids, labels), mask)| {
            let length = mask.iter().filter(|m| **m == 1).count();
            Row {
                input_ids: ids[..length].iter().map(|id| *id as u32).collect(),
                labels: labels[..length].to_vec(),
            }
        })
        .collect()
}

fn batch(rows: &[Row]) -> TokenBatch {
    TokenBatch::of(&rows.iter().cloned().map(TokenRow::from).collect::<Vec<_>>())
}

/// A tensor of candle, or one of the engine on the CPU.
trait Host {
    fn host(&self) -> Tensor;
}

impl Host for Tensor {
    fn host(&self) -> Tensor {
        self.clone()
    }
}

impl Host for fleetune_compute::tensor::Tensor {
    fn host(&self) -> Tensor {
        self.on_cpu().unwrap().clone()
    }
}

impl<T: Host> Host for &T {
    fn host(&self) -> Tensor {
        (**self).host()
    }
}

fn max_abs(a: &impl Host, b: &impl Host) -> f64 {
    let wide = |tensor: Tensor| tensor.to_dtype(DType::F64).unwrap();
    let difference = (wide(a.host()) - wide(b.host())).unwrap();
    let flat = difference.abs().unwrap().flatten_all().unwrap();
    flat.max(0).unwrap().to_scalar().unwrap()
}

/// Returns the norm of the difference divided by the norm of `expected`.
fn relative(found: &impl Host, expected: &impl Host) -> f64 {
    let wide = |tensor: Tensor| tensor.to_dtype(DType::F64).unwrap();
    let (found, expected) = (wide(found.host()), wide(expected.host()));
    norm(&(found - &expected).unwrap()) / norm(&expected)
}

fn norm(x: &impl Host) -> f64 {
    let x = x.host().to_dtype(DType::F64).unwrap();
    x.sqr().unwrap().sum_all().unwrap().to_scalar::<f64>().unwrap().sqrt()
}
