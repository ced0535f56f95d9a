//! Memory estimates compared with the measured peak of a run.
//!
//! Some cases always run, on small models with random weights. An ignored test runs one group of the
//! others, which the commit selects.
//!
//! | variable | selects |
//! |---|---|
//! | `FLEETUNE_ESTIMATE_CASE` | cases by a part of their name, or `all`, on SmolLM2 (`scripts/fetch-smollm2`) |
//! | `FLEETUNE_ESTIMATE_SMALL` | the small model for those |
//! | `FLEETUNE_ESTIMATE_FAMILY` | cases of other architectures, in the same way |
//! | `FLEETUNE_ESTIMATE_GROUP` | the group of the ignored test |
//!
//! Each test needs its own process, because the allocator counts the memory of the whole process.

use std::collections::HashMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use fleetune_model::{Model, save, spec_of};
use fleetune_shared::recipe::{Online, RecipeKeys};
use fleetune_shared::{ByteSize, Device, Estimate, Recipe, TrainOrder, TrainerEvent};
use fleetune_test_support::{in_child_process, smollm2};
use fleetune_train::bench::{synthetic_size, write_rows};
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use crate::llama::write_llama;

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
    (
        "grpo",
        (4, 256),
        "task: grpo\nnum_generations: 4\nmax_completion_length: 16\ndtype: bfloat16",
    ),
    (
        "grpo, rollout",
        (1, 48),
        "task: grpo\ngradient_accumulation_steps: 64\nmax_completion_length: 8\ndtype: float32",
    ),
    (
        "grpo, spanned prompts",
        (3, 256),
        "task: grpo\nnum_generations: 4\ngradient_accumulation_steps: 4\nmax_completion_length: 32\n\
         entropy_coef: 0.01\ndtype: bfloat16",
    ),
    (
        "grpo, full",
        (2, 256),
        "task: grpo\nnum_generations: 2\nmax_completion_length: 16\nbeta: 0.1\nuse_peft: false\ndtype: bfloat16",
    ),
    ("rloo", (4, 256), "task: rloo\nmax_completion_length: 16\nload_in_4bit: true"),
    ("online pairs", (2, 256), "task: online_dpo\nmax_new_tokens: 16\ndtype: float32"),
    ("ppo", (2, 128), "task: ppo\nresponse_length: 8\nrewards: [{model: reward}]\ndtype: bfloat16"),
    ("ppo, no reward model", (2, 256), "task: ppo\nresponse_length: 16\nr: 32\ndtype: float32"),
];

/// Cases that need the file format, the depth or the size of the real model.
const ONLY_SMOLLM2: [&str; 3] = ["lora on gguf", "lora, upper blocks", "full, in backward"];

/// Returns the bytes by which the estimates of an architecture may exceed [`APART`]. They allow for the
/// buffers of eight threads, and on a busy machine only one may be in use at the peak.
fn thread_buffers(architecture: &str) -> u64 {
    match architecture {
        // A thread has 2.6 MiB for the weights and the sums of one expert.
        "clamped experts" => 20 << 20,
        "experts" | "mamba" | "delta rule" => 12 << 20,
        _ => 8 << 20,
    }
}

/// Bytes in which the Mamba layers of 1,024 tokens repeat a common prompt. The rows here have none, and
/// `shared_prompts` has rows that use them.
const GATHERED_ROWS: u64 = 1024 * 4 * (2 * 1036 + 768);

/// Bytes by which the estimate of a rollout may exceed [`APART`], since it allows for a copy of all logits and
/// for gaps between tensors.
const DECODER_BUFFERS: u64 = 8 << 20;

