//! The note for a run that trains on a small part of its rows.

use fleetune_shared::TrainerEvent;
use fleetune_train::{Observer, train};
use serde_json::{Value, json};

use super::{Files, grpo, with};

const NOTE: &str = "under a tenth of its rows";

/// Writes so many rows of two tokens.
fn with_rows(count: usize) -> Files {
    let files = Files::new();
    files.write("many", (0..count).map(|i| json!({"input_ids": [5, 6 + i % 50]})));
    files
}

/// Returns the keys for steps of 10 rows, with `others`.
fn keys(others: &Value) -> Value {
    let usual = json!({
        "dataset_name": "many", "per_device_train_batch_size": 2, "gradient_accumulation_steps": 5,
    });
    with(usual, others)
}

/// Returns the advice of the note at submission, if there is one.
fn advice(files: &Files, keys: &Value) -> Option<String> {
    let notes = files.notes(keys);
    let note = notes.lines().find(|line| line.contains(NOTE))?;
    assert!(
        note.ends_with("; that takes the first rows, so shuffle a sorted file first"),
        "{note}"
    );
    Some(note.split("; ").nth(1).unwrap().strip_prefix("to start sooner, ").unwrap().to_owned())
}

#[derive(Default)]
struct Log(Vec<String>);

impl Observer for Log {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0.push(message);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_submission_names_the_rows_that_a_short_run_needs() {
    let files = with_rows(15_001);
    let set = |rows: u32| Some(format!("set `max_samples: {rows}`"));
    let slices =
        "slice each data set, as in `NAME#train[:1000]` (`max_samples` limits only their total)";
    let packed = |steps: u32| json!({"max_steps": steps, "packing": true, "max_length": 20});
    for (others, expected) in [
        (json!({"max_steps": 1}), set(1000)),
        (json!({"max_steps": 150}), set(2000)),
        (json!({"max_steps": 151}), None),
        (json!({"max_steps": 100, "test_split_size": 0.1}), set(2000)),
        (json!({"max_steps": 100, "test_split_size": 501}), None),
        (json!({"max_steps": 1, "max_samples": 14_000}), None),
        (json!({"max_steps": 1, "dataset_name": ["many", "ids"]}), Some(slices.into())),
        (packed(11), set(2000)),
        (packed(16), None),
        (json!({"max_steps": null, "num_train_epochs": 0.1}), None),
        (
            json!({"max_steps": null, "num_train_epochs": 0.05}),
            Some("set `max_samples: N` and raise `num_train_epochs` to match".into()),
        ),
    ] {
        assert_eq!(advice(&files, &keys(&others)), expected, "{others}");
    }
    assert_eq!(advice(&with_rows(10_000), &keys(&json!({}))), None);
}

#[test]
#[ignore = "slow"]
fn a_run_with_rewards_counts_its_prompts() {
    let files = Files::new();
    files.write("many", (0..10_001).map(|i| json!({"prompt_ids": [5, 6 + i % 50], "answer": i})));
    // A generation has two prompts, and serves two steps.
    let keys = |steps: u32| {
        grpo(&json!({"dataset_name": "many", "generation_batch_size": 4, "max_steps": steps}))
    };
    assert_eq!(advice(&files, &keys(1000)).unwrap(), "set `max_samples: 1000`");
    assert_eq!(advice(&files, &keys(1001)), None);
}

#[test]
fn a_run_gives_the_note_before_it_tokenises() {
    let files = Files::new();
    let row = |i: usize| json!({"input_ids": [5, if i == 0 { 1 << 30 } else { 6 }]});
    files.write("many", (0..10_001).map(row));
    let mut log = Log::default();
    let error = train(&files.order(&keys(&json!({}))).unwrap(), &mut log).unwrap_err();
    assert!(error.to_string().contains("line 1"), "{error}");
    assert_eq!(log.0.iter().filter(|line| line.contains(NOTE)).count(), 1, "{:?}", log.0);
}

#[test]
#[ignore = "slow"]
fn a_run_that_follows_the_advice_repeats_no_row() {
    let (files, mut log) = (with_rows(10_001), Log::default());
    let short = json!({"max_steps": 9, "packing": true, "max_length": 20, "test_split_size": 0.1});
    train(&files.order(&keys(&short)).unwrap(), &mut log).unwrap();
    assert!(log.0.iter().any(|line| line.contains("set `max_samples: 1000`")), "{:?}", log.0);

    let (limited, mut log) = (with(short, &json!({"max_samples": 1000})), Log::default());
    train(&files.order(&keys(&limited)).unwrap(), &mut log).unwrap();
    assert!(log.0.iter().any(|line| line.starts_with("packed into 90 sequences")), "{:?}", log.0);
    assert!(!log.0.iter().any(|line| line.contains(NOTE)), "{:?}", log.0);
}
