//! Lasting errors and banned kernels, which the stand-in for NVIDIA's driver plants.

use std::fs;
use std::path::Path;

use fleetune_shared::view::JobPhase;
use fleetune_stub_nvml::GpuAnswer;
use fleetune_test_support::stand_in_driver;
use fleetune_tests::lab::Lab;
use fleetune_tests::{Process, command, fixture, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::PROGRAM;
use crate::serving::{Api, read, recipe};

const BROKEN: &str = "FLEETUNE_STAND_IN_BROKEN";
const FAULT: &str = "FLEETUNE_STAND_IN_FAULT";

fn ask(api: &Api, model: &str) -> (u16, Value) {
    read(api.send("/completions", &json!({"model": model, "prompt": [5, 6], "max_tokens": 2})))
}

fn serve(folder: &Path, model: &str, variables: &[(&str, &str)]) -> Process {
    let mut serve = command(PROGRAM);
    serve
        .args("serve --device cuda --no-fleet --listen 127.0.0.1:0 --kv-cache-tokens 64".split(' '))
        .arg(fixture(model))
        .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
        .envs(variables.iter().copied());
    Process::spawn(&mut serve, folder.join(model.replace('/', "-")))
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_server_needs_only_its_own_kernels_and_ends_with_a_lasting_error() {
    let folder = tempfile::tempdir().unwrap();
    let trigger = folder.path().join("fault");
    let variables = [(BROKEN, "recurrence"), (FAULT, trigger.to_str().unwrap())];
    let [mut llama, mut hybrid] = ["models/tiny-llama", "families/qwen3_5-text/model"]
        .map(|model| serve(folder.path(), model, &variables));
    assert!(!hybrid.wait().success());
    assert!(hybrid.output().contains("needs the kernel `recurrence`"), "{}", hybrid.output());

    let url = wait_for("the server", || {
        Some(llama.output().split_once("tiny-llama at ")?.1.split_once(';')?.0.to_owned())
    });
    let api = Api::new(url, "unused");
    assert_eq!(ask(&api, "tiny-llama").0, 200);
    fs::write(&trigger, "1").unwrap();
    assert_eq!(ask(&api, "tiny-llama").0, 503);
    assert_eq!(llama.wait().code(), Some(1));
    assert!(llama.output().contains("CUDA_ERROR_ILLEGAL_ADDRESS"), "{}", llama.output());
}

/// Returns a folder with `model` and a `recipe.yaml` of one step.
fn local_run() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    std::os::unix::fs::symlink(fixture("models/tiny-llama"), path("model")).unwrap();
    std::fs::write(path("rows.jsonl"), r#"{"text": "a b c d"}"#).unwrap();
    let recipe =
        "model_name_or_path: model\ndataset_name: rows.jsonl\nmax_length: 16\nmax_steps: 1";
    std::fs::write(path("recipe.yaml"), recipe).unwrap();
    folder
}

#[test]
#[ignore = "needs a C++ compiler"]
fn local_commands_keep_the_gpu_in_spite_of_a_crashing_kernel_and_refused_machine_code() {
    let folder = local_run();
    for words in
        ["generate model a --device auto --max-new-tokens 1", "train recipe.yaml --out out"]
    {
        let mut run = command(PROGRAM);
        run.args(words.split(' '))
            .current_dir(folder.path())
            .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
            .env(BROKEN, "cubin,lion!");
        let output = run.output().unwrap();
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{notes}");
        for expected in ["computing on stand-in", "compiles their PTX", "`lion` is banned"] {
            assert!(notes.contains(expected), "{notes}");
        }
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn an_agent_trains_in_spite_of_crashing_kernels_and_refused_machine_code() {
    let mut lab = Lab::new(PROGRAM);
    lab.add_gpu_with("flawed", GpuAnswer::rtx_3080(), &[(BROKEN, "cubin,flash_512!,lion!")]);
    let log = fs::read_to_string(lab.fleet.folder().join("flawed.log")).unwrap();
    for words in ["compiles their PTX", "`flash_512` is banned (its check has", "`lion` is banned"]
    {
        assert!(log.contains(words), "{log}");
    }
    let id = lab.fleet.submit(&recipe(lab.fleet.folder(), "A ship.", &json!({"max_steps": 1})));
    let job = lab.fleet.wait_job(id);
    assert_eq!((&job["phase"], &job["attempt"]), (&json!("succeeded"), &json!(1)), "{job}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn local_commands_name_bans_and_wrong_settings() {
    let folder = local_run();
    let generate = "generate model a --device auto --max-new-tokens 1";
    let serve =
        "serve model --device cuda --no-fleet --listen 127.0.0.1:0 --kv-cache-tokens 100000000";
    for (words, banned, succeeds, expected) in [
        (generate, "four_bit", true, "the kernel `four_bit` is banned"),
        (generate, "four_bitt", false, "`four_bitt`, which is no kernel"),
        ("train recipe.yaml --out out --device cuda", "sgd", true, "the kernel `sgd` is banned"),
        (serve, "lion", false, "lower --kv-cache-tokens"),
    ] {
        let mut run = command(PROGRAM);
        run.args(words.split(' '))
            .current_dir(folder.path())
            .env("LD_LIBRARY_PATH", stand_in_driver().parent().unwrap())
            .env("FLEETUNE_STAND_IN_MEMORY", "1073741824")
            .env("FLEETUNE_BANNED_KERNELS", banned);
        let mut process = Process::spawn(&mut run, folder.path().join(banned));
        assert_eq!(process.wait().success(), succeeds, "{}", process.output());
        assert!(process.output().contains(expected), "{}", process.output());
    }
}

#[test]
#[ignore = "needs a C++ compiler"]
fn a_fleet_avoids_a_banned_kernel_and_replaces_a_server_after_a_lasting_error() {
    let mut lab = Lab::new(PROGRAM);
    let trigger = lab.fleet.folder().join("fault");
    let fault = (FAULT, trigger.to_str().unwrap());
    let home = lab.fleet.folder().display().to_string();
    let [data, config] = ["XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, home.as_str()));
    lab.add_gpu_with("flawed", GpuAnswer::rtx_3080(), &[(BROKEN, "adamw"), fault, data]);
    let variables = [data, config, ("FLEETUNE_COORDINATOR", &lab.fleet.url())];
    let doctor = command(PROGRAM).arg("doctor").envs(variables).output().unwrap();
    let findings = String::from_utf8(doctor.stdout).unwrap();
    assert!(findings.contains("banned kernels: adamw"), "{findings}");

    let id = lab.fleet.submit(&recipe(lab.fleet.folder(), "A ship.", &json!({"max_steps": 1})));
    lab.fleet.job_when(id, "to return", |job| job.phase == JobPhase::Queued && job.attempt.0 == 1);
    let shown = lab.fleet.show(id).to_string();
    for words in ["`flawed` has banned a GPU kernel", "needs the kernel `adamw`"] {
        assert!(shown.contains(words), "{shown}");
    }
    lab.add_gpu("sound", GpuAnswer::rtx_3080());
    let job = lab.fleet.wait_job(id);
    assert_eq!((&job["phase"], &job["attempt"]), (&json!("succeeded"), &json!(2)), "{job}");

    lab.fleet.json(&["agent", "pause", "sound"]).unwrap();
    let api = Api::of(&lab.fleet);
    for attempt in [1, 2] {
        let (status, reply) = ask(&api, "job:1");
        assert_eq!(status, 200, "{reply}");
        assert_eq!(lab.fleet.show(2)["attempt"], attempt);
        fs::write(&trigger, "1").unwrap();
    }
}

/// The driver compiles the kernels for capability 10.0, and `transfer` is wrong only at a job's sizes.
#[test]
#[ignore = "needs a C++ compiler"]
fn later_jobs_get_the_bans_and_the_compiled_kernels_of_their_agent() {
    let mut lab = Lab::new(PROGRAM);
    let home = lab.fleet.folder().display().to_string();
    let [data, config] = ["XDG_DATA_HOME", "XDG_CONFIG_HOME"].map(|name| (name, home.as_str()));
    let variables = [(BROKEN, "transfer>"), ("FLEETUNE_STAND_IN_DRY", "0"), data];
    lab.add_gpu_with("new", GpuAnswer { compute: (10, 0), ..GpuAnswer::rtx_3080() }, &variables);
    let keys = json!({"max_steps": 1, "dtype": "float32"});
    for words in ["a copy over the bus gave other bytes", "failed a check of an earlier attempt"] {
        let id = lab.fleet.submit(&recipe(lab.fleet.folder(), "A ship.", &keys));
        assert_eq!(lab.fleet.wait_job(id)["phase"], "succeeded");
        let log = lab.fleet.cli(&["job", "logs", &id.to_string()]).stdout;
        let log = String::from_utf8(log).unwrap();
        assert!(log.contains(words) && log.contains("compiled PTX is in the cache"), "{log}");
    }
    let entry = fs::read_to_string(lab.fleet.folder().join("new/cuda-cache/0/entry")).unwrap();
    assert_eq!(entry, "loaded\n", "only the agent's check writes to the lasting cache");
    let variables = [data, config, ("FLEETUNE_COORDINATOR", &lab.fleet.url())];
    let doctor = command(PROGRAM).arg("doctor").envs(variables).output().unwrap();
    let findings = String::from_utf8(doctor.stdout).unwrap();
    assert!(findings.contains("banned kernels: transfer"), "{findings}");
}

#[test]
#[ignore = "needs a C++ compiler"]
fn training_starts_again_after_a_lasting_error() {
    let mut lab = Lab::new(PROGRAM);
    let trigger = lab.fleet.folder().join("fault");
    lab.add_gpu_with("only", GpuAnswer::rtx_3080(), &[(FAULT, trigger.to_str().unwrap())]);
    let endless = json!({"max_steps": 100_000, "learning_rate": 1e-4});
    let id = lab.fleet.submit(&recipe(lab.fleet.folder(), "A ship.", &endless));
    lab.fleet.job_when(id, "to do a step", |job| job.latest.is_some());
    fs::write(&trigger, "1").unwrap();
    let job = lab.fleet.job_when(id, "to be given back", |job| job.failure.is_some());
    let message = job.failure.unwrap().message;
    assert!(message.contains("CUDA_ERROR_ILLEGAL_ADDRESS"), "{message}");
    lab.fleet.job_when(id, "to run", |job| job.phase == JobPhase::Running && job.attempt.0 == 2);
}
