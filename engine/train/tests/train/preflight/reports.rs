//! Counts and warnings on the use of rows, in a check and in a run.

use fleetune_train::preflight::Preflight;
use fleetune_train::train;
use serde_json::json;

use super::Files;
use crate::Watch;

#[test]
fn held_out_rows_are_counted_apart() {
    let files = Files::new();
    for (keys, expected) in [
        (json!({}), (6, Some(6), None)),
        (json!({"test_split_size": 2}), (6, Some(4), Some(2))),
        (json!({"eval_dataset": "texts"}), (12, Some(6), Some(6))),
    ] {
        let order = files.order(&keys).unwrap();
        let all = Preflight::default().all_rows(&order, 0).unwrap();
        let found =
            (all.check.stats.rows, all.training.map(|it| it.rows), all.held_out.map(|it| it.rows));
        assert_eq!(found, expected, "{keys}");
    }
}

#[test]
fn a_key_that_masks_nothing_gets_a_warning() {
    let files = Files::new();
    for (keys, is_warned) in [
        (json!({"dataset_name": "texts", "completion_only_loss": true}), true),
        (json!({"dataset_name": "ids", "assistant_only_loss": true}), true),
        (json!({"dataset_name": ["chats", "texts"], "assistant_only_loss": true}), true),
        (json!({"dataset_name": "chats", "assistant_only_loss": true}), false),
        (json!({"dataset_name": "texts", "assistant_only_loss": false}), false),
        (json!({"dataset_name": "texts"}), false),
    ] {
        let notes = files.notes(&keys);
        assert_eq!(notes.contains("has no effect on 6 rows"), is_warned, "{keys}: {notes}");
    }
}

#[test]
fn a_run_and_its_check_warn_of_unmasked_and_unused_rows() {
    let files = Files::new();
    let keys = json!({
        "dataset_name": ["texts", "chats"],
        "dataset_probabilities": [1000, 1],
        "assistant_only_loss": true,
    });
    let notes = files.notes(&keys);
    let mut watch = Watch::default();
    train(&files.order(&keys).unwrap(), &mut watch).unwrap();
    for part in ["`assistant_only_loss` has no effect", "data set 1 is exhausted"] {
        assert_eq!(notes.matches(part).count(), 1, "{notes}");
        assert!(watch.logged(part), "{part}");
    }
}
