//! Llama models for tests of memory, which does not depend on the values of their weights.

use std::path::Path;

use fleetune_model::{expected_tensors, spec_of};
use fleetune_test_support::sparse::write_weights;
use serde_json::Value;

/// A prime, so that neighbouring rows differ.
const PERIOD: u32 = 65_521;

/// Writes a model in f32 whose matrices repeat the same noise. In a dev build, `Model::random` takes
/// longer than the run that is measured.
pub(crate) fn write_llama(folder: &Path, config: &Value) {
    std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
    let value = |i: u32| (i * i % PERIOD) as f32 / PERIOD as f32 * 0.07 - 0.035;
    let noise = Vec::from_iter((0..PERIOD).map(value).flat_map(f32::to_le_bytes));
    let entry = |(name, shape): (String, Vec<usize>)| {
        let pattern = if shape.len() == 1 { &1.0f32.to_le_bytes()[..] } else { &noise };
        let size = 4 * shape.iter().product::<usize>();
        let mut bytes = pattern.repeat(size.div_ceil(pattern.len()));
        bytes.truncate(size);
        (name, "F32", shape, bytes)
    };
    let tensors = expected_tensors(&spec_of(folder).unwrap()).into_iter().map(entry).collect();
    write_weights(&folder.join("model.safetensors"), tensors, None);
}
