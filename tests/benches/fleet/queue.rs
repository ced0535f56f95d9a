//! Resident memory of a coordinator with many waiting jobs, before and after a restart.
//!
//! `fleetune submit` makes one job for SmolLM2. The others are copies of it with names, seeds and
//! learning rates of their own. The fleet has no agent, so all of them wait.

use std::fs;
use std::path::Path;

use fleetune_proto::Client;
use fleetune_proto::client::Outcome;
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{JobId, JobSpec, Recipe, RequestId, Work};
use fleetune_tests::rate::cpu_seconds;
use fleetune_tests::{Sandbox, fixture};
use serde_json::json;

const JOBS_PER_REQUEST: usize = 100;

/// Submits `jobs` jobs, and prints a line of JSON for each stage.
pub(crate) async fn measure(program: &Path, jobs: usize) {
    let sandbox = Sandbox::new(&program.to_string_lossy());
    let client = Client::connect(&sandbox.url()).expect("an address");
    let first = client.job_spec(submit_first(&sandbox)).await.expect("the first job");
    report(&sandbox, "started", 1);
    for start in (1..jobs).step_by(JOBS_PER_REQUEST) {
        let numbers = start..jobs.min(start + JOBS_PER_REQUEST);
        let specs: Vec<_> = numbers.map(|number| variant(&first, number)).collect();
        let outcomes =
            client.without_preflight().submit(&RequestId(start.to_string()), &specs).await;
        assert!(outcomes.expect("an answer").iter().all(|it| matches!(it, Outcome::Accepted(_))));
    }
    report(&sandbox, "submitted", jobs);
    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    let last = client.job_spec(JobId(jobs as u64)).await.expect("the last job");
    assert!(jobs == 1 || last == variant(&first, jobs - 1));
    report(&sandbox, "restarted", jobs);
}

fn submit_first(sandbox: &Sandbox) -> JobId {
    let recipe = json!({
        "model_name_or_path": fleetune_test_support::smollm2(),
        "dataset_name": fixture("captain.jsonl"), "r": 16, "max_length": 512, "max_steps": 200,
    });
    let path = sandbox.folder().join("recipe.json");
    fs::write(&path, recipe.to_string()).expect("a recipe");
    JobId(sandbox.submit(&path))
}

fn variant(first: &JobSpec, number: usize) -> JobSpec {
    let name = format!("run-{number}");
    let file = RecipeKeys {
        name: Some(name.clone()),
        seed: Some(number as u64),
        learning_rate: Some(1e-4 + number as f64 * 1e-9),
        ..first.recipe().expect("a training").keys().clone()
    };
    let recipe = Box::new(Recipe::try_from(file).expect("a valid recipe"));
    JobSpec { name, work: Work::Train { recipe }, ..first.clone() }
}

fn report(sandbox: &Sandbox, stage: &str, jobs: usize) {
    let pid = sandbox.coordinator_pid();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the status");
    let mib = |key: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix(" kB"));
        value.and_then(|kib| kib.trim().parse::<u64>().ok()).expect("a size") >> 10
    };
    let line = json!({
        "stage": stage, "jobs": jobs, "resident_mib": mib("VmRSS:"), "peak_mib": mib("VmHWM:"),
        "cpu_seconds": cpu_seconds(pid),
    });
    println!("{line}");
}
