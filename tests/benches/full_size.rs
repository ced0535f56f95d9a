//! Models of 1B to 13B parameters through a coordinator and agents, on an RTX 3080 and an RTX 4000
//! Ada that allocate but do not compute. Panics if a job does not go as `fleetune estimate` said.
//!
//! Arguments select parts: `methods`, `mixed`, `pipeline`. `FLEETUNE_PROGRAM` names another binary.
//! The pipeline needs 35 GB of disk space for its merged model.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::collections::BTreeSet;

use fleetune_shared::ByteSize;
use fleetune_stub_nvml::GpuAnswer;
use fleetune_tests::lab::{
    LLAMA_2_13B, LLAMA_3_2_1B, LLAMA_3_2_3B, Lab, MISTRAL_7B, QWEN2_5_0_5B, SMOLLM2_135M,
    peak_and_reserved, qlora,
};
use serde_json::{Value, json};

const GPUS: [&str; 2] = ["RTX 3080", "RTX 4000 Ada"];

fn main() {
    let program = std::env::var("FLEETUNE_PROGRAM");
    let program = program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_fleetune-under-test"));
    let parts: Vec<_> = std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let is_selected = |name: &str| parts.is_empty() || parts.iter().any(|part| part == name);
    if is_selected("methods") || is_selected("mixed") {
        let mut lab = Lab::new(program);
        lab.add_gpu("small", GpuAnswer::rtx_3080());
        lab.add_gpu("large", GpuAnswer::rtx_4000_ada());
        is_selected("methods").then(|| methods(&lab));
        is_selected("mixed").then(|| mixed(&lab));
    }
    if is_selected("pipeline") {
        let mut lab = Lab::new(program);
        lab.add_gpu("small", GpuAnswer::rtx_3080());
        for job in lab.run_pipeline(MISTRAL_7B) {
            println!("{}: {}", job["name"], outcome(&job));
        }
    }
}

fn outcome(job: &Value) -> String {
    let [peak, reserved] = peak_and_reserved(job).map(ByteSize);
    format!("{peak} of {reserved}")
}

/// Submits a recipe; `None` if it is refused.
fn submit(lab: &Lab, words: &[&str]) -> Option<u64> {
    let output = lab.fleet.cli(&[&["--output", "json", "submit"], words].concat());
    let answer: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert!(output.status.success() || answer["error"]["code"] == "refused", "{answer:#}");
    answer["id"].as_u64()
}

/// Runs each method and size on each GPU, and prints a table.
fn methods(lab: &Lab) {
    let full = json!({"use_peft": false});
    let lean = json!({"use_peft": false, "optim": "adamw_8bit", "optimizer_in_backward": true, "max_grad_norm": 0});
    let lora = json!({"r": 16});
    let runs = [
        ("full", vec![LLAMA_3_2_1B, LLAMA_3_2_3B, MISTRAL_7B], full),
        ("full, 8-bit AdamW in the backward pass", vec![LLAMA_3_2_1B], lean),
        ("QLoRA", vec![LLAMA_3_2_1B, LLAMA_3_2_3B, MISTRAL_7B, LLAMA_2_13B], qlora(&lora)),
        ("LoRA", vec![MISTRAL_7B], lora),
        ("DPO with QLoRA", vec![MISTRAL_7B], qlora(&json!({"r": 16, "task": "dpo"}))),
    ];
    println!("| run | estimate | {} |", GPUS.join(" | "));
    for (method, shapes, keys) in runs {
        for shape in shapes {
            let recipe = lab.recipe("method", shape, 1024, &keys);
            let recipe = recipe.to_str().expect("a path in UTF-8");
            let estimate =
                lab.fleet.json(&["estimate", recipe, "--gpu", GPUS[0], "--gpu", GPUS[1]]);
            let estimate = estimate.expect("an estimate");
            let jobs = [0, 1].map(|gpu| {
                let job = submit(lab, &[recipe, "--gpu", GPUS[gpu]]);
                assert_eq!(estimate["gpus"][gpu]["fits"], job.is_some(), "{method}, {shape:?}");
                job
            });
            let cells =
                jobs.map(|job| job.map_or("refused".into(), |job| outcome(&lab.finished(job))));
            let needed = ByteSize(estimate["vram_bytes_needed"].as_u64().expect("bytes"));
            println!("| {} {method} | {needed} | {} |", shape.name, cells.join(" | "));
        }
    }
}

/// Runs 200 jobs that are drawn from 40 seeded recipes. None may run out of memory, and a recipe
/// that was accepted once must be accepted again.
fn mixed(lab: &Lab) {
    let mut state = 33_u64;
    let mut below = |count: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % count
    };
    let recipes: Vec<_> = (0..40)
        .map(|number| {
            let shape = [SMOLLM2_135M, SMOLLM2_135M, QWEN2_5_0_5B, LLAMA_3_2_1B][below(4)];
            let max_length = [256, 512, 1024, 2048][below(4)];
            let mut keys = json!({
                "max_length": max_length, "r": ([4, 16, 64][below(3)]),
                "per_device_train_batch_size": ([1, 2, 8, 16][below(4)]),
                "gradient_checkpointing": (["auto", "none", "selective", "block"][below(4)]),
                "task": (["sft", "sft", "dpo"][below(3)]),
            });
            let storage = [
                ("load_in_4bit", true),
                ("load_in_8bit", true),
                ("use_dora", true),
                ("use_dora", false),
            ];
            let (key, value) = storage[below(4)];
            keys[key] = value.into();
            lab.recipe(&format!("mixed-{number}"), shape, [max_length, 128][below(2)], &keys)
        })
        .collect();
    let (mut fitted, mut running, mut refused, mut fullest) =
        (BTreeSet::new(), Vec::new(), 0, 0.0_f64);
    let mut finish = |job| {
        let [peak, reserved] = peak_and_reserved(&lab.finished(job));
        fullest = fullest.max(peak as f64 / reserved as f64);
    };
    for number in 1..=200 {
        let index = below(recipes.len());
        match submit(lab, &[recipes[index].to_str().expect("a path in UTF-8")]) {
            Some(job) => {
                fitted.insert(index);
                running.push(job);
            }
            None => {
                assert!(!fitted.contains(&index), "recipe {index} fitted before");
                refused += 1;
            }
        }
        // Later submissions meet the corrections that earlier jobs have caused.
        if running.len() > 3 {
            finish(running.remove(0));
        }
        if number % 20 == 0 {
            eprintln!("{number} of 200 jobs are submitted");
        }
    }
    running.into_iter().for_each(finish);
    println!(
        "200 mixed jobs: {refused} refused, the fullest used {:.1} % of its reservation",
        100.0 * fullest
    );
}
