//! `fleetune selftest` behind the stand-in for NVIDIA's driver.

use std::process::Output;

use fleetune_test_support::stand_in_driver;
use fleetune_tests::{command, fixture};
use serde_json::Value;

use crate::PROGRAM;

fn selftest(args: &[&str], variables: &[(&str, &str)]) -> Output {
    let home = tempfile::tempdir().unwrap();
    command(PROGRAM)
        .args(["selftest", "--quick"])
        .args(args)
        .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
        .env_remove("XDG_CONFIG_HOME")
        .env("HOME", home.path())
        .envs(variables.iter().copied())
        .output()
        .unwrap()
}

fn report(args: &[&str], variables: &[(&str, &str)]) -> (Output, Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let output =
        selftest(&[&["--report", file.path().to_str().unwrap()], args].concat(), variables);
    let text = std::fs::read_to_string(file.path()).unwrap();
    let report = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{output:?}"));
    (output, report)
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_report_has_kernels_memory_and_speed() {
    let (output, report) = report(&["--gpu", "0"], &[]);
    assert!(output.status.success() && report["passed"] == true, "{output:?}\n{report:#}");
    assert_eq!(report["system"]["environment"]["CUDA_DEVICE_ORDER"], "PCI_BUS_ID");
    let kernels = &report["kernels"];
    assert_eq!(kernels["gpu"]["name"], "stand-in on the CPU");
    let ops = kernels["ops"].as_array().unwrap();
    for dtype in ["float32", "bfloat16"] {
        assert!(ops.iter().any(|op| op["dtype"] == dtype && op["op"] == "attention, heads of 256"));
    }
    let number = |key: &str| report["training"][key].as_f64().unwrap();
    assert_eq!(number("steps"), 3.0);
    assert!(number("loss_last") < number("loss_first"));
    assert!(number("memory_bytes_peak") > f64::from(640 << 20));
    assert!(number("memory_bytes_peak") <= number("memory_bytes_estimated"));
    for speed in ["tokens_per_second", "tokens_per_second_predicted"] {
        assert!(number(speed).is_normal(), "{speed}");
    }
}

#[test]
fn a_model_is_compared_with_candle_transformers() {
    let run = |model: &str| {
        let mut command = command(PROGRAM);
        command
            .args(["--output", "json", "selftest", "--model"])
            .arg(fixture("models").join(model));
        let output = command.output().unwrap();
        (output.status.success(), serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    for model in ["tiny-mistral", "tiny-qwen2-windowed", "tiny-gemma2", "tiny-gemma3"] {
        let (passed, report) = run(model);
        assert!(
            passed && report["results"][0]["difference"].as_f64().unwrap() < 1e-4,
            "{model}: {report}"
        );
    }
    let (passed, report) = run("tiny-gemma2.gguf");
    assert!(
        !passed && report["error"]["message"].as_str().unwrap().contains("folder of float weights")
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_report_is_written_without_a_gpu_too() {
    let (output, report) = report(&[], &[("CUDA_VISIBLE_DEVICES", "")]);
    assert!(!output.status.success() && report["passed"] == false);
    assert!(report["error"].as_str().unwrap().contains("the driver has 0"), "{report:#}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_check_of_an_agent_passes_behind_a_dry_driver() {
    let output = selftest(&["--device", "cuda"], &[("FLEETUNE_STAND_IN_DRY", "1")]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("all results are correct"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_quick_check_lists_banned_kernels() {
    let args = ["--device", "cuda", "--dtype", "float32", "--output", "json"];
    let output = selftest(&args, &[("FLEETUNE_STAND_IN_BROKEN", "sgd")]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(!output.status.success() && report["passed"] == false, "{report}");
    assert!(report["banned_kernels"]["sgd"].as_str().unwrap().starts_with("SGD: off by"));
}
