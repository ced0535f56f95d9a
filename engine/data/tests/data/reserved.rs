//! Columns with reserved names in ordinary tables, and answers that are objects or lists.

use fleetune_data::{Datasets, RowReader};
use fleetune_spec::DataFiles;
use serde_json::json;

use crate::bench::{Bench, settings, spec};
use crate::prompts::load;

const KEYS: &str = "system_prompt: Sort it.\nprompt_template: '{{ body }}'";

#[test]
fn a_system_column_is_a_cell_or_announced() {
    let bench = Bench::new();
    let row = json!({"system": "VPN", "body": "Down.", "output": "outage"});
    let read = |keys: &str| {
        let dataset = bench.load(row.to_string(), keys).unwrap();
        (bench.shown(&dataset).remove(0), dataset.notes.join("\n"))
    };
    let (shown, notes) = read(KEYS);
    assert!(shown.contains("system\nVPN") && notes.contains("`system` replaces"), "{notes}");
    let reader = RowReader::new(&settings(KEYS).prompting(), true).unwrap();
    assert_eq!(reader.read(row.as_object().unwrap()).unwrap().warnings.len(), 1);

    let (shown, notes) =
        read("system_prompt: Sort it.\nprompt_template: '{{ system }}: {{ body }}'");
    assert!(shown.contains("Sort it.") && shown.contains("VPN: Down.") && notes.is_empty());
    let (shown, notes) = read(&format!("{KEYS}\ndataset_columns: {{input: system}}"));
    assert!(!shown.contains("VPN") && notes.contains("any prompt: column `system`"), "{notes}");

    let answering = format!("{KEYS}\ncompletion_template: '{{{{ system }}}}'");
    let error = bench.load(row.to_string(), &answering).unwrap_err().to_string();
    assert!(error.contains("set `dataset_columns: {label: system}`"), "{error}");
    let (shown, _) = read(&format!("{answering}\ndataset_columns: {{label: system}}"));
    assert_eq!(shown.matches("VPN").count(), 1, "{shown}");
}

#[test]
fn a_system_column_beside_a_prompt_of_text_is_named() {
    let row = json!({"prompt": "2+2?", "system": "Box it.", "level": 1}).to_string();
    let notes = load(&Bench::new(), "rows.jsonl", &row, "").unwrap().notes;
    assert!(notes[0].starts_with("not in any prompt: column `system` ("), "{notes:?}");
}

#[test]
fn other_reserved_names_beside_a_template_are_unused() {
    let row =
        json!({"body": "b", "output": "o", "image": "a.png", "history": "new", "tools": "saw"});
    let notes = Bench::new().load(row.to_string(), KEYS).unwrap().notes;
    assert!(notes[0].contains("column `history`, column `image`, column `tools`"), "{notes:?}");
}

#[test]
fn held_out_files_repeat_no_unused_column_and_are_not_split() {
    let bench = Bench::new();
    let read = |held_out: &str| {
        let mut files: DataFiles = bench.file("rows.jsonl", r#"{"text": "a", "url": 1}"#).into();
        files.held_out = vec![bench.file("held.jsonl", held_out)];
        let settings = settings("eval_dataset: held.jsonl\nmax_length: 8");
        Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0)
    };
    let notes = |held_out: &str| read(held_out).unwrap().held_out.unwrap().notes.join("\n");
    assert_eq!(notes(r#"{"text": "b", "url": 2}"#), "");
    assert!(notes(r#"{"text": "b", "more": 2}"#).contains("column `more`"));
    let error = read(&json!({"text": "sea ".repeat(20)}).to_string()).unwrap_err().to_string();
    assert!(error.ends_with("`over_length: truncate` or `drop`"), "{error}");
}

#[test]
fn a_nested_answer_is_learned_and_expected_as_json() {
    let bench = Bench::new();
    let object = json!({"name": "é\n", "at": [1e-7, null, true]});
    let list = json!([{"Value": 1, "loss": 0, "b": 2}]);
    // As `json.dumps(…, ensure_ascii=False)` writes them.
    for (answer, text) in [
        (object, r#"{"name": "é\n", "at": [1e-07, null, true]}"#),
        (list, r#"[{"Value": 1, "loss": 0, "b": 2}]"#),
        (json!([]), "[]"),
    ] {
        for (row, keys) in [
            (json!({"instruction": "q", "output": answer}), ""),
            (json!({"prompt": "q\n", "completion": answer}), ""),
            (json!({"body": "q", "answer": answer}), KEYS),
        ] {
            let shown = bench.preview(&row.to_string(), keys).remove(0);
            assert!(shown.contains(&format!("[{text}<|im_end|>")), "{shown}");
            let reader = RowReader::new(&settings(keys).prompting(), true).unwrap();
            let expected = reader.read(row.as_object().unwrap()).unwrap().answer.unwrap();
            assert_eq!(expected["content"], text);
        }
    }
    let row = json!({"body": "q", "data": {"a": "b"}}).to_string();
    let notes = |answer: &str| {
        let keys = format!("{KEYS}\ncompletion_template: '{{{{ {answer} }}}}'");
        bench.load(&row, &keys).unwrap().notes.join("\n")
    };
    assert!(notes("data").contains("add `| tojson`"));
    assert_eq!(notes("data | tojson"), "");
}
