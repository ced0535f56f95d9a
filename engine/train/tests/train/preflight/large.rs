//! Data of which only the first rows are read.

use fleetune_train::preflight::Preflight;
use serde_json::{Value, json};

use super::{Files, assert_refused, grpo};

/// Writes 1,100 rows `early` and then 20 rows `late`, which take more than 16 MiB.
fn large(early: &Value, mut late: Value) -> Files {
    let files = Files::new();
    late["padding"] = " ".repeat(850 << 10).into();
    files.write("large", (0..1_120).map(|i| if i < 1_100 { early } else { &late }.clone()));
    files
}

#[test]
#[ignore = "slow"]
fn the_first_rows_of_each_set_are_read() {
    let files = large(&json!({"input_ids": [5, 6]}), json!({"input_ids": "unread"}));
    let notes = files.notes(&json!({"dataset_name": "large", "test_split_size": 1_050}));
    assert!(notes.contains("only the first rows"), "{notes}");
    files.notes(&json!({"dataset_name": ["large", "pairs"], "max_samples": 1_050}));
    let order = files.order(&json!({"dataset_name": ["large", "pairs"]})).unwrap();
    let mut preflight = Preflight::default();
    assert_refused(preflight.training(&order), "pairs: line 1");
    assert_eq!(preflight.all_rows(&order, 0).unwrap().check.problems.len(), 21);
    assert_refused(preflight.training(&order), "large: line 1101");
}

#[test]
#[ignore = "slow"]
fn later_rows_avert_a_refusal() {
    let files = large(&json!({"prompt_ids": [5, 6, 7]}), json!({"prompt_ids": [5], "answer": 1}));
    for mut keys in [
        json!({}),
        json!({"rewards": ["json"], "max_prompt_length": 2, "over_length": "drop"}),
        json!({"rewards": ["json"], "generation_batch_size": 2_100}),
    ] {
        keys["dataset_name"] = "large".into();
        assert!(!files.notes(&grpo(&keys)).contains("first rows"), "{keys}");
    }
    let keys = grpo(&json!({"dataset_name": "large", "rewards": [{"numeric": "solution"}]}));
    assert_refused(Preflight::default().training(&files.order(&keys).unwrap()), "`solution`");
}
