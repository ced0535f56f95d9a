//! The tutorial with a real model and our own data set, on a fleet of separate processes.

use std::fs;

use fleetune_test_support::smollm2;
use fleetune_tests::{Sandbox, fixture};

use crate::PROGRAM;

const QUESTION: &str = "What is the opposite of early?";

fn answer(sandbox: &Sandbox, model: &str) -> String {
    let output = sandbox.cli(&["generate", model, "--max-new-tokens", "40", QUESTION]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs scripts/fetch-smollm2"]
fn real_model_is_trained_pulled_merged_and_sampled() {
    let model = smollm2();
    let mut sandbox = Sandbox::new(PROGRAM);
    sandbox.start_agent("bench", "10GiB");
    let recipe = sandbox.folder().join("captain.yaml");
    let text = format!(
        "name: captain\nmodel_name_or_path: {}\ndataset_name: {}\nr: 8\nlora_alpha: 16\nlearning_rate: 1e-3\n\
         per_device_train_batch_size: 2\nmax_steps: 14\nmax_length: 128\nsave_steps: 10\n",
        model.display(),
        fixture("captain.jsonl").display()
    );
    fs::write(&recipe, text).expect("a recipe");
    let id = sandbox.submit(&recipe);
    let job = sandbox.wait_job(id);
    assert_eq!(job["phase"], "succeeded", "{job:#}");
    let loss = |key: &str| job["summary"][key].as_f64().expect("a loss");
    eprintln!("loss {} → {}, {:#}", loss("loss_first"), loss("loss_last"), job["summary"]);
    assert!(loss("loss_last") < 0.25 * loss("loss_first"));
    assert_eq!(job["summary"]["rows"], 200);

    let pull = sandbox.cli(&["adapters", "pull", &id.to_string(), "--out", "pulled"]);
    assert!(pull.status.success(), "{}", String::from_utf8_lossy(&pull.stderr));
    let base = model.display().to_string();
    let merge = sandbox.cli(&["merge", "--base", &base, "pulled", "--out", "merged"]);
    assert!(merge.status.success(), "{}", String::from_utf8_lossy(&merge.stderr));

    let (before, after) = (answer(&sandbox, &base), answer(&sandbox, "merged"));
    eprintln!("before: {before}\nafter: {after}");
    assert!(!before.contains("Captain's log"));
    assert!(after.starts_with("Captain's log: ") && after.contains("Steady as she goes."));
}
