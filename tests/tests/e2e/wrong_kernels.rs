//! Kernels that are wrong only above 40 blocks, and pass the self-test at the opening of the GPU.
//!
//! Each file in `engine/compute/kernels` has a kernel here. The tests of `fleetune-compute` try every kernel.

use std::fs;
use std::path::Path;

use fleetune_model::{Model, save};
use fleetune_test_support::stand_in_driver;
use fleetune_tests::{command, fixture};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;

/// The words of a spot check that fails. The self-test says "off by".
const CAUGHT: &str = "(on NVIDIA GeForce RTX 3080, ";

fn with(mut keys: Value, others: &Value) -> Value {
    keys.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
    keys
}

/// A run of one step on a random model.
struct Job(TempDir);

/// What a run printed, and the loss of its step if it made one.
struct End {
    printed: String,
    loss: Option<f64>,
}

impl Job {
    /// Takes the configuration of the fixture `like` with other `sizes`, and rows of `[count, length]` tokens.
    fn new(like: &str, sizes: &Value, [count, length]: [usize; 2], keys: &Value) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().join("model");
        fs::create_dir(&base).unwrap();
        for name in ["tokenizer.json", "tokenizer_config.json"] {
            fs::copy(fixture("models/tiny-llama").join(name), base.join(name)).unwrap();
        }
        let config = fs::read(fixture(like).join("config.json")).unwrap();
        let config = with(serde_json::from_slice(&config).unwrap(), &json!({"vocab_size": 512}));
        fs::write(base.join("config.json"), with(config, sizes).to_string()).unwrap();
        save(&base, &Model::random(&base, 1).unwrap(), &base).unwrap();
        let row = |row: usize| {
            let ids = Vec::from_iter((0..length).map(|at| 3 + (at * at + 31 * row) % 500));
            json!({"input_ids": ids}).to_string() + "\n"
        };
        fs::write(folder.path().join("rows.jsonl"), (0..count).map(row).collect::<String>())
            .unwrap();
        let recipe = json!({
            "model_name_or_path": "model", "dataset_name": "rows.jsonl", "dataset_format": "tokenized",
            "max_steps": 1, "per_device_train_batch_size": count, "max_length": length, "r": 16,
            "target_modules": "all-linear", "dtype": "float32",
        });
        fs::write(folder.path().join("recipe.yaml"), with(recipe, keys).to_string()).unwrap();
        Self(folder)
    }

    fn narrow(keys: &Value) -> Self {
        Self::new("models/tiny-llama", &json!({}), [8, 64], keys)
    }

    /// Has more than 40 tiles of a product, heads, and blocks of weights in a single short row.
    fn wide(rows: [usize; 2], keys: &Value) -> Self {
        let sizes = json!({
            "num_hidden_layers": 1, "intermediate_size": 5376, "num_attention_heads": 42,
            "num_key_value_heads": 42, "head_dim": 40,
        });
        Self::new("models/tiny-llama", &sizes, rows, keys)
    }

    /// Has experts, gates, recurrent layers and an indexer.
    fn hybrid(rows: [usize; 2], keys: &Value) -> Self {
        Self::new("families/qwen4_moe-text/model", &json!({}), rows, keys)
    }

    fn train(&self, device: &str, variables: &[(&str, &str)]) -> End {
        let out = tempfile::tempdir().unwrap();
        let output = command(PROGRAM)
            .args(["train", "recipe.yaml", "--device", device, "--out"])
            .arg(out.path())
            .current_dir(self.0.path())
            .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
            .env_remove("FLEETUNE_CUBLAS")
            .env("FLEETUNE_STAND_IN_NAME", "NVIDIA GeForce RTX 3080")
            .envs(variables.iter().copied())
            .output()
            .unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        let loss = first_loss(out.path());
        assert_eq!(output.status.success(), loss.is_some(), "{printed}");
        End { printed, loss }
    }

    fn with_broken(&self, kernels: &str) -> End {
        self.train("cuda", &[("FLEETUNE_STAND_IN_BROKEN", kernels)])
    }

    /// Checks that each of `kernels` ends the run before its step, with the name of the GPU.
    fn assert_refused(&self, kernels: &[&str]) {
        for kernel in kernels {
            let End { printed, loss } = self.with_broken(&format!("{kernel}>"));
            let error = printed.split_once("error: ").map_or("", |(_, error)| error);
            assert!(loss.is_none() && error.contains(CAUGHT), "{kernel}: {printed}");
            assert!(
                error.contains("banned on this GPU") && !error.contains("learning_rate"),
                "{error}"
            );
        }
    }

    /// Checks that twins replace all `kernels`, and returns the loss.
    fn loss_without(&self, kernels: &[&str]) -> f64 {
        let End { printed, loss } = self.with_broken(&(kernels.join(">,") + ">"));
        for kernel in kernels {
            // Whole words, because the name of one kernel can begin that of another.
            let names_it = |line: &str| {
                let mut words = line.split(|it: char| !it.is_alphanumeric() && it != '_');
                line.contains(CAUGHT) && words.any(|word| word == *kernel)
            };
            assert!(printed.lines().any(names_it), "{kernel}: {printed}");
        }
        loss.expect(&printed)
    }

    fn assert_loss_of_cpu(&self, loss: f64) {
        let expected = self.train("cpu", &[]).loss.unwrap();
        assert!((loss - expected).abs() < 0.005, "{loss} where the CPU has {expected}");
    }
}

