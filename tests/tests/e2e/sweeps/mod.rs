//! Sweeps on a fleet of three GPUs of different size, while processes are killed.

mod alike;
pub(crate) mod commands;
mod control;
mod length;
mod lists;
mod references;
mod requests;
mod rewards;
pub(crate) mod served;
mod stops;
mod tools;
mod weights;
mod winner;

use std::fs;
use std::path::PathBuf;

use fleetune_shared::SweepPhase;
use fleetune_tests::{Sandbox, demo_asset, wait_for_end, wait_until};
use serde_json::Value;

use crate::PROGRAM;
use crate::small_model::small_model;

const GPUS: [(&str, &str); 3] = [("large", "2GiB"), ("middle", "1GiB"), ("small", "700MiB")];

/// Writes a recipe with a sweep of twelve trials, compared after steps 3, 9 and 27.
fn recipe(sandbox: &Sandbox) -> PathBuf {
    let path = sandbox.folder().join("rates.yaml");
    let text = format!(
        "name: rates\nmodel_name_or_path: {}\ndataset_name: {}\neval_dataset: {}\nmax_steps: 27\n\
         max_length: 64\nper_device_train_batch_size: 4\nsweep:\n  max_trials: 12\n  parameters:\n    \
         learning_rate: {{min: 1e-4, max: 1e-1, distribution: log_uniform}}\n    r: [4, 8]\n    \
         lora_alpha: [8, 16]\n",
        small_model().display(),
        demo_asset("data.jsonl").display(),
        demo_asset("held_out.jsonl").display()
    );
    fs::write(&path, text).expect("a recipe");
    path
}

fn start(sandbox: &Sandbox) -> String {
    let recipe = recipe(sandbox);
    let started = sandbox.json(&["sweep", recipe.to_str().expect("a path")]).expect("a sweep");
    started["sweep"].as_str().expect("a name").to_owned()
}

fn ended(sandbox: &Sandbox, name: &str) -> Value {
    wait_for_end("the sweep", || {
        let sweep = sandbox.ask(async |client| client.sweep(name).await);
        (sweep.phase == SweepPhase::Ended).then_some(())
    });
    sandbox.json(&["sweep", "show", name]).expect("the sweep")
}

/// Returns the winner of plain successive halving, with its results. Trials that were promoted early
/// do not count, because they depend on the order of results.
fn winner(sweep: &Value) -> Value {
    let mut trials: Vec<&Value> = sweep["trials"].as_array().expect("trials").iter().collect();
    assert_eq!(trials.len(), 12, "{sweep:#}");
    for rung in 0..3 {
        let value = |trial: &Value| trial["results"][rung]["value"].as_f64().expect("a result");
        trials.sort_by(|a, b| value(a).total_cmp(&value(b)));
        trials.truncate(trials.len().div_ceil(3));
    }
    serde_json::json!({"values": trials[0]["values"], "results": trials[0]["results"]})
}

