//! Model files of any size whose weights are zeros, which take no space on disk.

use std::path::Path;

use fleetune_compute::quant::{dynamic8, nf4};
use fleetune_shared::model_spec::packed::blocks::PackedSizes;
use fleetune_shared::model_spec::{ModuleId, ModuleRole, ModuleSpec};
use fleetune_shared::vision::{StoredWeight, VisionSpec};
use fleetune_shared::{BlobHash, ModelSpec, StoredWeights};
use fleetune_test_support::sparse::{Entry, write_weights};
use serde_json::{Value, json};

/// Returns the tensors of a linear layer in NF4 with double quantisation, as bitsandbytes saves it.
fn in_nf4(module: &ModuleSpec) -> Vec<Entry> {
    let (name, count) = (module.weight_name(), module.elements() as usize);
    let blocks = count.div_ceil(64);
    let state = json!({
        "quant_type": "nf4", "blocksize": 64, "dtype": "bfloat16", "shape": module.shape,
        "nested_blocksize": 256, "nested_offset": 0.0,
    });
    let state = state.to_string().into_bytes();
    let bytes = |book: &[f32]| book.iter().flat_map(|it| it.to_le_bytes()).collect();
    vec![
        (format!("{name}.absmax"), "U8", vec![blocks], Vec::new()),
        (format!("{name}.nested_absmax"), "F32", vec![blocks.div_ceil(256)], Vec::new()),
        (format!("{name}.quant_map"), "F32", vec![16], bytes(nf4().values())),
        (format!("{name}.nested_quant_map"), "F32", vec![256], bytes(dynamic8().values())),
        (format!("{name}.quant_state.bitsandbytes__nf4"), "U8", vec![state.len()], state),
        (name, "U8", vec![count / 2, 1], Vec::new()),
    ]
}

/// Returns the tensors of a linear layer, or of each expert, as AutoAWQ saves them with groups of 128.
fn in_awq(module: &ModuleSpec) -> Vec<Entry> {
    let names = match (module.role, module.name.rsplit_once('.')) {
        (ModuleRole::Experts(count), Some((parent, leaf))) => {
            let leaves =
                if leaf == "gate_up_proj" { vec!["gate_proj", "up_proj"] } else { vec![leaf] };
            let of_expert = |at| leaves.iter().map(move |leaf| format!("{parent}.{at}.{leaf}"));
            (0..count).flat_map(of_expert).collect()
        }
        _ => vec![module.name.clone()],
    };
    let (rows, width) = (module.shape[0] / names.len(), module.shape[1]);
    let tensors = |name: &String| {
        [
            (format!("{name}.qweight"), "I32", vec![width, rows / 8], Vec::new()),
            (format!("{name}.qzeros"), "I32", vec![width / 128, rows / 8], Vec::new()),
            (format!("{name}.scales"), "BF16", vec![width / 128, rows], Vec::new()),
        ]
    };
    names.iter().flat_map(tensors).collect()
}

/// Returns the tensors that a file of `spec` has for `module`.
fn entries(module: &ModuleSpec, spec: &ModelSpec) -> Vec<Entry> {
    let dense = |(name, shape)| (name, "BF16", shape, Vec::new());
    let is_packed = PackedSizes::of(spec).is_some_and(|it| it.bytes_of(module).is_some());
    let mut entries = match (module.role, spec.stored) {
        _ if is_packed => in_awq(module),
        (ModuleRole::Linear, Some(StoredWeights::FourBit { .. })) => in_nf4(module),
        (ModuleRole::Experts(count), Some(StoredWeights::Mxfp4)) => {
            let scales = vec![count, module.shape[0] / count, module.shape[1] / 32];
            vec![
                (
                    format!("{}_blocks", module.name),
                    "U8",
                    [&scales[..], &[16]].concat(),
                    Vec::new(),
                ),
                (format!("{}_scales", module.name), "U8", scales, Vec::new()),
            ]
        }
        _ => vec![dense((module.weight_name(), module.shape.clone()))],
    };
    entries.extend(module.bias_tensor().map(dense));
    entries
}

/// Returns the tensors of the vision tower in `config`, if it has one.
fn tower_entries(config: &Value) -> Vec<Entry> {
    let Some(tower) = VisionSpec::from_hf_config(&config.to_string()).unwrap() else {
        return Vec::new();
    };
    let graph = tower.graph();
    let tensors = (0..).map(ModuleId).zip(graph.modules()).flat_map(|(id, module)| {
        let StoredWeight { name, shape, .. } = graph.stored_weight(id).clone();
        std::iter::once((name, shape)).chain(module.bias_tensor())
    });
    tensors.map(|(name, shape)| (name, "BF16", shape, Vec::new())).collect()
}

/// Writes a model in the format that `config` names, or else in bf16. The file holds a fingerprint, as a
/// quantised base does, so that no run has to hash its weights.
pub(crate) fn write_sparse_model(folder: &Path, config: &Value) -> ModelSpec {
    std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
    let spec = fleetune_model::spec_of(folder).unwrap();
    let mut all = tower_entries(config);
    all.extend(spec.stored_modules().iter().flat_map(|it| entries(it, &spec)));
    let fingerprint = json!({"hash": BlobHash([0; 32]), "dtype": null, "sample": []});
    let origin = json!({"fingerprint": fingerprint, "file_sizes": []}).to_string();
    write_weights(&folder.join("model.safetensors"), all, Some(json!({"fleetune.origin": origin})));
    spec
}
