//! A winner's recipe ends where its weights were kept.

use serde_json::{Value, json};

use super::commands::Lab;

/// Runs the sweep `s`, with 4 steps in each of 6 epochs. Its validation loss soon rises, because
/// the training rows contradict it.
fn overfitted(more_keys: &Value) -> Lab {
    let lab = Lab::new();
    let row = |answer| format!("{}\n", json!({"prompt": "Calm?", "completion": answer}));
    lab.write("yes.jsonl", &row(" Yes").repeat(8));
    lab.write("no.jsonl", &row(" Not at all, it is a storm").repeat(2));
    let mut keys = json!({
        "dataset_name": "yes.jsonl", "eval_dataset": "no.jsonl", "per_device_train_batch_size": 2,
        "max_steps": null, "num_train_epochs": 6, "modules_to_save": ["lm_head"],
        "load_best_model_at_end": true, "sweep": {"parameters": {"learning_rate": [3e-2]}},
    });
    keys.as_object_mut().unwrap().extend(more_keys.as_object().unwrap().clone());
    lab.recipe("s", &keys);
    lab.json("sweep s.yaml --wait");
    lab
}

fn kept_step(lab: &Lab, job: u64) -> u64 {
    lab.json(&format!("job show {job}"))["scores"]["step"].as_u64().unwrap()
}

#[test]
#[ignore = "slow"]
fn a_winner_is_printed_and_trained_again_with_the_step_that_validation_chose() {
    let lab = overfitted(&json!({"early_stopping_patience": 2}));
    let step = kept_step(&lab, 1);
    assert!(step < 24);
    let said = format!("job 1 has the weights of step {step} of 24; ");
    let printed_length = |command: &str, outcome: &str| {
        lab.run(command, 0, &format!("{said}{outcome}"));
        let recipe = &lab.json(command)["recipe"];
        (recipe["max_steps"].as_u64(), recipe["num_train_epochs"].as_f64())
    };
    let (short, whole) = ((Some(step), None), (None, Some(6.0)));
    assert_eq!(printed_length("sweep best s", "the recipe ends there"), short);
    assert_eq!(printed_length("sweep best s --set epochs=6", "--set gives"), whole);
    assert_eq!(printed_length("job clone sweep:s --print", "the clone does not stop"), whole);
    let unvalidated = "job clone sweep:s --print --set eval_dataset=null";
    assert_eq!(printed_length(unvalidated, "the recipe ends there"), short);
    for command in ["sweep best s", unvalidated] {
        let command = format!("{command} --set dataset_name=no.jsonl");
        let epochs = (None, Some(step as f64 / 4.0));
        assert_eq!(printed_length(&command, "--set changes the data"), epochs);
    }

    lab.run("sweep best s --submit --wait", 0, &said);
    assert_eq!(kept_step(&lab, 2), step);

    // On the winner's rows, the recipe gives the winner's weights.
    lab.json("job clone sweep:s --set eval_dataset=null --wait");
    let loss = |job: u64| {
        let steps = lab.json(&format!("job metrics {job} --format json"));
        steps[step as usize - 1]["loss"].as_f64().unwrap()
    };
    assert_eq!(kept_step(&lab, 3), step);
    assert!((loss(3) - loss(1)).abs() < 1e-3 * loss(1), "{} {}", loss(3), loss(1));
}

#[test]
#[ignore = "slow"]
fn a_group_of_seeds_gives_its_median_step() {
    let sweep = json!({"parameters": {"learning_rate": [3e-2], "seed": [1, 2, 3]}});
    let keys =
        json!({"max_steps": 12, "eval_steps": 1, "sweep": sweep, "sweep_mean_over_seeds": true});
    let lab = overfitted(&keys);
    let mut steps = [1, 2, 3].map(|job| kept_step(&lab, job));
    let [a, b, c] = steps;
    lab.run("sweep best s", 0, &format!("the steps {a}, {b}, {c}, whose median is step"));
    steps.sort_unstable();
    assert_eq!(lab.json("sweep best s")["recipe"]["max_steps"], steps[1]);
}

#[test]
#[ignore = "slow"]
fn a_winner_that_was_stopped_gives_the_step_of_its_weights() {
    let lab = Lab::new();
    lab.write("row.jsonl", &json!({"prompt": "Calm?", "completion": " Yes"}).to_string());
    let keys = json!({
        "dataset_name": "row.jsonl", "eval_dataset": "row.jsonl", "max_steps": 100_000,
        "eval_steps": 2, "save_steps": 2, "sweep": {"parameters": {"learning_rate": [3e-3]}},
    });
    lab.recipe("s", &keys);
    lab.json("sweep s.yaml");
    lab.0.job_when(1, "to have a checkpoint", |job| job.checkpoint_step >= Some(4));
    lab.json("job stop 1");
    super::ended(&lab.0, "s");
    let step = kept_step(&lab, 1);
    lab.run("sweep best s", 0, &format!("step {step} of 100000; the recipe ends there"));
    assert_eq!(lab.json("sweep best s")["recipe"]["max_steps"], step);
}
