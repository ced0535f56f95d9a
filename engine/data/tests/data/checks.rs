//! Rows that can be read, but would teach something other than their author meant.

use std::path::Path;

use fleetune_data::{Dataset, Datasets, ModelFormat, Result, RowReader, RowRules};
use fleetune_spec::{DataFiles, ModelSpec, Notice};
use serde_json::{Value, json};

use crate::bench::{Bench, settings, spec};

fn user(text: &str) -> Value {
    json!({"role": "user", "content": text})
}

fn assistant(text: &str) -> Value {
    json!({"role": "assistant", "content": text})
}

/// Asserts that there is one warning and that it has `part`, or none if that is empty.
fn assert_warning(rows: &Dataset, part: &str) {
    let notes = rows.notes.iter().filter(|it| Notice::from_line(it).as_warning().is_some());
    let warnings = Vec::from_iter(notes);
    assert_eq!(warnings.len(), usize::from(!part.is_empty()), "{part}: {warnings:?}");
    assert!(warnings.iter().all(|it| it.contains(part)), "{part}: {warnings:?}");
}

/// Asserts that the rows are refused with `part`, or have no warning if that is empty.
fn assert_refusal(rows: Result<Dataset>, part: &str) {
    if part.is_empty() {
        return assert_warning(&rows.unwrap(), "");
    }
    let error = rows.expect_err(part).to_string();
    assert!(error.contains(part), "{part}: {error}");
}

#[test]
fn answers_of_a_pair_need_one_prompt() {
    let bench = Bench::new();
    let (why, how, yes, no) = (user("Why?"), user("How?"), assistant("Yes."), assistant("No."));
    for (row, part) in [
        (json!({"topic": "Why?", "chosen": "Yes.", "rejected": "No."}), "{instruction: topic}"),
        (json!({"chosen": [why, yes], "rejected": [how, no]}), "follow different prompts"),
        (json!({"chosen": [why, yes, how, yes], "rejected": [why, no]}), ""),
        (json!({"question": "Why?", "input": "So.", "chosen": "Yes.", "rejected": "No."}), ""),
        (json!({"input": "Why?", "chosen": "Why? Yes.", "rejected": "Why? No."}), ""),
    ] {
        assert_refusal(bench.load(row.to_string(), "task: dpo"), part);
    }
    let unasked = json!({"prompt": "", "chosen": "Yes.", "rejected": "No."});
    assert_warning(&bench.load(unasked.to_string(), "task: dpo").unwrap(), "follow no prompt");

    let pair = |other: &Value| json!({"chosen": [why, yes], "rejected": [other, no]});
    let text = format!("{}\n{}\n{}", pair(&why), pair(&how), pair(&why));
    let loaded = bench.load(text, "task: dpo").unwrap();
    assert_warning(&loaded, "different prompts, so the row is left out");
    assert_eq!(loaded.file_positions(), [0, 2]);
}

#[test]
fn a_pair_keeps_its_question_under_any_usual_name() {
    let bench = Bench::new();
    let reader = RowReader::new(&settings("").prompting(), true).unwrap();
    for row in [
        json!({"input": "Why?", "chosen": "It is so.", "rejected": "It is not."}),
        json!({"query": "Why?", "chosen": [assistant("Yes.")], "rejected": [assistant("No.")]}),
    ] {
        let loaded = bench.load(row.to_string(), "task: dpo").unwrap();
        assert_eq!(loaded.notes, [""; 0]);
        assert_eq!(bench.shown(&loaded).concat().matches("user\nWhy?").count(), 2);
        assert_eq!(reader.read(row.as_object().unwrap()).unwrap().prompt, json!([user("Why?")]));
        let stored = bench.load_by(RowRules::Fourth, &row.to_string(), "task: dpo");
        assert_warning(&stored, "follow no prompt");
        assert!(!bench.shown(&stored).concat().contains("Why?"));
    }
}