#[test]
#[ignore = "slow: two sweeps of twelve trials"]
fn sweep_has_the_same_winner_despite_kills() {
    let mut sandbox = Sandbox::new(PROGRAM);
    for (name, vram) in GPUS {
        sandbox.start_agent(name, vram);
    }
    let peace = ended(&sandbox, &start(&sandbox));
    let name = start(&sandbox);
    assert_eq!(name, "rates-2");
    let results = |sandbox: &Sandbox| {
        let sweep = sandbox.ask(async |client| client.sweep(&name).await);
        sweep.trials.iter().filter(|trial| !trial.results.is_empty()).count()
    };
    wait_until("two results", || results(&sandbox) >= 2);
    sandbox.kill_agent("middle");
    wait_until("five results", || results(&sandbox) >= 5);
    sandbox.kill_coordinator();
    sandbox.start_coordinator();
    sandbox.start_agent("middle", "1GiB");
    let disturbed = ended(&sandbox, &name);
    assert_eq!(winner(&disturbed), winner(&peace));

    // Small trials ran everywhere, and each was paused with its checkpoint or ran to the end.
    let jobs = disturbed["jobs"].as_array().expect("jobs");
    for job in jobs {
        assert_eq!(job["phase"], if job["steps"] == 27 { "succeeded" } else { "pruned" });
    }
    // The order of results decides how many continue, but the two worst of a rung never do.
    for (sweep, rung) in [(&peace, 0), (&peace, 1), (&disturbed, 0), (&disturbed, 1)] {
        let trials = sweep["trials"].as_array().expect("trials").iter();
        let mut reached = Vec::from_iter(trials.filter_map(|trial| {
            Some((trial["results"][rung]["value"].as_f64()?, &trial["results"][rung + 1]))
        }));
        // Any of the trials with equal losses may have stopped.
        reached.sort_by(|a, b| b.0.total_cmp(&a.0).then(b.1.is_null().cmp(&a.1.is_null())));
        assert!(reached[..2].iter().all(|(_, next)| next.is_null()), "rung {rung}: {sweep:#}");
    }
    let steps = Vec::from_iter(jobs.iter().map(|job| job["steps"].as_u64().expect("steps")));
    assert!(steps.len() == 12 && steps.iter().all(|it| [3, 9, 27].contains(it)), "{steps:?}");

    let pruned = || sandbox.json(&["adapters", "list", "--pruned"]).expect("a list");
    let (held, removed) =
        (pruned(), sandbox.json(&["adapters", "remove", "--pruned"]).expect("jobs"));
    assert_eq!(
        held[0]["job"],
        *removed["jobs"].as_array().and_then(|it| it.last()).expect("a job")
    );
    assert_eq!(pruned(), serde_json::json!([]));

    let best = sandbox.json(&["sweep", "best", &name, "--submit"]).expect("a job");
    let job = sandbox.wait_job(best["id"].as_u64().expect("an id"));
    assert_eq!(job["phase"], "succeeded", "{job:#}");
}

#[test]
#[ignore = "slow"]
fn the_worst_of_a_population_continue_from_the_best() {
    let mut sandbox = Sandbox::new(PROGRAM);
    for (name, vram) in GPUS {
        sandbox.start_agent(name, vram);
    }
    let path = recipe(&sandbox);
    let text = fs::read_to_string(&path).expect("the recipe");
    let (base, _) = text.split_once("sweep:").expect("a sweep");
    let sweep = "sweep:\n  strategy: pbt\n  max_trials: 4\n  min_resource: 0.33\n  parameters:\n    \
                 learning_rate: {min: 1e-5, max: 1e-2, distribution: log_uniform}\n";
    fs::write(&path, format!("{base}{sweep}")).expect("a recipe");
    let started = sandbox.json(&["sweep", path.to_str().expect("a path")]).expect("a sweep");
    let sweep = ended(&sandbox, started["sweep"].as_str().expect("a name"));
    let trials = sweep["trials"].as_array().expect("trials");
    assert_eq!(trials.len(), 4, "{sweep:#}");
    let value = |trial: &Value, rung: usize| trial["results"][rung]["value"].as_f64();
    let worst =
        |rung| trials.iter().map(|it| value(it, rung).expect("a result")).fold(0.0, f64::max);
    assert!(worst(2) < worst(0), "{sweep:#}");
    // A trial that continues from another one has 0.8 or 1.2 times its learning rate.
    let rate = |trial: &Value| trial["values"]["learning_rate"].as_str()?.parse::<f64>().ok();
    let rates: Vec<f64> = trials.iter().map(|trial| rate(trial).expect("a rate")).collect();
    let near = |factor: f64| {
        rates.iter().any(|a| rates.iter().any(|b| (a / b / factor - 1.0).abs() < 0.01))
    };
    assert!(near(0.8) || near(1.2), "{rates:?}");
}