fn first_loss(out: &Path) -> Option<f64> {
    let metrics = fs::read_to_string(out.join("metrics.jsonl")).unwrap_or_default();
    let step: Value = serde_json::from_str(metrics.lines().next()?).unwrap();
    step["loss"].as_f64()
}

/// Returns the keys of GRPO with `answers` for a step, to prompts of `prompt` tokens.
fn grpo(answers: usize, prompt: usize) -> Value {
    json!({
        "task": "grpo", "rewards": [{"expression": "completion_ids | sum"}], "num_generations": 2,
        "per_device_train_batch_size": answers, "max_completion_length": 2, "max_length": prompt + 2,
    })
}

#[test]
#[ignore = "needs a C++ compiler"]
fn training_ends_before_its_first_step_without_a_twin() {
    let kernels = ["rotate", "rms_norm_backward", "cross_entropy_backward", "attention", "adamw"];
    Job::narrow(&json!({})).assert_refused(&kernels);
    Job::wide([1, 80], &json!({})).assert_refused(&["gemm"]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn other_layers_end_it_too() {
    let kernels = [
        "gate",
        "convolution_backward",
        "recurrence_tokens",
        "route_choose",
        "grouped_f32",
        "select_groups",
    ];
    Job::hybrid([16, 64], &json!({})).assert_refused(&kernels);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn decoding_ends_it_too() {
    let job = Job::new("models/tiny-llama", &json!({}), [8, 48], &grpo(16, 48));
    job.assert_refused(&["arrange_inputs", "cache_rows", "expand"]);
    let keys = with(grpo(8, 48), &json!({"target_parameters": ["mlp.experts.down_proj"]}));
    Job::hybrid([4, 48], &keys).assert_refused(&["store_rows", "routed_adapters"]);
}

#[test]
#[ignore = "needs a C++ compiler"]
fn training_continues_on_twins_with_the_loss_of_the_cpu() {
    let job = Job::wide([1, 8], &json!({"dtype": "bfloat16", "load_in_4bit": true}));
    let kernels = ["transfer", "gemm_nt_four_bit", "dequantize", "gemm_nt", "flash_64"];
    job.assert_loss_of_cpu(job.loss_without(&kernels));
    let job =
        Job::hybrid([16, 64], &json!({"dtype": "bfloat16", "allow_imprecise_gradient": true}));
    job.assert_loss_of_cpu(job.loss_without(&["grouped_bf16"]));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn decoding_continues_on_twins() {
    let bf16 = json!({"dtype": "bfloat16"});
    Job::wide([1, 16], &with(grpo(2, 16), &bf16)).loss_without(&["packed_bf16", "flash_paged_64"]);
    Job::new("models/tiny-llama", &json!({}), [24, 2], &grpo(48, 2)).loss_without(&["draw_tokens"]);
}

/// These kernels are right in the launches that get a spot check.
#[test]
#[ignore = "needs a C++ compiler"]
fn a_repeated_pass_finds_results_that_vary() {
    let plain = [("FLEETUNE_BANNED_KERNELS", "fast"), ("FLEETUNE_STAND_IN_BROKEN", "rms_norm~")];
    let End { printed, loss } = Job::narrow(&json!({})).train("cuda", &plain);
    let words = "on NVIDIA GeForce RTX 3080, the same pass gave different results";
    assert!(loss.is_none() && printed.contains(&format!("{words}, also with plain")), "{printed}");

    let sizes = json!({"num_hidden_layers": 3, "num_attention_heads": 1, "num_key_value_heads": 1, "head_dim": 40});
    let job = Job::new("models/tiny-llama", &sizes, [48, 2], &json!({"dtype": "bfloat16"}));
    let End { printed, loss } = job.with_broken("flash_64~");
    assert!(printed.contains(&format!("{words}, so plain kernels replace")), "{printed}");
    job.assert_loss_of_cpu(loss.expect(&printed));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn one_switch_selects_all_twins() {
    let job = Job::wide([1, 8], &json!({"dtype": "bfloat16", "load_in_4bit": true}));
    let crashing =
        "transfer!,four_bit!,gemm_nt_four_bit!,gemm_nt!,gemm_nn!,gemm_tn_flat!,flash_64!";
    let variables = [("FLEETUNE_BANNED_KERNELS", "fast"), ("FLEETUNE_STAND_IN_BROKEN", crashing)];
    let End { printed, loss } = job.train("cuda", &variables);
    assert_eq!(printed.matches("listed in FLEETUNE_BANNED_KERNELS").count(), 1, "{printed}");
    assert!(printed.contains("checked NVIDIA GeForce RTX 3080 with this job's"), "{printed}");
    job.assert_loss_of_cpu(loss.expect(&printed));
}

/// Returns a job whose products are large enough for cuBLAS, and whose adapter has the scale 0.5.
fn qlora() -> Job {
    let keys = json!({"dtype": "bfloat16", "load_in_4bit": true, "lora_alpha": 8});
    Job::new("models/tiny-llama", &json!({}), [4, 64], &keys)
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_product_that_loses_loras_term_is_banned() {
    let job = qlora();
    let End { printed, loss } = job.with_broken("gemm_nt_four_bit-");
    let names_it = |line: &str| line.contains(CAUGHT) && line.contains("gemm_nt_four_bit");
    assert!(printed.lines().any(names_it), "{printed}");
    assert!(loss.is_some(), "{printed}");
    let End { printed, loss } = job.train("cuda", &[("FLEETUNE_SPOT_CHECKS", "all")]);
    assert!(loss.is_some() && !printed.contains("banned"), "{printed}");
}

/// The folder of the stand-in also has a cuBLAS, which the loader would find.
#[test]
#[ignore = "needs a C++ compiler"]
fn an_installed_cublas_runs_only_on_request() {
    let job = qlora();
    let End { printed, .. } = job.train("cuda", &[]);
    assert!(printed.contains("matrix products: Fleetune's kernels, fused"), "{printed}");
    let End { printed, .. } = job.train("cuda", &[("FLEETUNE_CUBLAS", "libcublas.so.12")]);
    assert!(printed.contains("matrix products: cuBLAS (libcublas.so.12)"), "{printed}");
    let End { printed, .. } = job.train("cuda", &[("FLEETUNE_CUBLAS", "libnone.so")]);
    assert!(printed.contains("FLEETUNE_CUBLAS names no working cuBLAS"), "{printed}");
}