#[test]
fn a_question_needs_its_passage() {
    let bench = Bench::new();
    let row = json!({"instruction": "Why?", "context": "At sea.", "output": "So."}).to_string();
    let other = json!({"instruction": "How?", "context": "", "output": "So."});
    let text = format!("{other}\n{row}\n{other}");
    assert_refusal(bench.load(text, ""), "add `input: context` to `dataset_columns`");
    for (keys, is_shown) in [
        ("dataset_columns: {input: context}", true),
        ("prompt_template: '{{ context }} {{ instruction }}'", true),
        ("prompt_template: '{{ instruction }}'", false),
    ] {
        assert_eq!(bench.preview(&row, keys)[0].contains("At sea."), is_shown, "{keys}");
    }
    assert_warning(&bench.load_by(RowRules::Fourth, &row, ""), "");
    let named = "dataset_columns: {instruction: question, output: answer}";
    for (row, keys, part) in [
        (json!({"question": "Why?", "story": "At sea.", "answer": "So."}), named, "input: story"),
        (json!({"question": "Why?", "context": "c", "answer": "So."}), "", "input: context"),
        (json!({"prompt": "Why?", "passage": "At sea.", "completion": "So."}), "", "{{ passage }}"),
        (json!({"prompt": "At sea. Why?", "passage": "At sea.", "completion": "So."}), "", ""),
        (json!({"instruction": "Why?", "input": "Sea", "context": "Sea", "output": "So."}), "", ""),
        (json!({"instruction": "Write.", "story": "At sea.", "output": "So."}), "", ""),
    ] {
        assert_refusal(bench.load(row.to_string(), keys), part);
    }
    let asked = json!({"question": "Why?", "context": "At sea."}).to_string();
    let error = crate::prompts::load(&bench, "rows.jsonl", &asked, "").unwrap_err().to_string();
    assert!(error.contains("input: context"), "{error}");
}

#[test]
fn a_passage_is_read_if_most_prompts_are_made_of_it() {
    let bench = Bench::new();
    let start = "The ship left the port at dawn, and the cook went to look for the captain.";
    let passage = format!("{start}\n  He was asleep.");
    let row = |shown: &str, context: serde_json::Value| {
        json!({"prompt": format!("{shown} Why?"), "context": context, "completion": "So."})
            .to_string()
    };
    let (cut, lacking) = (row(start, json!(passage)), row("", json!(passage)));
    for text in [
        cut.clone(),
        row("at sea , far out", json!("At sea,\nfar out.")),
        row(start, json!(["Ships", start])),
    ] {
        assert_refusal(bench.load(text, ""), "");
    }
    let loaded = bench.load(format!("{cut}\n{lacking}\n{cut}"), "").unwrap();
    assert_warning(&loaded, "in 1 of 3 rows, the question does not get");
    assert_refusal(bench.load(format!("{lacking}\n{cut}\n{lacking}"), ""), "{{ context }}");
}

#[test]
fn a_question_needs_its_options() {
    let bench = Bench::new();
    let named = "dataset_columns: {instruction: question, output: answer}";
    for (question, options, part) in [
        ("Where?", json!("A. bank B. mall"), "add `input: options`"),
        ("Where is the bank?", json!(["bank", "sea"]), "{{ options }}"),
        ("How many?", json!([1, 2]), "{{ options }}"),
        ("Bank or mall?", json!(["bank", "mall"]), ""),
    ] {
        let row = json!({"question": question, "options": options, "answer": "A"}).to_string();
        assert_refusal(bench.load(&row, named), part);
        assert_warning(&bench.load_by(RowRules::Fourth, &row, named), "");
    }
}

#[test]
fn the_first_remedy_for_unknown_columns_is_complete() {
    let bench = Bench::new();
    for row in [
        json!({"question": "Why?", "passage": "At sea.", "answer": "So."}),
        json!({"question": "Why?", "passage": "At sea.", "answer": true}),
        json!({"question": "Why?", "options": "At sea.", "answer": "So."}),
        json!({"contract": "At sea. ".repeat(30), "question": "Why?", "answer": true}),
        json!({"question": "Why?", "story": "Far.", "choices": ["At sea.", "No."], "answer": 0}),
        json!({"input": [user("Why? At sea.")], "target": "So."}),
        json!({"input": json!([user("Why? At sea.")]).to_string(), "target": "So."}),
    ] {
        let error = bench.load(row.to_string(), "").unwrap_err().to_string();
        let (_, remedy) = error.split_once("in the recipe, set ").unwrap();
        let first = remedy.split("; if ").next().unwrap();
        let keys = Vec::from_iter(first.split('`').skip(1).step_by(2)).join("\n");
        let shown = bench.shown(&bench.load(row.to_string(), &keys).unwrap()).concat();
        assert!(shown.contains("Why?") && shown.contains("At sea."), "{keys}: {shown}");
        assert!(!shown.contains("role"), "{keys}: {shown}");
    }
}

