//! Runs of models with real shapes behind the dry stand-in, which allocates but does not compute.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use fleetune_shared::{ByteSize, Device, ModelSpec};
use serde_json::{Map, Value, json};

use crate::Scenario;
use crate::gpus::behind_stand_in;

const DRY: &str = "FLEETUNE_STAND_IN_DRY=1";

/// Hidden size, MLP width, layers, heads, key heads and vocabulary.
type Shape = [usize; 6];
const SMOLLM2_135M: Shape = [576, 1536, 30, 9, 3, 49_152];
const QWEN2_5_0_5B: Shape = [896, 4864, 24, 14, 2, 151_936];

/// Writes a model whose bf16 weights are zeros that take no space on disk.
fn write_sparse_model(folder: &Path, shape: Shape) -> ModelSpec {
    let [hidden, inner, layers, heads, kv_heads, vocab] = shape;
    let config = json!({
        "model_type": "llama", "hidden_size": hidden, "intermediate_size": inner,
        "num_hidden_layers": layers, "num_attention_heads": heads, "num_key_value_heads": kv_heads,
        "vocab_size": vocab, "max_position_embeddings": 8192, "rms_norm_eps": 1e-5,
        "tie_word_embeddings": true,
    });
    std::fs::write(folder.join("config.json"), config.to_string()).unwrap();
    let spec = fleetune_model::spec_of(folder).unwrap();
    let (mut header, mut end) = (Map::new(), 0);
    for (name, dims) in fleetune_model::expected_tensors(&spec) {
        let start = end;
        end += 2 * dims.iter().product::<usize>();
        header.insert(name, json!({"dtype": "BF16", "shape": dims, "data_offsets": [start, end]}));
    }
    let mut header = Value::from(header).to_string().into_bytes();
    header.resize(header.len().next_multiple_of(8), b' ');
    let mut file = File::create(folder.join("model.safetensors")).unwrap();
    file.write_all(&[&(header.len() as u64).to_le_bytes()[..], &header].concat()).unwrap();
    file.set_len((8 + header.len() + end) as u64).unwrap();
    spec
}

/// Two steps of LoRA in bf16 on batches of eight rows of 1,024 tokens.
struct FullSize {
    scenario: Scenario,
    spec: ModelSpec,
    _inputs: tempfile::TempDir,
}

impl FullSize {
    fn new(shape: Shape) -> Self {
        let tokens = 1024;
        let inputs = tempfile::tempdir().unwrap();
        let spec = write_sparse_model(inputs.path(), shape);
        let rows = inputs.path().join("rows.jsonl");
        let recipe = json!({
            "dtype": "bfloat16", "r": 16, "max_steps": 2, "max_length": tokens, "save_steps": 0,
            "per_device_train_batch_size": 8, "gradient_checkpointing": "auto",
        });
        let scenario = Scenario::new(inputs.path(), &rows, recipe);
        let objective = &scenario.order.recipe.objective;
        fleetune_train::bench::write_rows(&rows, objective, 16, tokens, spec.vocab_size).unwrap();
        Self { scenario, spec, _inputs: inputs }
    }

    fn estimate(&self, budget: Option<ByteSize>) -> ByteSize {
        let (spec, recipe) = (&self.spec, &self.scenario.order.recipe);
        let plan = fleetune_estimate::plan_within(spec, recipe, Device::Cuda, budget);
        fleetune_estimate::estimate_with_plan(spec, recipe, Device::Cuda, &plan).total()
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn gaps_between_tensors_fit_in_a_reservation_of_the_estimate() {
    behind_stand_in(&[DRY], || {
        let mut run = FullSize::new(QWEN2_5_0_5B);
        let least = run.estimate(Some(ByteSize(0)));
        run.scenario.order.memory_bytes_limit = Some(least);
        let peak = run.scenario.run().0.unwrap().memory_bytes_peak;
        assert!(peak <= least && peak.0 > least.0 / 10 * 9, "{peak} of {least}");
    });
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_run_without_a_limit_plans_for_the_free_memory() {
    let memory = ByteSize(3 << 30);
    behind_stand_in(&[DRY, &format!("FLEETUNE_STAND_IN_MEMORY={}", memory.0)], || {
        let run = FullSize::new(SMOLLM2_135M);
        let [least, fitting, useful] =
            [Some(ByteSize(0)), Some(memory), None].map(|budget| run.estimate(budget));
        assert!(least < fitting && fitting <= memory && memory < useful);
        let (summary, watch) = run.scenario.run();
        assert_eq!(summary.unwrap().estimate.unwrap().total(), fitting);
        assert!(watch.logged(&format!("under a limit of {memory}")));
    });
}
