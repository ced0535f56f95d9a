//! Truncation of preferences, and of rows of many megabytes.

use fleetune_data::{Dataset, RowRules};
use serde_json::json;

use crate::bench::{Bench, rows};

const KEEP_END: &str = "over_length: truncate\ntruncation_mode: keep_end";

fn ids(dataset: &Dataset) -> Vec<Vec<u32>> {
    rows(dataset).into_iter().map(|row| row.input_ids).collect()
}

#[test]
fn both_answers_of_a_pair_keep_the_same_prompt() {
    let bench = Bench::new();
    let text = r#"{"prompt_ids": [10, 11, 12, 13], "chosen_ids": [50, 51, 52], "rejected_ids": [60]}
        {"prompt_ids": [10, 11], "chosen_ids": [50], "rejected_ids": [60, 61, 62, 63, 64]}"#;
    let keys = format!("task: dpo\nmax_length: 5\n{KEEP_END}");
    let cut = bench.load(text, &keys).unwrap();
    assert_eq!(ids(&cut), [vec![12, 13, 50, 51, 52], vec![12, 13, 60]]);
    assert_eq!(
        (cut.stats.truncated, cut.stats.dropped),
        (1, 1),
        "the second answer leaves no token for a prompt"
    );
    assert!(cut.notes[0].contains("cuts off the beginning of the prompt"), "{:?}", cut.notes);
    // The releases cut each row by itself.
    for rules in [RowRules::Previous, RowRules::Legacy] {
        let expected: [&[u32]; 4] =
            [&[12, 13, 50, 51, 52], &[10, 11, 12, 13, 60], &[10, 11, 50], &[60, 61, 62, 63, 64]];
        assert_eq!(ids(&bench.load_by(rules, text, &keys)), expected);
    }
}

#[test]
fn a_labelled_answer_keeps_its_beginning() {
    let bench = Bench::new();
    let text = r#"{"prompt_ids": [10, 11, 12], "completion_ids": [50, 51], "label": true}
        {"prompt_ids": [10], "completion_ids": [60, 61, 62, 63], "label": false}"#;
    let keys = format!("task: kto\nmax_length: 3\n{KEEP_END}");
    assert_eq!(ids(&bench.load(text, &keys).unwrap()), [[12, 50, 51]]);
    assert_eq!(ids(&bench.load_by(RowRules::Previous, text, &keys)), [[12, 50, 51], [61, 62, 63]]);
    let start = bench.load(text, "task: kto\nmax_length: 4\nover_length: truncate").unwrap();
    let note = "in 2 rows, `max_length` cuts off the end of an answer";
    assert!(start.notes[0].starts_with(note), "{:?}", start.notes);
}

#[test]
#[ignore = "slow"]
fn the_end_of_a_very_long_row_is_that_of_a_short_one() {
    let bench = Bench::new();
    type RowOf = fn(&str) -> serde_json::Value;
    let formats: [(&str, RowOf); 3] = [
        ("sft", |long| json!({"text": long})),
        ("sft", |long| json!({"instruction": "Say it", "output": long})),
        (
            "dpo",
            |long| json!({"prompt": long, "chosen": " Paris.", "rejected": " No, not at all."}),
        ),
    ];
    for (task, row) in formats {
        let load = |repeats: usize| {
            let row = row(&" The capital é".repeat(repeats)).to_string();
            rows(&bench.load(row, &format!("task: {task}\nmax_length: 24\n{KEEP_END}")).unwrap())
        };
        assert_eq!(load(80_000), load(20));
    }
}

#[test]
#[ignore = "slow"]
fn a_row_whose_answer_is_megabytes_away_is_dropped() {
    let row = |question: &str| json!({"instruction": question, "output": "Yes."});
    let text = json!([row(&"Is it? ".repeat(160_000)), row("Is it?")]).to_string();
    let stats = Bench::new().load(text, "max_length: 64\nover_length: drop").unwrap().stats;
    assert_eq!((stats.rows, stats.dropped), (1, 1));
}