#[test]
fn a_long_text_beside_most_questions_is_not_dropped_unasked() {
    let (bench, keys) = (Bench::new(), "dataset_columns: {instruction: question, output: answer}");
    let rows = |name: &str, long_rows: usize| {
        let text = |i| "At sea. ".repeat(if i < long_rows { 30 } else { 1 });
        Vec::from_iter(
            (0..4).map(|i| json!({name: text(i), "question": "Why?", "answer": "So."}).to_string()),
        )
        .join("\n")
    };
    assert_refusal(
        bench.load(rows("contract", 3), keys),
        "does not get the text of column `contract`",
    );
    bench.load(rows("contract", 1), keys).expect("one long cell of four is no passage");
    for of_answer in ["long_answer", "thinking", "chainOfThought", "exp"] {
        assert_refusal(bench.load(rows(of_answer, 4), keys), "");
    }
    assert_refusal(bench.load(rows("working", 4), ""), "if `working` gives the answer away");
}

#[test]
fn whole_numbers_that_do_not_recur_describe_a_corpus() {
    for (name, part) in [("views", ""), ("rating", "`rating` holds classes")] {
        let row = |i: usize| json!({name: 10 + i, "text": "At sea."}).to_string();
        assert_refusal(Bench::new().load(Vec::from_iter((0..4).map(row)).join("\n"), ""), part);
    }
}

#[test]
fn classes_beside_a_text_are_not_dropped_unasked() {
    let bench = Bench::new();
    let rows = |name: &str, values: [&str; 2]| {
        let row = |i: usize| json!({"id": i, name: values[i % 2], "text": "At sea."}).to_string();
        Vec::from_iter((0..4).map(row)).join("\n")
    };
    for (name, values, part) in [
        ("spam", ["0", "1"], "`spam` holds classes"),
        ("spam", ["yes", "No"], "`spam` holds classes"),
        ("label", ["ham", "spam"], "`label` holds classes"),
        ("sentiment", ["2.726", "-1"], "`sentiment` holds scores"),
        ("stars", ["2", "5"], "`stars` holds classes"),
        ("token_count", ["2", "5"], ""),
        ("charCount", ["2", "5"], ""),
        ("perplexity", ["2.5", "5.5"], ""),
        ("language", ["en", "no"], ""),
        ("source", ["web", "books"], ""),
    ] {
        assert_refusal(bench.load(rows(name, values), ""), part);
    }
    let several = rows("V", ["2.5", "3"]).replace("\"text\"", "\"A\":3,\"text\"");
    assert_refusal(bench.load(&several, ""), "`V` holds scores");
    assert_refusal(bench.load(several.replace("\"A\":3", "\"url\":\"a.org\""), ""), "");
    let text = rows("spam", ["0", "1"]);
    for keys in
        ["dataset_format: text", "dataset_text_field: text", "completion_template: '{{ spam }}'"]
    {
        assert_eq!(bench.load(&text, keys).unwrap().len(), 4, "{keys}");
    }
    assert_warning(&bench.load_by(RowRules::Fourth, &text, ""), "");
}

#[test]
fn lines_that_begin_with_their_labels_are_no_plain_text_unasked() {
    let bench = Bench::new();
    let rows = |tags: usize| {
        let row = |i: usize| json!({"text": format!("LOC:{} Where is it?", i % tags)}).to_string();
        Vec::from_iter((0..20).map(row)).join("\n")
    };
    assert_refusal(bench.load(rows(2), ""), "begin with a tag such as `LOC:0`");
    assert_eq!(bench.load(rows(20), "").unwrap().len(), 20);
    let text = rows(2);
    for keys in ["dataset_format: text", "dataset_text_field: text"] {
        assert_eq!(bench.load(&text, keys).unwrap().len(), 20, "{keys}");
    }
    assert_eq!(bench.load_by(RowRules::Fourth, &text, "").len(), 20);
}

#[test]
fn ids_and_splits_are_not_listed_as_unread() {
    let row = json!({"pair_ID": 1, "text": "At sea.", "SemEval_set": "TRAIN"});
    assert_eq!(Bench::new().load(row.to_string(), "").unwrap().notes, [""; 0]);
}

#[test]
fn a_leak_is_reported_from_the_cache_too() {
    let bench = Bench::new();
    let row =
        |i: u32| json!({"instruction": format!("Solve.\nKey: k{i}"), "output": format!("k{i}")});
    let text = Vec::from_iter((0..12).map(|i| row(i).to_string())).join("\n");
    let cache = tempfile::tempdir().unwrap();
    let sets = vec![vec![bench.file("rows.jsonl", text)]];
    let files = DataFiles { sets, cache: Some(cache.path().into()), ..DataFiles::default() };
    for _ in 0..2 {
        let loaded = Datasets::load(&files, &settings(""), Some(&bench.tokenizer), &spec(), 0);
        assert_warning(&loaded.unwrap().train, "the prompt contains the answer");
        assert_eq!(cache.path().read_dir().unwrap().count(), 1);
    }
}

