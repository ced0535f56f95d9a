//! `fleetune selftest` behind the stand-in for NVIDIA's driver.

use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use fleetune_compute::gpu::known_kernels;
use fleetune_stub_nvml::{ANSWERS, Answers, GpuAnswer, Stub};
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
        // A real cuBLAS in these would be found before that of the stand-in.
        .env_remove("VIRTUAL_ENV")
        .env_remove("CONDA_PREFIX")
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

fn case<'a>(report: &'a Value, name: &str) -> &'a Value {
    let found = report["cases"].as_array().unwrap().iter().find(|case| case["case"] == name);
    found.unwrap_or_else(|| panic!("no case {name} in {report:#}"))
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_report_has_every_part_and_no_secret() {
    // A trainer may write below `/dev`.
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let uuid = "GPU-00000000-0000-0000-0000-000000000000";
    let gpu = GpuAnswer {
        uuid: uuid.into(),
        usage_dir: Some(folder.path().into()),
        ..GpuAnswer::rtx_3080()
    };
    let gpus = vec![gpu.with("/home/grace/bin/game", 4_190_000, 100 << 20)];
    let stub = Stub::write(folder.path(), &Answers { gpus, ..Answers::default() }).unwrap();
    // A peer that fails, and whose last words give everything away.
    let scripts = tempfile::tempdir().unwrap();
    let python = scripts.path().join("python");
    let says = format!("$USER on $(uname -n) in $HOME/thesis/a.py, with $HF_TOKEN and {uuid}");
    std::fs::write(&python, format!("#!/bin/sh\necho \"{says}\" >&2\nexit 1\n")).unwrap();
    std::fs::set_permissions(&python, PermissionsExt::from_mode(0o755)).unwrap();
    let library = fleetune_stub_nvml::library().unwrap();
    let variables = [
        ("FLEETUNE_NVML", library.to_str().unwrap()),
        (ANSWERS, stub.answers().to_str().unwrap()),
        ("FLEETUNE_STAND_IN_USAGE_DIR", folder.path().to_str().unwrap()),
        ("FLEETUNE_STAND_IN_WATCHDOG", "1"),
        ("USER", "grace"),
        ("HF_TOKEN", "hf_opensesame"),
    ];
    let (output, report) =
        report(&["--gpu", "0", "--python", python.to_str().unwrap()], &variables);
    assert!(output.status.success() && report["passed"] == true, "{output:?}\n{report:#}");
    assert_eq!(report["system"]["environment"]["CUDA_DEVICE_ORDER"], "PCI_BUS_ID");

    let reason = case(&report, "train/tiny/trl")["reason"].as_str().unwrap();
    assert!(reason.ends_with("*** on *** in …/a.py, with *** and ***"), "{reason}");
    for secret in ["grace", "thesis", "opensesame", "GPU-0", "/tmp/", env!("CARGO_MANIFEST_DIR")] {
        assert!(!report.to_string().contains(secret), "{secret} in {report:#}");
    }

    let serving =
        ["x1", "x1-base", "x2", "x2-filters", "prompt-16"].map(|it| format!("serve/tiny/{it}"));
    let training = ["train/tiny", "train/tiny/offloaded", "grpo/tiny"];
    for name in serving.iter().map(String::as_str).chain(training) {
        let case = case(&report, name);
        for key in ["tokens_per_second", "tokens_per_second_predicted", "memory_bytes_estimated"] {
            assert!(case[key].as_f64().is_some_and(f64::is_normal), "{key} of {case:#}");
        }
        let kernels = case["kernels"].as_array().unwrap();
        let launches: u64 = kernels.iter().map(|it| it["launches"].as_u64().unwrap()).sum();
        assert!(launches > 0 && case["launches"] == launches, "{case:#}");
    }
    assert_eq!(case(&report, "train/tiny")["seconds"].as_array().unwrap().len(), 1);
    let product = |name| case(&report, name)["products"][0]["kernel"].as_str().unwrap();
    assert!(
        product("costs").starts_with("gemm_n") && product("costs/cublas") == "cublas",
        "{report:#}"
    );
    // `bench/gpu/report.py` reads these.
    for key in ["launch_seconds", "launch_seconds_host", "memory_bytes_per_second"] {
        assert!(case(&report, "costs")[key].as_f64().is_some_and(f64::is_normal), "{key}");
    }
    assert_eq!(report["gpu"]["has_watchdog"], true);
    assert!(report["gpu"]["context_bytes"].as_u64().unwrap() > 0, "{:#}", report["gpu"]);
    let nvml = &report["nvml"];
    assert_eq!(
        [&nvml["idle"], &nvml["opened"]].map(|it| it["lists_this_process"] == true),
        [false, true]
    );
    // A declared GPU would have no memory of others.
    assert!(nvml["job"][0]["memory_bytes_foreign"].as_u64().unwrap() >= 100 << 20, "{nvml:#}");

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
#[ignore = "needs a C++ compiler"]
fn cases_go_on_after_one_that_fails_or_does_not_fit() {
    let only = ["--only", "offloaded,grpo"];
    for (variable, status, reason) in [
        (("FLEETUNE_STAND_IN_MEMORY", "536870912"), "skipped", "of GPU memory, found"),
        (("FLEETUNE_STAND_IN_BROKEN", "transfer!"), "failed", "ILLEGAL_ADDRESS"),
    ] {
        let (output, report) = report(&only, &[variable, ("FLEETUNE_CUBLAS", "off")]);
        assert!(!output.status.success() && report["passed"] == false, "{report:#}");
        for case in ["train/tiny/offloaded", "grpo/tiny"].map(|name| case(&report, name)) {
            assert!(
                case["status"] == status && case["reason"].to_string().contains(reason),
                "{case}"
            );
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_report_times_a_training_with_and_without_int8() {
    let on = |capability| {
        let variables =
            [("FLEETUNE_STAND_IN_DRY", "1"), ("FLEETUNE_STAND_IN_CAPABILITY", capability)];
        let (output, report) = report(&["--only", "int8"], &variables);
        assert!(output.status.success(), "{output:?}\n{report:#}");
        (String::from_utf8(output.stdout).unwrap(), report)
    };
    let (table, report) = on("8.6");
    let [without, with] = ["train/tiny", "train/tiny/int8"].map(|name| case(&report, name));
    let [slow, fast] = [without, with].map(|it| it["tokens_per_second"].as_f64().unwrap());
    assert!((with["int8_speedup"].as_f64().unwrap() * slow / fast - 1.0).abs() < 1e-9, "{with:#}");
    assert!(with["int8_pays"].is_null(), "{with:#}");
    assert!(table.contains("`int8_matmul` is not judged on a tiny model: "), "{table}");
    assert!(!without["kernels"].to_string().contains("int8"), "{without:#}");

    let (table, report) = on("7.5");
    assert_eq!(case(&report, "train/tiny/int8")["status"], "skipped");
    assert!(table.contains("no effect on a GPU below compute capability 8.0"), "{table}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_report_names_the_gpu_on_which_a_kernel_crashes() {
    let (_, report) = report(&["--only", "kernels"], &[("FLEETUNE_STAND_IN_BROKEN", "transfer!")]);
    assert!(
        report["passed"] == false && report["gpu"]["name"] == "stand-in on the CPU",
        "{report:#}"
    );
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

/// Returns the JSON of the quick check in f32 with these faults of the stand-in.
fn quick_check(broken: &str, capability: &str) -> Value {
    let args = ["--device", "cuda", "--dtype", "float32", "--output", "json"];
    let variables =
        [("FLEETUNE_STAND_IN_BROKEN", broken), ("FLEETUNE_STAND_IN_CAPABILITY", capability)];
    let output = selftest(&args, &variables);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_bus_and_a_small_limit_of_locked_memory_are_measured() {
    let variables = [
        ("FLEETUNE_STAND_IN_BUS", "3200000000"),
        ("FLEETUNE_STAND_IN_LOCKABLE", "536870912"),
        ("FLEETUNE_HOST_MEMORY", "1024GiB"),
    ];
    let expected =
        serde_json::json!({"bus_bytes_per_second": 3_200_000_000_u64, "lockable_bytes": 480 << 20});
    let quick =
        selftest(&["--device", "cuda", "--dtype", "float32", "--output", "json"], &variables);
    assert_eq!(serde_json::from_slice::<Value>(&quick.stdout).unwrap()["host_link"], expected);
    let (output, report) = report(&["--dtype", "float32", "--only", "kernels"], &variables);
    assert_eq!(report["kernels"]["gpu"]["host_link"], expected);
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.contains("host memory: bus 3.2 GB/s, locks at most 480"), "{table}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_limit_of_locked_memory_is_measured_although_the_bus_is_not() {
    let variables = [
        // No bus has this rate.
        ("FLEETUNE_STAND_IN_BUS", "100000000000000"),
        ("FLEETUNE_STAND_IN_LOCKABLE", "536870912"),
        ("FLEETUNE_HOST_MEMORY", "1024GiB"),
    ];
    let quick =
        selftest(&["--device", "cuda", "--dtype", "float32", "--output", "json"], &variables);
    let found = serde_json::from_slice::<Value>(&quick.stdout).unwrap();
    let expected = serde_json::json!({"bus_bytes_per_second": null, "lockable_bytes": 480 << 20});
    assert_eq!(found["host_link"], expected);
    assert!(found["host_link_error"].as_str().unwrap().starts_with("the bus: "), "{found}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn the_quick_check_goes_on_after_each_crash() {
    let report = quick_check("transfer!,lion!,sgd", "8.6");
    assert_eq!(report["crashed_kernels"], serde_json::json!(["lion", "transfer"]), "{report}");
    let banned = report["banned_kernels"].as_object().unwrap();
    assert_eq!(Vec::from_iter(banned.keys()), ["lion", "sgd", "transfer"]);
    assert_eq!(report["host_link"]["bus_bytes_per_second"], 12_000_000_000_u64, "by the driver");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_gpu_on_which_every_kernel_crashes_is_not_used() {
    let all = Vec::from_iter(known_kernels().iter().map(|kernel| format!("{kernel}!")));
    let report = quick_check(&all.join(","), "8.6");
    assert_eq!(report["error"]["code"], "machine", "{report}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn machine_code_that_does_not_load_falls_back_to_ptx() {
    let report = quick_check("cubin", "8.6");
    assert_eq!(report["passed"], true, "{report}");
    assert!(report["ptx_fallback"].as_str().unwrap().contains("CUDA_ERROR_INVALID_IMAGE"));
    // The PTX needs capability 8.0.
    for (broken, capability, expected) in [
        ("cubin", "7.5", "GPU 0: cuModuleLoadData: CUDA_ERROR_INVALID_IMAGE"),
        ("cubin,ptx", "8.6", "neither machine code nor PTX loads"),
    ] {
        let report = quick_check(broken, capability);
        assert!(report["error"]["message"].as_str().unwrap().contains(expected), "{report}");
    }
}