/// Name, and the keys in which `config.json` differs from that of [`family`].
pub(crate) const FAMILIES: &[(&str, &str)] = &[
    (
        "delta rule",
        r#"{"model_type": "qwen3_5_text", "num_hidden_layers": 4, "linear_num_key_heads": 2,
        "linear_num_value_heads": 4}"#,
    ),
    (
        "mamba",
        r#"{"model_type": "nemotron_h", "hybrid_override_pattern": "M-M*-M-", "num_hidden_layers": 7,
        "mamba_num_heads": 12, "mamba_head_dim": 64, "n_groups": 1, "ssm_state_size": 128}"#,
    ),
    ("convolution", r#"{"model_type": "lfm3", "num_hidden_layers": 5}"#),
    (
        "experts",
        r#"{"model_type": "qwen3_moe", "num_experts": 16, "num_experts_per_tok": 4,
        "moe_intermediate_size": 192}"#,
    ),
    (
        "clamped experts",
        r#"{"model_type": "gpt_oss", "intermediate_size": 384, "num_local_experts": 8}"#,
    ),
    (
        "per-layer embeddings",
        r#"{"model_type": "gemma4_text", "num_hidden_layers": 6, "sliding_window_pattern": 2,
        "num_kv_shared_layers": 2, "global_head_dim": 128, "hidden_size_per_layer_input": 64,
        "vocab_size_per_layer_input": 4096, "final_logit_softcapping": 30}"#,
    ),
    (
        "streams",
        r#"{"model_type": "qwen4_moe_text", "full_attention_interval": 3, "linear_num_key_heads": 2,
        "linear_num_value_heads": 4, "num_experts": 16, "num_experts_per_tok": 4, "moe_intermediate_size": 128,
        "shared_expert_intermediate_size": 128, "hc_lowrank": 64, "ple_layer_ids": [2], "eos_token_id": 2,
        "ngram_vocab_size_base": 4096, "split_ngram_parts": 1, "indexer_head_dim": 64,
        "indexer_budget": 512}"#,
    ),
    ("learned positions", r#"{"model_type": "gpt2"}"#),
    ("parallel layers", r#"{"model_type": "phi"}"#),
    ("xielu", r#"{"model_type": "apertus", "hidden_act": "xielu"}"#),
    ("gated attention", r#"{"model_type": "muse_glimmer_text"}"#),
];

/// Cases for each of [`FAMILIES`].
const FAMILY_CASES: &[Case] = &[
    ("lora bf16", (1, 512), "dtype: bfloat16"),
    ("grpo", (4, 128), "task: grpo\nnum_generations: 4\nmax_completion_length: 8\ndtype: bfloat16"),
    ("lora f32", (2, 512), "dtype: float32"),
    ("block nf4", (1, 1024), "gradient_checkpointing: block\nload_in_4bit: true\ndtype: bfloat16"),
    (
        "selective dora",
        (1, 1024),
        "gradient_checkpointing: selective\nuse_dora: true\ndtype: bfloat16",
    ),
    ("full bf16", (1, 1024), "use_peft: false\ndtype: bfloat16"),
];

/// Replaces the case of this name for `experts`, whose default targets include parameters, which DoRA
/// refuses.
const DORA_ON_ATTENTION: Case = (
    "selective dora",
    (1, 1024),
    "gradient_checkpointing: selective\nuse_dora: true\ndtype: bfloat16\n\
     target_modules: [q_proj, k_proj, v_proj, o_proj]",
);

/// Names of the measurements that always run.
const EVERY_TIME: [&str; 8] = [
    "lora bf16",
    "lora nf4",
    "full bf16",
    "dpo",
    "block f32",
    "ppo",
    "per-layer embeddings, lora bf16",
    "streams, lora bf16",
];

/// Number of groups into which the other measurements are dealt.
const GROUPS: usize = 7;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Base {
    Smollm2,
    FewLayers,
    /// An entry of [`FAMILIES`].
    Family(&'static str, &'static str),
}

/// A case on a model.
struct Measurement {
    name: String,
    base: Base,
    case: &'static Case,
}

/// Returns [`CASES`] on `base` where that is possible, and then the cases of all families.
fn measurements(base: Base) -> impl Iterator<Item = Measurement> {
    let of_llama = CASES.iter().map(move |case| {
        let base = if ONLY_SMOLLM2.contains(&case.0) { Base::Smollm2 } else { base };
        Measurement { name: case.0.to_owned(), base, case }
    });
    of_llama.chain(FAMILIES.iter().flat_map(|&(family, keys)| {
        FAMILY_CASES.iter().map(move |case| {
            let is_replaced = family == "experts" && case.0 == DORA_ON_ATTENTION.0;
            let case = if is_replaced { &DORA_ON_ATTENTION } else { case };
            Measurement {
                name: format!("{family}, {}", case.0),
                base: Base::Family(family, keys),
                case,
            }
        })
    }))
}

/// Returns the device, which scripts/test-behind-stand-in sets.
pub(crate) fn device() -> Device {
    match env::var("FLEETUNE_TEST_DEVICE").as_deref() {
        Ok("cuda") => Device::Cuda,
        _ => Device::Cpu,
    }
}

/// Creates a model of SmolLM2's width.
pub(crate) fn few_layers(folder: &Path) -> PathBuf {
    let config = json!({
        "model_type": "llama", "hidden_size": 576, "intermediate_size": 1536, "num_hidden_layers": 5,
        "num_attention_heads": 9, "num_key_value_heads": 3, "vocab_size": 8192,
        "max_position_embeddings": 2048, "rms_norm_eps": 1e-5, "tie_word_embeddings": true,
    });
    let path = folder.join("model");
    std::fs::create_dir(&path).unwrap();
    write_llama(&path, &config);
    path
}

/// Creates a model of about 10 million parameters with random weights.
pub(crate) fn family(path: PathBuf, keys: &str) -> PathBuf {
    let mut config = json!({
        "hidden_size": 384, "intermediate_size": 1024, "num_hidden_layers": 3, "num_attention_heads": 6,
        "num_key_value_heads": 2, "head_dim": 64, "vocab_size": 4096, "pad_token_id": 0,
    });
    let Value::Object(keys) = serde_json::from_str(keys).unwrap() else { panic!("{keys}") };
    config.as_object_mut().unwrap().extend(keys);
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("config.json"), config.to_string()).unwrap();
    save(&path, &Model::random(&path, 1).unwrap(), &path).unwrap();
    path
}

/// Runs one step on full rows into the folder `out`. Returns the measured peak and the estimate.
fn run(out: &Path, model: &Path, size: (usize, usize), keys: &str) -> (ByteSize, Estimate) {
    let summary = train(&order(out, model, size, keys), &mut SilentObserver)
        .unwrap_or_else(|error| panic!("{keys}: {error}"));
    (summary.memory_bytes_peak, summary.estimate.unwrap())
}

/// Returns the order of that run, and writes its rows.
pub(crate) fn order(
    out: &Path,
    model: &Path,
    (rows, tokens): (usize, usize),
    keys: &str,
) -> TrainOrder {
    let auto =
        if keys.contains("gradient_checkpointing") { "" } else { "gradient_checkpointing: auto\n" };
    let text = format!(
        "model_name_or_path: m\ndataset_name: d\nper_device_train_batch_size: {rows}\nmax_length: {tokens}\n\
         max_steps: 1\nsave_steps: 0\n{auto}{keys}"
    );
    let mut file = RecipeKeys::read(&text).unwrap();
    // Random weights amplify any rounding.
    file.allow_imprecise_gradient = Some(true);
    if file.task.unwrap_or_default().is_online() {
        file.rewards.get_or_insert_with(|| vec![json!({"expression": "completion_ids | sum"})]);
    }
    let recipe = Recipe::try_from(file).unwrap_or_else(|error| panic!("{keys}: {error}"));
    let train_reward_model = |name: &str| {
        let folder = out.join(name);
        // An estimate assumes this rank.
        run(&folder, model, (1, 8), "task: reward\nr: 16");
        folder
    };
    let named = recipe.objective.online().into_iter().flat_map(Online::reward_models);
    let reward_models = named.map(train_reward_model).collect();
    std::fs::create_dir_all(out).unwrap();
    let (data, (count, length)) = (out.join("rows.jsonl"), synthetic_size(&recipe));
    let vocab = spec_of(model).unwrap().vocab_size;
    write_rows(&data, &recipe.objective, count, length, vocab).unwrap();
    TrainOrder {
        recipe,
        model: model.into(),
        data: data.into(),
        init_adapter: None,
        out: out.into(),
        resume_from: None,
        device: device(),
        memory_bytes_limit: None,
        memory_bytes_budget: None,
        pause_at: None,
        reward_models,
    }
}

/// Runs a case, and returns whether its estimate is at least its peak and its tensors are close to
/// that. `spare` bytes of them may be unused.
fn is_close(folder: &Path, model: &Path, name: &str, (_, size, keys): &Case, spare: u64) -> bool {
    let out = folder.join("out");
    let (peak, estimate) = run(&out, model, *size, keys);
    std::fs::remove_dir_all(out).unwrap();
    let total = estimate.total();
    let tensors = total.0 - estimate.runtime.0;
    // The peak on a GPU includes the driver's memory.
    let driver = if device() == Device::Cuda { estimate.runtime.0 } else { 0 };
    let difference = tensors as f64 / (peak.0 - driver) as f64 - 1.0;
    let (rows, tokens) = size;
    eprintln!(
        "{name}, {rows}×{tokens}: peak {peak}, estimate {total}, {:+.1} %",
        100.0 * difference
    );
    let most = APART + spare as f64 / (peak.0 - driver) as f64;
    let is_close = peak <= total && difference <= most;
    if !is_close {
        estimate.parts().iter().for_each(|(part, bytes)| eprintln!("    {part} {bytes}"));
    }
    is_close
}

/// Runs the measurements one after another, and fails if an estimate is not close.
fn check(selected: impl Iterator<Item = Measurement>) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, mut models, mut wrong) = (folder.path(), HashMap::new(), Vec::new());
    for Measurement { name, base, case } in selected {
        let model = models.entry(base).or_insert_with(|| match base {
            Base::Smollm2 => smollm2(),
            Base::FewLayers => few_layers(folder),
            Base::Family(architecture, keys) => family(folder.join(architecture), keys),
        });
        let spare = match base {
            Base::Family("mamba", _) => thread_buffers("mamba") + GATHERED_ROWS,
            Base::Family(architecture, _) => thread_buffers(architecture),
            _ if name.ends_with("rollout") => DECODER_BUFFERS,
            _ => 0,
        };
        if !is_close(folder, model, &name, case, spare) {
            wrong.push(name);
        }
    }
    assert!(!models.is_empty(), "the environment selects no case");
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
#[ignore = "slow"]
fn estimate_matches_measured_peak() {
    in_child_process(&[], || {
        let [case, of_family] =
            ["FLEETUNE_ESTIMATE_CASE", "FLEETUNE_ESTIMATE_FAMILY"].map(|key| env::var(key).ok());
        if case.is_none() && of_family.is_none() {
            return check(
                measurements(Base::FewLayers).filter(|it| EVERY_TIME.contains(&&*it.name)),
            );
        }
        let is_small = env::var_os("FLEETUNE_ESTIMATE_SMALL").is_some();
        check(measurements(if is_small { Base::FewLayers } else { Base::Smollm2 }).filter(|it| {
            let part = if matches!(it.base, Base::Family(..)) { &of_family } else { &case };
            part.as_ref().is_some_and(|part| part == "all" || it.name.contains(part))
        }));
    });
}

/// Returns the group of the variable, or else that of the committed engine. It asks git at run time,
/// so that a commit rebuilds nothing.
fn group() -> usize {
    if let Ok(text) = env::var("FLEETUNE_ESTIMATE_GROUP") {
        let group = text.parse().ok().filter(|group| *group < GROUPS);
        return group.unwrap_or_else(|| {
            panic!("FLEETUNE_ESTIMATE_GROUP is `{text}`, expected a number below {GROUPS}")
        });
    }
    let git = Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "HEAD:engine"])
        .output();
    let commit = match git {
        Ok(git) if git.status.success() => String::from_utf8(git.stdout).unwrap(),
        failed => panic!("git names no commit; set FLEETUNE_ESTIMATE_GROUP: {failed:?}"),
    };
    usize::from_str_radix(&commit[..7], 16).unwrap() % GROUPS
}

#[test]
#[ignore = "needs SmolLM2 (scripts/fetch-smollm2) and a git checkout"]
fn other_cases_rotate_by_commit() {
    in_child_process(&[], || {
        let group = group();
        eprintln!("one of {GROUPS} groups; repeat it with FLEETUNE_ESTIMATE_GROUP={group}");
        let others = measurements(Base::FewLayers).filter(|it| !EVERY_TIME.contains(&&*it.name));
        check(others.skip(group).step_by(GROUPS));
    });
}