#[test]
fn notes_from_the_cache_name_the_files_that_are_read_now() {
    let (copies, cache) = ([Bench::new(), Bench::new()], tempfile::tempdir().unwrap());
    for bench in &copies {
        let path =
            bench.file("rows.jsonl", r#"{"instruction": "Why?", "output": "So.", "x": "y"}"#);
        let sets = vec![vec![path.clone()]];
        let files = DataFiles { sets, cache: Some(cache.path().into()), ..DataFiles::default() };
        let loaded = Datasets::load(&files, &settings(""), Some(&bench.tokenizer), &spec(), 0);
        let notes = loaded.unwrap().train.notes.join("\n");
        assert!(notes.contains(&format!("in {}: line 1", path.display())), "{notes}");
        assert_eq!(cache.path().read_dir().unwrap().count(), 1);
    }
}

#[test]
fn a_model_with_vision_needs_the_images_of_its_rows() {
    let bench = Bench::new();
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/vision/qwen3_vl");
    let format = ModelFormat::resolve(&fixture.join("model"), None, None).unwrap();
    let config = std::fs::read_to_string(fixture.join("model/config.json")).unwrap();
    let spec = ModelSpec::from_hf_config(&config).unwrap();
    bench.file("a.png", std::fs::read(fixture.join("images/rows-0.png")).unwrap());
    for (question, column, cell, part) in [
        ("What?", "scan", "a.png", "`dataset_columns: {image: scan}`"),
        ("<image>What?", "scan", "a.png", "`dataset_columns: {image: scan}`"),
        ("<image>What?", "id", "7", "`<image>` gets no image"),
        ("<img>a.png</img>What?", "id", "7", "`<img>` gets no image"),
        ("<image>What is at <bbox>?", "image", "a.png", "`<bbox>` gets no coordinates"),
        ("<image>What?", "image", "a.png", ""),
        ("What?", "source", "https://example.org/a.png", ""),
        ("Write an <img> for this file.", "input", "a.png", ""),
    ] {
        let row = json!({"instruction": question, column: cell, "output": "So."}).to_string();
        let paths = [bench.file("rows.jsonl", &row)];
        let rows = Dataset::load(&paths, &settings(""), Some(format.tokenizer()), &spec);
        assert_refusal(rows, part);
        if column != "image" {
            assert_warning(&bench.load(row, "").unwrap(), "");
        }
    }
    let row = json!({"instruction": "What?", "photo": "a.png", "output": "So."});
    let paths = [bench.file("rows.jsonl", row.to_string())];
    let load = |keys| Dataset::load(&paths, &settings(keys), Some(format.tokenizer()), &spec);
    assert_refusal(load("dataset_columns: {image: photo}"), "");
    assert_warning(&load("prompt_template: '{{ instruction }}'").unwrap(), "column `photo`");
}

#[test]
fn an_exclusion_that_cannot_be_followed_is_refused() {
    let bench = Bench::new();
    let (why, yes) = (user("Why?"), assistant("Yes."));
    let parts = json!([{"type": "text", "text": "Hm. ", "train": false}, {"text": "Yes."}]);
    let detailed = json!({"from": "gpt", "value": "Hm.", "train_detail": [{"train": false}]});
    let masked = json!({"role": "assistant", "content": "No.", "weight": 0});
    let chat = json!({"messages": [why, masked, why, yes]});
    let pair =
        json!({"chosen": [why, yes, why, masked, why, yes], "rejected": [why, assistant("No.")]});
    for (row, keys, part) in [
        (json!({"messages": [why, {"role": "assistant", "content": parts}]}), "", "on a part"),
        (json!({"conversations": [why, detailed]}), "", "`train: false` on a part"),
        (pair, "task: dpo", "inside a completion"),
        (chat.clone(), "", ""),
        (json!({"messages": [{"role": "user", "content": parts}, yes]}), "", ""),
    ] {
        assert_refusal(bench.load(row.to_string(), keys), part);
    }
    let whole = bench.load(chat.to_string(), "assistant_only_loss: false").unwrap();
    assert_warning(&whole, "set `assistant_only_loss: true`");
}
