//! Memory estimates compared with the measured peak of a run.
//!
//! Some cases always run, on a small model with random weights. `FLEETUNE_ESTIMATE_CASE` selects cases by a part of their name, or `all`, and runs
//! them on the real model (`scripts/fetch-smollm2`).
//!
//! This test needs its own process, because the allocator counts the memory of the whole process.

use std::path::{Path, PathBuf};

use fleetune_compute::memory;
use fleetune_model::{Model, save, spec_of};
use fleetune_shared::{ByteSize, Device, Estimate, Recipe, TrainOrder, TrainerEvent};
use fleetune_test_support::smollm2;
use fleetune_train::bench::write_rows;
use fleetune_train::{Observer, train};
use serde_json::json;

#[global_allocator]
static ALLOCATOR: memory::TrackingAllocator = memory::TrackingAllocator;

struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: TrainerEvent) {}
}

/// Maximum relative excess of the estimate over the measured peak, without process memory, which
/// differs between machines. The estimate must never be too low.
const APART: f64 = 0.05;

/// Name, rows and tokens of a micro-batch, and recipe keys.
type Case = (&'static str, (usize, usize), &'static str);

const CASES: &[Case] = &[
    ("lora f32", (2, 256), "dtype: float32"),
    ("lora f32, long", (1, 1024), "dtype: float32"),
    ("lora bf16", (4, 256), "dtype: bfloat16"),
    ("lora bf16, long", (2, 1024), "dtype: bfloat16"),
    ("lora on gguf", (2, 256), ""),
    ("lora nf4", (2, 256), "load_in_4bit: true\nbnb_4bit_use_double_quant: true"),
    ("lora nf4 in bf16", (2, 256), "load_in_4bit: true\ndtype: bfloat16"),
    ("lora int8", (2, 256), "load_in_8bit: true"),
    ("lora, upper blocks", (2, 256), "layers_to_transform: [24, 25, 26, 27, 28, 29]"),
    ("lora, dropout", (2, 256), "lora_dropout: 0.1\ndtype: bfloat16"),
    ("lora, accumulated", (2, 256), "gradient_accumulation_steps: 2\ndtype: bfloat16"),
    ("dora bf16", (2, 256), "use_dora: true\ndtype: bfloat16"),
    ("ia3 f32", (2, 256), "peft_type: IA3\ndtype: float32"),
    ("selective", (2, 1024), "gradient_checkpointing: selective\ndtype: bfloat16"),
    ("block", (2, 1024), "gradient_checkpointing: block\ndtype: bfloat16"),
    ("block f32", (1, 1024), "gradient_checkpointing: block\ndtype: float32"),
    ("full f32", (2, 256), "use_peft: false\ndtype: float32"),
    ("full bf16", (2, 256), "use_peft: false\ndtype: bfloat16"),
    ("full, 8-bit", (2, 256), "use_peft: false\noptim: adamw_8bit\ndtype: float32"),
    (
        "full, 16-bit",
        (2, 256),
        "use_peft: false\ndtype: bfloat16\noptim: adamw_anyprecision\n\
         optim_args: momentum_dtype=bfloat16,variance_dtype=bfloat16",
    ),
    (
        "full, in backward",
        (2, 256),
        "use_peft: false\noptimizer_in_backward: true\nmax_grad_norm: 0\noptim: adafactor\ndtype: bfloat16",
    ),
    ("freeze", (2, 256), "use_peft: false\nfreeze_trainable_layers: 4\ndtype: float32"),
    ("dpo", (1, 256), "task: dpo\ndtype: bfloat16"),
    ("kto", (2, 256), "task: kto\ndtype: bfloat16"),
    ("orpo", (1, 256), "task: orpo\ndtype: float32"),
    ("reward", (1, 256), "task: reward\ndtype: bfloat16"),
];

/// Cases that always run.
const EVERY_TIME: [&str; 5] = ["lora bf16", "lora nf4", "full bf16", "dpo", "block f32"];

