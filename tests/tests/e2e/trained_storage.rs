//! A result runs where it was trained: on a GPU that holds its base only in 4 bits.

use std::fs::{self, File};
use std::process::{Command, Output};

use fleetune_shared::ByteSize;
use fleetune_stub_nvml::GpuAnswer;
use fleetune_test_support::stand_in_driver;
use fleetune_tests::lab::{LLAMA_3_2_1B, Lab, SMOLLM2_135M, qlora};
use fleetune_tests::{Process, command};
use serde_json::{Value, json};

use crate::PROGRAM;

/// Sizes of GPUs in MiB. The weights of [`SMOLLM2_135M`] have 257 in 16 bits, and 106 in 4.
const BELOW_WEIGHTS: u64 = 250;
const JUST_ABOVE_WEIGHTS: u64 = 258;
const AMPLE: u64 = 4096;

const TAKEN: &str = "so the base is quantised to nf4-dq as in the training of";
const CONTINUED: &str = "so the base is quantised as in the adapter's training";

/// Returns a command on a machine whose GPU has this many MiB.
fn on_gpu(lab: &Lab, mib: u64, line: &str) -> Command {
    let mut command = command(PROGRAM);
    command
        .args(line.split(' '))
        .current_dir(lab.fleet.folder())
        .env("FLEETUNE_COORDINATOR", lab.fleet.url())
        .env("XDG_CACHE_HOME", lab.fleet.folder().join("cache"))
        .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
        .env("FLEETUNE_STAND_IN_DRY", "1")
        .env("FLEETUNE_STAND_IN_MEMORY", (mib << 20).to_string());
    command
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stderr[..], &output.stdout].concat()).into_owned()
}

/// Runs a line on such a machine, and returns all that it prints.
#[track_caller]
pub(crate) fn run(lab: &Lab, mib: u64, line: &str, succeeds: bool) -> String {
    let typed = lab.fleet.folder().join("typed");
    fs::write(&typed, "Calm\n").unwrap();
    let output = on_gpu(lab, mib, line).stdin(File::open(typed).unwrap()).output().unwrap();
    assert_eq!(output.status.success(), succeeds, "{line}: {}", text_of(&output));
    text_of(&output)
}

pub(crate) fn write_rows(lab: &Lab) {
    let row = json!({"question": "Why?", "answer": "So."});
    fs::write(lab.fleet.folder().join("rows.jsonl"), row.to_string()).unwrap();
}

/// Returns a lab with the folder `sft`, an adapter that was trained in 4 bits.
fn with_local_adapter() -> Lab {
    let lab = Lab::new(PROGRAM);
    let _ = lab.recipe("sft", SMOLLM2_135M, 16, &qlora(&json!({"max_steps": 1, "r": 1})));
    run(&lab, AMPLE, "train sft.json --out sft --device cuda", true);
    write_rows(&lab);
    lab
}

