//! Trials with equal weights tie, or their sweep is refused, whatever keys it varies.

use fleetune_tests::demo_asset;
use serde_json::{Map, Value, json};

use super::commands::Lab;

/// Number of sweeps, unless `FLEETUNE_DRAWS` sets it.
const DRAWS: u64 = 40;

/// Returns the entry that a seed draws for a purpose.
fn draw(seed: u64, purpose: &str, all: &[Value]) -> Map<String, Value> {
    let byte = blake3::hash(format!("{seed} {purpose}").as_bytes()).as_bytes()[0];
    all[usize::from(byte) % all.len()].as_object().unwrap().clone()
}

/// Returns a sweep whose learning rate is too low to change a weight.
fn drawn(seed: u64) -> Value {
    let pairs = |task: &str| json!({"task": task, "dataset_name": "pairs.jsonl"});
    let mut keys = draw(seed, "task", &[json!({}), json!({}), pairs("orpo"), pairs("simpo")]);
    let mut swept = vec![
        json!({"r": [2, 4]}),
        json!({"seed": [1, 2]}),
        json!({"per_device_train_batch_size": [2, 4]}),
        json!({"per_device_eval_batch_size": [1, 4]}),
        json!({"weight_decay": [0, 0.1]}),
        json!({"lora_dropout": [0, 0.3]}),
        json!({"use_dora": [false, true]}),
        json!({"train_sampling_strategy": ["random", "sequential"]}),
        json!({"max_samples": [8, 12]}),
        json!({"max_length": [64, 96]}),
        json!({"system_prompt": ["Hi", "Be brief"]}),
    ];
    let rows = if keys.contains_key("task") {
        swept.push(json!({"beta": [0.1, 2]}));
        let metrics = ["loss", "rewards/margins", "rewards/accuracies"];
        keys.extend(draw(seed, "metric", &metrics.map(|it| json!({"metric_for_best_model": it}))));
        json!("other-pairs.jsonl")
    } else {
        swept.extend([
            json!({"assistant_only_loss": [true, false]}),
            json!({"label_smoothing_factor": [0, 0.2]}),
            json!({"neftune_noise_alpha": [1, 5]}),
            json!({"packing": [false, true]}),
        ]);
        json!(demo_asset("held_out.jsonl"))
    };
    keys.extend(draw(
        seed,
        "rows",
        &[json!({"test_split_size": 4}), json!({"eval_dataset": rows})],
    ));
    if keys.contains_key("test_split_size") {
        swept.push(json!({"split_seed": [1, 2]}));
    }
    let parameters =
        Map::from_iter(["one", "two"].into_iter().flat_map(|it| draw(seed, it, &swept)));
    let mut keys = Value::from(keys);
    (keys["learning_rate"], keys["max_steps"]) = (json!(1e-12), json!(1));
    keys["sweep"] = json!({"parameters": parameters});
    keys
}

#[test]
#[ignore = "slow"]
fn equal_weights_tie_or_their_sweep_is_refused() {
    let lab = Lab::new();
    let pair = |n: u32| {
        let (prompt, chosen) = (format!("What follows {n}?"), format!(" It is {}.", n + 1));
        format!("{}\n", json!({"prompt": prompt, "chosen": chosen, "rejected": " No idea."}))
    };
    lab.write("pairs.jsonl", &String::from_iter((0..16).map(pair)));
    lab.write("other-pairs.jsonl", &String::from_iter((20..24).map(pair)));
    let draws = std::env::var("FLEETUNE_DRAWS").map_or(DRAWS, |text| text.parse().unwrap());
    let mut refused = 0;
    for seed in 0..draws {
        let (name, keys) = (format!("draw{seed}"), drawn(seed));
        lab.recipe(&name, &keys);
        let output = lab.0.cli(&["sweep", &format!("{name}.yaml"), "--wait"]);
        let notes = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            assert!(notes.contains("cannot be ranked by it"), "{keys}: {notes}");
            refused += 1;
            continue;
        }
        let sweep = lab.json(&format!("sweep show {name}"));
        let trials = sweep["trials"].as_array().unwrap().iter();
        let values = Vec::from_iter(trials.map(|it| it["results"][0]["value"].as_f64().unwrap()));
        let is_tie = values.len() > 1 && values.iter().all(|it| (it - values[0]).abs() < 1e-3);
        assert!(is_tie, "{keys}: {values:?}");
    }
    assert!(0 < refused && refused < draws, "{refused} of {draws} sweeps were refused");
}

#[test]
#[ignore = "slow"]
fn trials_that_train_on_different_validation_rows_are_refused() {
    let lab = Lab::new();
    let row = |n: u32| format!("{}\n", json!({"prompt": format!("{n}?"), "completion": " Yes"}));
    for (name, rows) in [("a", [1, 2]), ("b", [2, 3]), ("leaky", [4, 3]), ("clean", [4, 2])] {
        lab.write(&format!("{name}.jsonl"), &rows.map(row).concat());
    }
    for (held_out, status, said) in [("leaky.jsonl", 1, "such rows: 2"), ("clean.jsonl", 0, "")] {
        let sweep = json!({"parameters": {"dataset_name": ["a.jsonl", "b.jsonl"]}});
        lab.recipe("s", &json!({"dataset_name": null, "eval_dataset": held_out, "sweep": sweep}));
        lab.run("sweep s.yaml --dry-run", status, said);
    }
}