/// Returns the device, which scripts/test-behind-stand-in sets.
fn device() -> Device {
    match std::env::var("FLEETUNE_TEST_DEVICE").as_deref() {
        Ok("cuda") => Device::Cuda,
        _ => Device::Cpu,
    }
}

/// Creates a model of SmolLM2's width with random weights.
fn few_layers(folder: &Path) -> PathBuf {
    let config = json!({
        "model_type": "llama", "hidden_size": 576, "intermediate_size": 1536, "num_hidden_layers": 5,
        "num_attention_heads": 9, "num_key_value_heads": 3, "vocab_size": 8192,
        "max_position_embeddings": 2048, "rms_norm_eps": 1e-5, "tie_word_embeddings": true,
    });
    let path = folder.join("model");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("config.json"), config.to_string()).unwrap();
    save(&path, &Model::random(&path, 1).unwrap(), &path).unwrap();
    path
}

/// Runs one step on full rows, with an optional memory limit. Returns the measured peak and the
/// estimate.
fn run(
    folder: &Path,
    model: &Path,
    (rows, tokens): (usize, usize),
    keys: &str,
    limit: Option<ByteSize>,
) -> (ByteSize, Estimate) {
    let auto =
        if keys.contains("gradient_checkpointing") { "" } else { "gradient_checkpointing: auto\n" };
    let recipe = Recipe::read(&format!(
        "model_name_or_path: m\ndataset_name: d\nper_device_train_batch_size: {rows}\nmax_length: {tokens}\n\
         max_steps: 1\nsave_steps: 0\n{auto}{keys}"
    ));
    let recipe = recipe.unwrap_or_else(|error| panic!("{keys}: {error}"));
    let data = folder.join("rows.jsonl");
    let count = rows * recipe.batching.accumulation;
    let vocab = spec_of(model).unwrap().vocab_size;
    write_rows(&data, &recipe.objective, count, tokens, vocab).unwrap();
    let order = TrainOrder {
        recipe,
        model: model.into(),
        data: data.into(),
        init_adapter: None,
        out: folder.join("out"),
        resume_from: None,
        device: device(),
        memory_bytes_limit: limit,
        memory_bytes_budget: None,
        pause_at: None,
    };
    let summary =
        train(&order, &mut SilentObserver).unwrap_or_else(|error| panic!("{keys}: {error}"));
    std::fs::remove_dir_all(&order.out).unwrap();
    (summary.memory_bytes_peak, summary.estimate.unwrap())
}

/// A single test, so that no other test allocates memory during the measurement.
#[test]
fn estimate_matches_measured_peak() {
    let folder = tempfile::tempdir().unwrap();
    let only = std::env::var("FLEETUNE_ESTIMATE_CASE").ok();
    let model = match only {
        Some(_) => smollm2(),
        None => few_layers(folder.path()),
    };
    let asked = |name: &str| match only.as_deref() {
        None => EVERY_TIME.contains(&name),
        Some("all") => true,
        Some(part) => name.contains(part),
    };
    let cases: Vec<_> = CASES.iter().filter(|(name, ..)| asked(name)).collect();
    assert!(!cases.is_empty(), "FLEETUNE_ESTIMATE_CASE matches no case");
    let mut far = Vec::new();
    for (name, size, keys) in cases {
        let (peak, estimate) = run(folder.path(), &model, *size, keys, None);
        let total = estimate.total();
        let tensors = total.0 - estimate.runtime.0;
        // The peak on a GPU includes the driver's memory.
        let driver = if device() == Device::Cuda { estimate.runtime.0 } else { 0 };
        let difference = tensors as f64 / (peak.0 - driver) as f64 - 1.0;
        eprintln!(
            "{name}, {}×{}: peak {peak}, estimate {total}, {:+.1} %",
            size.0,
            size.1,
            100.0 * difference
        );
        if peak > total || difference > APART {
            far.push(*name);
            for (part, bytes) in estimate.parts() {
                eprintln!("    {part} {bytes}");
            }
        }
    }
    assert!(far.is_empty(), "{far:?}");
}
