//! Tests of the expected answers of an evaluation, and of the notices about their labels.

use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::defaults::Edition;
use serde_json::{Value, json};

use super::item::{Expected, Item, Texts};
use super::options::EvalOptions;
use super::read::TaskSet;

/// Returns the tasks of `rows` for a result with the format `saved`, and the notes.
fn read(saved: &Value, rows: &[Value]) -> (Vec<Item>, String) {
    read_by(Edition::NEWEST, saved, rows).unwrap()
}

/// Does the same with the defaults of an `edition`, or returns the refusal.
fn read_by(edition: Edition, saved: &Value, rows: &[Value]) -> Result<(Vec<Item>, String), String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    std::fs::write(&path, Vec::from_iter(rows.iter().map(Value::to_string)).join("\n")).unwrap();
    let trained: Prompting = serde_json::from_value(saved.clone()).unwrap();
    let options = EvalOptions { edition, ..EvalOptions::default() };
    let set = TaskSet::preview(&path, &trained, &options).map_err(|it| it.to_string())?;
    Ok((set.items().unwrap(), set.notes().join("\n")))
}

fn expects(item: &Item, text: &str) -> bool {
    matches!(&item.expected, Some(Expected::Message(message)) if message["content"] == text)
}

#[test]
fn unlabelled_rows_are_left_out_and_new_labels_get_a_warning() {
    let saved = json!({
        "prompt_template": "{{ text }}", "completion_template": "{{ label }}", "classes": ["0.0", "1.0"],
    });
    let rows = ["1", "", "2"].map(|label| json!({"text": "x", "label": label}));
    let (items, notes) = read(&saved, &rows);
    assert_eq!(items.len(), 2);
    assert!(notes.contains("an empty answer are left out: 1"), "{notes}");
    assert!(notes.contains("training never had: 1 of 2 (`2`)"), "{notes}");
}

#[test]
fn the_warning_about_new_labels_names_its_model() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    std::fs::write(&path, json!({"text": "x", "label": "new"}).to_string()).unwrap();
    let saved = json!({
        "prompt_template": "{{ text }}", "completion_template": "{{ label }}", "classes": ["a", "b"],
    });
    let trained: Prompting = serde_json::from_value(saved).unwrap();
    let tasks = TaskSet::preview(&path, &trained, &EvalOptions::default()).unwrap();
    let notices = tasks.notices_for("model:m@1");
    let start = "model:m@1: rows that expect a label";
    assert!(notices.iter().any(|it| it.to_string().contains(start)), "{notices:?}");
}

#[test]
fn a_file_is_read_by_its_own_names_of_classes() {
    let saved = json!({
        "prompt_template": "{{ text }}", "id2label": {"0": "yes", "1": "no"},
        "class_names": {"label": ["ok", "bad"]},
    });
    let row = json!({"__class_names__": {"label": ["bad", "ok"]}, "text": "x", "label": 1});
    let (items, notes) = read(&saved, &[row]);
    assert!(expects(&items[0], "yes") && notes.contains("ClassLabel"), "{items:?} {notes}");
}

#[test]
fn columns_beside_bare_text_are_named() {
    let (items, notes) = read(&json!({}), &[json!({"text": "x", "label": "ok"})]);
    assert!(matches!(items[0].texts, Some(Texts::Bare(_))));
    assert!(notes.contains("not read: `label`"), "{notes}");
}

#[test]
fn an_answer_can_be_a_list_a_truth_value_or_the_key_of_a_choice() {
    let mapped = json!({"dataset_columns": {"instruction": "question", "output": "answer"}});
    let rows = [json!(["a", 2]), json!(true)].map(|it| json!({"question": "q", "answer": it}));
    for saved in [json!({}), mapped] {
        let (items, _) = read(&saved, &rows);
        assert!(matches!(&items[0].expected, Some(Expected::AnyOf(all)) if *all == ["a", "2"]));
        assert_eq!(items[0].columns["answer"], json!(["a", 2]));
        assert_eq!(items[0].expected_reply(), Some(json!({"content": ["a", "2"]})));
        assert!(expects(&items[1], "true"));
    }
    let choices = json!({"text": ["dry", "wet"], "label": ["1", "2"]});
    let row = json!({"question": "q", "choices": choices, "answerKey": "1"});
    let (items, notes) = read(&json!({}), &[row]);
    assert!(matches!(items[0].texts, Some(Texts::Choices { answer: 0, .. })));
    assert_eq!(notes, "");
}

#[test]
fn the_filter_makes_the_answer_a_set() {
    let saved = json!({"completion_template": "{{ tags | labels }}"});
    let (items, _) = read(&saved, &[json!({"text": "x", "tags": ["b", "a"]})]);
    assert!(matches!(&items[0].expected, Some(Expected::Set(set)) if set.to_string() == "a, b"));
}

#[test]
fn a_list_is_one_answer_if_training_taught_lists() {
    let columns = json!({"instruction": "question", "output": "answer"});
    let saved = json!({"dataset_columns": columns, "list_answers": true});
    let (items, _) = read(&saved, &[json!({"question": "q", "answer": ["a", 2]})]);
    assert!(expects(&items[0], r#"["a", 2]"#), "{items:?}");
}

#[test]
fn a_row_without_the_column_of_the_label_is_refused_beside_labelled_ones() {
    let saved = json!({"prompt_template": "{{ text }}", "completion_template": "{{ label }}"});
    let rows = [json!({"text": "x", "label": "ok"}), json!({"text": "y"})];
    let refusal = read_by(Edition::NEWEST, &saved, &rows).unwrap_err();
    assert!(refusal.contains("distorts the loss: 1 of 2"), "{refusal}");
    assert!(!read(&saved, &rows[1..]).1.contains("distorts the loss"));
}

#[test]
fn a_renamed_label_column_is_refused_unless_the_job_is_stored() {
    let saved = json!({"prompt_template": "{{ text }}", "completion_template": "{{ label }}"});
    let rows = [json!({"text": "x", "category": "ok"})];
    let refusal = read_by(Edition::NEWEST, &saved, &rows).unwrap_err();
    assert!(refusal.contains("the names that the training data had"), "{refusal}");
    assert!(read_by(Edition::FIRST, &saved, &rows).unwrap().1.contains("are not formatted"));
}

#[test]
fn a_job_is_sized_for_a_raised_limit() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    std::fs::write(&path, json!({"question": "q", "answer": "a".repeat(900)}).to_string()).unwrap();
    let tokens = [false, true].map(|limit_follows_answers| {
        let options = EvalOptions { limit_follows_answers, ..EvalOptions::default() };
        let tasks = TaskSet::preview(&path, &Prompting::default(), &options).unwrap();
        assert!(tasks.may_expect_more_than(64) && !tasks.may_expect_more_than(1000));
        super::images::task_tokens(&tasks, &options, None).unwrap()
    });
    assert!(tokens[1] >= tokens[0] + 900, "{tokens:?}");
}

#[test]
fn a_job_is_sized_for_the_shortened_prompt() {
    let (items, _) = read(&json!({}), &[json!({"question": "q".repeat(9000), "answer": "a"})]);
    assert_eq!([0, 100, 9000].map(|limit| items[0].shortened_tokens(limit)), [4564, 164, 4564]);
}