#[test]
#[ignore = "needs a C++ compiler"]
fn local_commands_but_eval_quantise_the_base_only_if_it_does_not_fit() {
    let lab = with_local_adapter();
    for line in ["chat sft", "generate sft Calm", "eval sft --data rows.jsonl"] {
        let line = format!("{line} --device cuda --max-new-tokens 2");
        let is_eval = line.starts_with("eval");
        assert_eq!(run(&lab, AMPLE, &line, true).contains("nf4"), is_eval, "{line}");
        for (mib, reason) in [(BELOW_WEIGHTS, "can hold"), (JUST_ABOVE_WEIGHTS, "too little")] {
            let said = run(&lab, mib, &line, true);
            assert!(said.contains(TAKEN) && (is_eval || said.contains(reason)), "{line}: {said}");
        }
        let said = run(&lab, BELOW_WEIGHTS, &format!("{line} --quantization as-stored"), false);
        assert!(said.contains("out of memory") && said.contains("--quantization"), "{said}");
        assert!(!said.contains("per_device_train_batch_size"), "{said}");
    }

    let line = "eval sft --data rows.jsonl --device cuda --max-new-tokens 2 --no-base --answers \
                said.jsonl --output json --quantization as-trained";
    assert!(run(&lab, AMPLE, line, true).contains(r#""quantization": "nf4-dq""#));
    let answer = fs::read_to_string(lab.fleet.folder().join("said.jsonl")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&answer).unwrap()["quantization"], "nf4-dq");

    let line =
        "serve sft --device cuda --listen 127.0.0.1:0 --max-model-len 64 --kv-cache-tokens 64";
    for mib in [BELOW_WEIGHTS, JUST_ABOVE_WEIGHTS, AMPLE] {
        let log = lab.fleet.folder().join(format!("serve-{mib}.log"));
        let said = Process::spawn(&mut on_gpu(&lab, mib, line), log).ready().output();
        assert_eq!(said.contains(TAKEN), mib != AMPLE, "{said}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_server_whose_longest_prompt_would_not_fit_does_not_start() {
    let lab = with_local_adapter();
    // The weights and the cache take 347 MiB.
    let line = "serve sft --device cuda --listen 127.0.0.1:0 --quantization as-stored \
                --kv-cache-tokens 4096 --max-num-batched-tokens 4096";
    let start = |mib: u64| {
        let log = lab.fleet.folder().join(format!("serve-{mib}.log"));
        Process::spawn(&mut on_gpu(&lab, mib, line), log)
    };
    let mut refused = start(380);
    assert!(!refused.wait().success());
    let said = refused.output();
    assert!(said.contains("out of memory") && said.contains("--max-num-batched-tokens"), "{said}");
    // Adapters get only what the longest prompt leaves.
    for (mib, expected) in [(1024, 200 << 20..700 << 20), (AMPLE, 2 << 30..(2 << 30) + 1)] {
        let said = start(mib).ready().output();
        let share = said.split_once("adapters have ").and_then(|(_, it)| it.lines().next());
        let share: ByteSize = share.expect(&said).parse().unwrap();
        assert!(expected.contains(&share.0), "{said}");
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_chat_quantises_a_base_that_loads_but_leaves_no_room_for_an_answer() {
    let lab = with_local_adapter();
    let chat = |mib: u64, typed: &str, flags: &str| {
        let path = lab.fleet.folder().join("typed");
        fs::write(&path, typed).unwrap();
        let line = format!("chat sft --device cuda --max-new-tokens 2{flags}");
        on_gpu(&lab, mib, &line).stdin(File::open(path).unwrap()).output().unwrap()
    };
    let loads = |mib: &u64| chat(*mib, "", " --quantization as-stored").status.success();
    let mib = (JUST_ABOVE_WEIGHTS..AMPLE).step_by(16).find(loads).unwrap();
    let long = "Calm ".repeat(600) + "\n";
    assert!(!chat(mib, &long, " --quantization as-stored").status.success());
    let answered = chat(mib, &long, "");
    assert!(answered.status.success(), "{}", text_of(&answered));
    assert!(text_of(&answered).contains(TAKEN), "{}", text_of(&answered));
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_local_training_continues_in_the_storage_of_its_adapter_if_nothing_else_fits() {
    let lab = with_local_adapter();
    let keys = json!({"init_adapter": "sft", "max_steps": 1, "r": 1, "save_steps": 1});
    let _ = lab.recipe("next", SMOLLM2_135M, 16, &keys);
    let train = |out: &str| format!("train next.json --device cuda --out {out}");
    assert!(!run(&lab, AMPLE, &train("a"), true).contains("4-bit base"));
    let retried = run(&lab, JUST_ABOVE_WEIGHTS, &train("retried"), true);
    assert!(retried.contains("is out of memory") && retried.contains(CONTINUED), "{retried}");
    assert!(run(&lab, BELOW_WEIGHTS, &train("b"), true).contains(CONTINUED));
    let resumed = run(&lab, AMPLE, &train("b --resume latest"), true);
    assert!(resumed.contains("on a 4-bit base"), "{resumed}");
    // The new result has recorded the storage.
    let chat = run(&lab, BELOW_WEIGHTS, "chat b --device cuda --max-new-tokens 2", true);
    assert!(chat.contains(TAKEN), "{chat}");
    let own = run(&lab, BELOW_WEIGHTS, &train("c --set load_in_4bit=false"), false);
    assert!(own.contains("out of memory") && !own.contains(CONTINUED), "{own}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_fleet_continues_an_adapter_in_its_storage_if_nothing_else_fits() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu("small", GpuAnswer { total: 880 << 20, reserved: 0, ..GpuAnswer::rtx_3080() });
    let keys = json!({"max_steps": 1, "r": 1});
    let sft = lab.recipe("sft", SMOLLM2_135M, 16, &qlora(&keys));
    assert_eq!(lab.run(&sft)["id"], 1);
    let dpo = json!({"task": "dpo", "init_adapter": "job:1", "max_steps": 1, "r": 1});
    let dpo = lab.recipe("dpo", SMOLLM2_135M, 16, &dpo);
    let continued = lab.run(&dpo);
    assert_eq!(continued["recipe"]["bnb_4bit_use_double_quant"], true);

    let later = json!({"recipe": dpo, "set": {"init_adapter": "job:first"}});
    let last = json!({"recipe": dpo, "set": {"init_adapter": "job:later"}});
    let stages = json!({"stages": {"first": {"recipe": sft}, "later": later, "last": last}});
    let sweep = json!({"parameters": {"per_device_train_batch_size": {"values": [1, 2]}}});
    let swept = json!({"init_adapter": "job:1", "r": 1, "sweep": sweep, "test_split_size": 0.5});
    let _ = lab.recipe("swept", SMOLLM2_135M, 16, &swept);
    fs::write(lab.fleet.folder().join("stages.json"), stages.to_string()).unwrap();
    let lines = [
        ("submit dpo.json --dry-run", 1),
        ("sweep swept.json --dry-run", 1),
        ("pipeline stages.json --dry-run", 2),
        ("estimate dpo.json", 1),
    ];
    for (line, count) in lines {
        let said = run(&lab, AMPLE, line, true);
        assert_eq!(said.matches(CONTINUED).count(), count, "{line}: {said}");
    }
    let own = run(&lab, AMPLE, "submit dpo.json --set load_in_4bit=false", false);
    assert!(own.contains("fits no GPU") && !own.contains(CONTINUED), "{own}");

    // The GPU that trained it has too little memory for the usual decoder.
    write_rows(&lab);
    let flags = "--data rows.jsonl --max-new-tokens 2";
    let said = run(&lab, AMPLE, &format!("eval job:2 {flags} --fleet --wait"), true);
    assert!(said.contains("1 row, on a base in nf4-dq"), "{said}");
    assert_eq!(lab.fleet.show(3)["quantization"], "nf4-dq");

    lab.add_gpu("large", GpuAnswer::rtx_3080());
    for (line, _) in lines {
        assert!(!run(&lab, AMPLE, line, true).contains(CONTINUED), "{line}");
    }

    let said = run(&lab, BELOW_WEIGHTS, &format!("eval job:2 {flags} --device cuda"), true);
    assert!(said.contains(TAKEN), "{said}");
    let pulled = run(&lab, AMPLE, "adapters pull 2 --out pulled", true);
    let said = run(&lab, BELOW_WEIGHTS, "chat pulled --device cuda --max-new-tokens 2", true);
    assert!(said.contains(TAKEN), "{pulled}{said}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_pipeline_reuses_what_a_gpu_that_has_left_trained_as_written() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu("large", GpuAnswer::rtx_3080());
    let sft = lab.recipe("sft", SMOLLM2_135M, 16, &qlora(&json!({"max_steps": 1, "r": 1})));
    let mut keys =
        json!({"init_adapter": "job:first", "max_steps": 1, "r": 1, "test_split_size": 0.5});
    let next = lab.recipe("next", SMOLLM2_135M, 16, &keys);
    keys["sweep"] = json!({"parameters": {"learning_rate": {"values": [0.001]}}});
    let swept = lab.recipe("swept", SMOLLM2_135M, 16, &keys);
    let stages = json!({"stages": {
        "first": {"recipe": sft}, "job": {"recipe": next}, "swept": {"sweep": swept},
    }});
    fs::write(lab.fleet.folder().join("stages.json"), stages.to_string()).unwrap();
    assert!(!run(&lab, AMPLE, "pipeline stages.json --wait", true).contains(CONTINUED));

    lab.add_gpu("small", GpuAnswer { total: 880 << 20, reserved: 0, ..GpuAnswer::rtx_3080() });
    lab.fleet.kill_agent("large");
    lab.fleet.agent_when("large", "to be gone", |agent| !agent.connected);
    run(&lab, AMPLE, "agent remove large", true);
    let again = run(&lab, AMPLE, "pipeline stages.json --dry-run", true);
    assert_eq!(again.matches("reuses an earlier result").count(), 3, "{again}");
    assert!(!again.contains(CONTINUED) && again.contains("--set job:load_in_4bit"), "{again}");
    let changed = run(&lab, AMPLE, "pipeline stages.json --dry-run --set swept:seed=1", true);
    assert_eq!(changed.matches(CONTINUED).count(), 1, "{changed}");
}

#[test]
#[ignore = "slow"]
fn a_large_model_on_the_cpu_names_its_size_and_the_gpus() {
    let lab = Lab::new(PROGRAM);
    let [large, small] = [LLAMA_3_2_1B, SMOLLM2_135M]
        .map(|shape| text_of(&lab.fleet.cli(&["chat", lab.model(shape).to_str().unwrap()])));
    let parts = ["the CPU computes a model of 2.30 GiB", "--device cuda", "--fleet"];
    assert!(parts.iter().all(|part| large.contains(part)), "{large}");
    assert!(!small.contains("the CPU computes"), "{small}");
}
