//! Chats whose template rewrites earlier answers, as that of Qwen3 does.

use fleetune_data::encoding::text::TextEncoder;
use fleetune_data::{Datasets, Next, RowReader, RowRules, for_each_row};
use fleetune_test_support::FamilyTemplate;
use serde_json::{Value, json};

use crate::bench::{Bench, rows, settings, spec};
use crate::families::{bench, served};

const LONG: &str = "max_length: 8192\n";

/// Returns a chat about `topic` with three answers. The second has reasoning.
fn chat(topic: &str) -> Value {
    let messages = json!([
        {"role": "user", "content": format!("{topic}?")},
        {"role": "assistant", "content": "One."},
        {"role": "user", "content": "More?"},
        {"role": "assistant", "content": "Two.", "reasoning_content": "Count."},
        {"role": "user", "content": "Last?"},
        {"role": "assistant", "content": "Three."},
    ]);
    json!({"messages": messages, "tools": [], "topic": topic})
}

fn qwen3() -> Bench {
    bench(&FamilyTemplate::named("qwen3"))
}

#[test]
fn every_answer_is_learned_once_after_the_prompt_of_a_server() {
    let (bench, mut row) = (qwen3(), chat("Sea"));
    let shown = bench.preview(&row.to_string(), LONG);
    assert_eq!(shown.len(), 3, "{shown:?}");
    for (text, (turns, answer)) in shown.iter().zip([(5, "Three."), (3, "Two."), (1, "One.")]) {
        let (prompt, learned) = text.split_once('[').unwrap();
        assert_eq!(prompt, served(&bench, &row, turns));
        assert!(learned.contains(answer), "{text}");
        assert_eq!(learned.contains("Count."), answer == "Two.", "{text}");
    }
    assert_eq!(bench.load_by(RowRules::Fourth, &row.to_string(), LONG).len(), 1);
    row["messages"][3]["train"] = json!(false);
    let shown = bench.preview(&row.to_string(), LONG);
    assert!(shown.len() == 2 && !shown.concat().contains("Count."), "{shown:?}");
}

#[test]
fn the_loss_of_an_evaluation_covers_the_answers_of_training() {
    let (bench, row) = (qwen3(), chat("Sea"));
    let encoder = TextEncoder::new(&bench.tokenizer, &spec(), RowRules::Current).unwrap();
    let measured = |reader: &RowReader| {
        let example = reader.read(row.as_object().unwrap()).unwrap().example.unwrap();
        let all = encoder.example(&example, &spec()).unwrap();
        Vec::from_iter(all.into_iter().map(|it| it.into_text().unwrap()))
    };
    let trained = rows(&bench.load(row.to_string(), LONG).unwrap());
    let reader = RowReader::new(&settings("").prompting(), true).unwrap();
    assert_eq!(measured(&reader), trained);
    assert_eq!(measured(&reader.with_standard_questions()), trained[..1]);
}

#[test]
fn the_answers_that_fit_are_learned_from_a_chat_that_is_too_long() {
    let mut row = chat("Sea");
    row["messages"][4]["content"] = json!("Last? ".repeat(1000));
    let loaded = qwen3().load(row.to_string(), "max_length: 512\nover_length: drop").unwrap();
    assert_eq!((loaded.len(), loaded.stats.dropped), (2, 1));
}

#[test]
fn the_rows_of_a_chat_are_held_out_together_and_lead_back_to_it() {
    let bench = qwen3();
    let chats = Vec::from_iter((0..40).map(|i| chat(&format!("T{i}"))));
    let text = Vec::from_iter(chats.iter().map(Value::to_string)).join("\n");
    let files = bench.file("rows.jsonl", text).into();
    let settings = settings(&format!("{LONG}test_split_size: 12"));
    let sets = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0).unwrap();
    let held_out = sets.held_out.unwrap();
    let positions = held_out.file_positions();
    assert_eq!(held_out.len(), 3 * positions.len());
    assert!(sets.train.file_positions().iter().all(|it| !positions.contains(it)));
    let (copy, _) = held_out.copy_whole_rows(8192, bench.folder.path()).unwrap();
    let mut topics = Vec::new();
    let read = for_each_row(copy.path(), |row| {
        topics.push(row.columns["topic"].as_str().unwrap().to_owned());
        Ok(Next::Row)
    });
    read.unwrap();
    assert_eq!(topics, Vec::from_iter(positions.iter().map(|i| format!("T{i}"))));
    let shown = bench.shown(&held_out).concat();
    assert!(topics.iter().all(|it| shown.matches(&format!("{it}?")).count() == 3), "{shown}");
}
