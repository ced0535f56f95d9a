//! Files as people and their programs save them. `fixtures/files/make_saved.py` wrote the fixtures.

use std::path::{Path, PathBuf};

use fleetune_data::{Datasets, Next, RowFiles, RowRules, for_each_row, parse_literal};
use fleetune_spec::Recipe;
use serde_json::{Value, json};

use crate::bench::{Bench, spec};
use crate::forms;

fn saved(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/files/saved").join(name)
}

/// Returns the place of each row without the file's name, and its columns.
fn read(path: &Path) -> Result<Vec<(String, Value)>, String> {
    let name = format!("{}: ", path.display());
    let mut found = Vec::new();
    let read = for_each_row(path, |row| {
        found.push((row.place.replace(&name, ""), row.columns.into()));
        Ok(Next::Row)
    });
    read.map(|_| found).map_err(|error| error.to_string().replace(&name, ""))
}

#[test]
fn metadata_that_is_not_json_gets_a_warning() {
    let bench = Bench::new();
    for name in ["chats-json-type.parquet", "chats-datasets.arrow"] {
        let mut bytes = std::fs::read(saved(name)).unwrap();
        while let Some(at) = bytes.windows(7).position(|it| it == br#"{"info""#) {
            bytes[at] = b'?';
        }
        let keys = "prompt_template: 'Q {{ messages | length }}'\n\
                    completion_template: '{{ messages | length }}'";
        let notes = bench.load_files(&[bench.file(name, bytes)], keys).unwrap().notes.concat();
        assert!(notes.contains("its `huggingface` metadata is not JSON"), "{name}: {notes}");
    }
}

#[test]
fn bytes_of_parquet_that_are_no_text_get_a_warning() {
    let path = saved("binary.parquet");
    let row = &read(&path).unwrap()[0].1;
    assert_eq!([&row["question"], &row["note"]], ["Zoë?", "Zo\u{FFFD}"]);
    let mut files = RowFiles::default();
    let bench = Bench::new();
    let shard = bench.file("shard.parquet", std::fs::read(&path).unwrap());
    files.for_each_row(&path, |_| Ok(Next::Row)).unwrap();
    files.for_each_row(&shard, |_| Ok(Next::Row)).unwrap();
    let warning = |name| {
        format!(
            "warning: {}: row 1: column `{name}` has bytes that are not UTF-8; where it is used as \
             text, they become `�`",
            path.display()
        )
    };
    assert_eq!(files.into_notes(), ["note", "scan", "digest"].map(warning));
}

#[test]
fn chats_of_pandas_pyarrow_and_datasets_train_as_their_twin() {
    let bench = Bench::new();
    let twin = bench.preview_file(saved("chats.jsonl"), "");
    let names = std::fs::read_dir(saved("")).unwrap().map(|entry| entry.unwrap().file_name());
    let names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
    let names: Vec<&String> = names.iter().filter(|name| name.starts_with("chats-")).collect();
    assert_eq!((twin.len(), names.len()), (2, 11));
    for name in names {
        assert_eq!(bench.preview_file(saved(name), ""), twin, "{name}");
    }
}

#[test]
fn cells_of_a_workbook_are_text() {
    let rows = read(&saved("cells.xlsx")).unwrap();
    assert_eq!(rows[0].0, "sheet `Rows`, row 4");
    let cells: Vec<&Value> = rows.iter().map(|(_, row)| &row["Completion"]).collect();
    assert_eq!(cells[..5], ["7", "0.3", "TRUE", "2024-03-01", "09:30:00"]);
    let error = Bench::new().load_files(&[saved("cells.xlsx")], "").unwrap_err().to_string();
    assert!(error.contains("row 9: column `completion` is") && error.contains("#N/A"), "{error}");
    let keys = "prompt_template: '{{ prompt }}'\ncompletion_template: '{{ completion }}'";
    let notes = Bench::new().load_files(&[saved("cells.xlsx")], keys).unwrap().notes.join("\n");
    assert!(notes.contains("cells that are no text, such as `#N/A`"), "{notes}");
    let error = read(&saved("two-sheets.xlsx")).unwrap_err();
    assert!(error.starts_with("the sheets `train`, `test` of the workbook all have"), "{error}");
}

#[test]
fn tables_typed_by_hand_are_read() {
    let bench = Bench::new();
    let ab = |a: &str, b: &str| json!({"prompt": a, "completion": b});
    for (name, text, line, row) in [
        ("a.csv", "sep=;\nprompt;completion\na,b;c\n", 3, ab("a,b", "c")),
        ("a.csv", "prompt, completion\na, \"b, c\"\n", 2, ab("a", "b, c")),
        ("a.csv", "prompt,completion\r\n\r\n\"a\r\nb\",c,\r\n", 3, ab("a\nb", "c")),
        ("a.csv", "Text\nFrom,May\n\nprompt,completion\na,b", 5, ab("a", "b")),
        ("a.csv", "prompt,completion\n\u{FEFF}prompt,completion\na,b\n", 3, ab("a", "b")),
        (
            "a.tsv",
            "prompt\tcompletion\n\"Hi\" she said\t5\" long\n",
            2,
            ab("\"Hi\" she said", "5\" long"),
        ),
        ("a.txt", "prompt\tcompletion\na\tb\n", 2, ab("a", "b")),
        ("a.csv", "Liste;\nFrage;Antwort\na;b\n", 3, json!({"Frage": "a", "Antwort": "b"})),
        ("a.csv", ",body\n0,a\n", 2, json!({"body": "a"})),
        ("a.csv", "body\na; b\n", 2, json!({"body": "a; b"})),
        ("a.csv", "text,\na,b\n", 2, json!({"text": "a", "Unnamed: 1": "b"})),
        ("a.txt", "\u{FEFF}\r\n[Act 1] \"a\", b \r\n", 2, json!({"text": "[Act 1] \"a\", b "})),
        ("a.txt", "id\ttext\n1\tok\n", 2, json!({"id": "1", "text": "ok"})),
        ("a.txt", "Frage\tAntwort\na\tb\n", 2, json!({"Frage": "a", "Antwort": "b"})),
        ("a.txt", "\r\ra\r", 3, json!({"text": "a"})),
        ("a.jsonl", r#"{"__place__": "line 7", "text": "a"}"#, 7, json!({"text": "a"})),
    ] {
        assert_eq!(
            read(&bench.file(name, text)),
            Ok(vec![(format!("line {line}"), row)]),
            "{text}"
        );
    }
}

#[test]
fn what_has_no_single_meaning_is_refused_by_line() {
    let bench = Bench::new();
    for (text, expected) in [
        ("a,\"b\nc\n", "line 2: cell 2 opens a quotation mark that is never closed"),
        ("a,\"b\nc,\"d, e\"\n", "line 2: cell 2 opens a quotation mark, and the next one does not"),
        ("\"say \\\"hi\\\", go\",b\n", "line 2: cell 1 opens a quotation mark, and the next one"),
        ("a,b\r\n\"c\r\nd\",e\r\nf,g,h\r\n", "line 5: 3 cells, expected 2 as in line 1"),
        ("a,b\nc,d,\n", "line 3: 3 cells, expected 2 as in line 1"),
        ("a,b\nrest of b\n", "line 3: 1 cell, expected 2 as in line 1"),
        (&",".repeat(20_000), "line 2: more than 16384 cells"),
    ] {
        let error = read(&bench.file("a.csv", format!("prompt,completion\n{text}"))).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn the_format_decides_what_a_cell_is() {
    let bench = Bench::new();
    let show = |row: Value, keys: &str| bench.preview(&row.to_string(), keys);
    let list = |role: &str, content: &str| json!([{"role": role, "content": content}]);
    let (ask, yes, no) = (list("user", "Hi"), list("assistant", "Yes"), list("assistant", "No"));
    let as_text = |row: &Value| -> Value {
        let cells = row.as_object().unwrap().iter();
        cells.map(|(name, value)| (name.clone(), value.to_string())).collect()
    };
    for (row, keys) in [
        (json!({"prompt": ask, "chosen": yes, "rejected": no}), "task: dpo"),
        (json!({"prompt_ids": [1], "chosen_ids": [2], "rejected_ids": [3]}), "task: dpo"),
        (json!({"prompt": ask, "completion": yes, "label": true}), "task: kto"),
        (json!({"input_ids": [1, 2, 3], "labels": [-100, -100, 3]}), ""),
    ] {
        assert_eq!(show(as_text(&row), keys), show(row, keys));
    }
    for answer in [json!([{"name": "Ann"}]), yes] {
        let row = json!({"prompt": "List:", "completion": answer.to_string()});
        assert!(show(row, "")[0].contains(&answer.to_string()[2..]));
    }
    let quoted = |list: &Value| format!("['{}']", list[0]);
    let cells = json!({"prompt": quoted(&ask), "completion": quoted(&no)});
    assert_eq!(show(cells, ""), show(json!({"prompt": ask, "completion": no}), ""));
    let cut = json!({"prompt": ask.to_string(), "completion": "[{'role': 'assistant', 'con"});
    let error = bench.refusal(cut.to_string(), "");
    assert!(error.contains("`completion` begins as a list of messages, but at char"), "{error}");
}

#[test]
fn lists_are_read_as_python_and_numpy_print_them() {
    for (text, value) in [
        ("[ 1 -100\n 3]", json!([1, -100, 3])),
        ("[('a', \"b's\"), None, True, nan, 1.]", json!([["a", "b's"], null, true, null, 1.0])),
        (
            "{'a': array(['x', 'y'],\n dtype='<U1'), 'b': np.int64(2)}",
            json!({"a": ["x", "y"], "b": 2}),
        ),
        ("array([], shape=(0,), dtype=object)", json!([])),
    ] {
        assert_eq!(parse_literal(text), Ok(value));
    }
    for (text, expected) in [
        ("[1 2 ... 9]", "character 6: NumPy left out the middle"),
        ("['it's']", "character 6: text follows a closing quotation mark"),
        (&"[".repeat(100_000), "character 128: 128 or more levels"),
    ] {
        let error = parse_literal(text).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn names_are_found_in_any_letter_case() {
    let bench = Bench::new();
    let show = |row: Value, keys: &str| bench.preview(&row.to_string(), keys);
    let twin = show(json!({"instruction": "a", "input": "b", "output": "c"}), "");
    assert_eq!(show(json!({"instruction": "a", "Input ": "b", "OUTPUT": "c"}), ""), twin);
    let keys = "dataset_columns: {instruction: frage, output: Antwort}";
    assert_eq!(show(json!({"Frage": "a\nb", "antwort": "c"}), keys), twin);
    let turns = json!([{"Role": "User", "Content": "a\nb"}, {"role": "ASSISTANT", "content": "c"}]);
    assert_eq!(show(json!({"Messages": turns}), ""), twin);
    let exact = show(json!({"text": "a b", "Prompt": "c", "Completion": "d"}), "");
    assert_eq!(exact, ["a[ b<|im_end|>]"]);
    let error = bench.refusal(r#"{"Text": "a", "TEXT": "b"}"#, "");
    assert!(error.contains("both `Text` and `TEXT` could be `text`"), "{error}");
    let error = bench.refusal_of("a.csv", "Question,Answer\na,b\n");
    assert!(
        error.contains("`dataset_columns: {instruction: question, output: answer}`"),
        "{error}"
    );
}

#[test]
fn empty_answers_are_left_out_and_counted() {
    let bench = Bench::new();
    let chat = |answer: &str| json!([{"role": "user", "content": "a"}, {"role": "assistant", "content": answer}]);
    let formats: [&dyn Fn(&str) -> Value; 5] = [
        &|answer| json!({"instruction": "a", "output": answer}),
        &|answer| json!({"prompt": "a", "completion": answer}),
        &|answer| json!({"messages": chat(answer)}),
        &|answer| json!({"conversations": [{"from": "human", "value": "a"}, {"from": "gpt", "value": answer}]}),
        &|answer| json!({"text": answer, "id": 1}),
    ];
    for row in formats {
        let data = bench.load(format!("{}\n{}\n{}", row("b c"), row(""), row(" \n")), "").unwrap();
        let note = data.notes.iter().find(|note| note.contains("empty answer")).unwrap();
        assert_eq!(data.stats.rows, 1);
        assert!(
            note.contains("empty answer are left out: 2") && note.ends_with("line 2)"),
            "{note}"
        );
        let error = bench.refusal(row("").to_string(), "");
        assert!(error.contains("(1 read, 1 with an empty answer)"), "{error}");
    }
    let whole = bench.load(r#"{"prompt": "a b", "completion": ""}"#, "completion_only_loss: false");
    assert_eq!(whole.unwrap().stats.rows, 1);
}

/// The expected rows are those of `fleetune train --preview` of release 1ada988.
#[test]
fn checkpoints_of_the_releases_get_their_rows() {
    let bench = Bench::new();
    let settings = Recipe::read("model_name_or_path: m\ndataset_name: d").unwrap().data;
    let hash = |rules, path: PathBuf| {
        let (files, tokenizer) = (path.into(), Some(&bench.tokenizer));
        Datasets::load_by(rules, &files, &settings, tokenizer, &spec(), 0).map(|d| d.train.hash())
    };
    let list = |role: &str| json!([{"role": role, "content": "a"}]).to_string();
    let lists = json!({"prompt": list("user"), "completion": list("assistant")});
    let ab = |a: &str, b: &str| json!({"prompt": a, "completion": b});
    let chat = |a: &str, b: &str| json!({"instruction": a, "output": b});
    for (name, text, then) in [
        (
            "a.csv",
            "instruction,output\na,b\n,\nc,\n",
            vec![chat("a", "b"), chat("", ""), chat("c", "")],
        ),
        ("a.csv", "prompt,completion\na,\"b\nc,d\n", vec![ab("a", "b\nc,d\n")]),
        ("a.csv", "prompt,completion\r\n\"a\r\nb\",\"c\" d\r\n", vec![ab("a\r\nb", "c d")]),
        ("a.csv", "prompt,completion\nprompt,completion\n", vec![ab("prompt", "completion")]),
        ("a.csv", "instruction,Input,output\na,b,c\n", vec![chat("a", "c")]),
    ] {
        let twin: String = then.iter().map(|row| format!("{row}\n")).collect();
        for rules in [RowRules::Previous, RowRules::Legacy] {
            let twin = bench.file("twin.jsonl", &twin);
            let files = twin.clone().into();
            let data =
                Datasets::load_by(rules, &files, &settings, Some(&bench.tokenizer), &spec(), 0);
            assert_eq!(data.unwrap().train.len(), then.len(), "{text}");
            let then = hash(rules, twin).unwrap();
            assert_eq!(hash(rules, bench.file(name, text)).unwrap(), then, "{text}");
            assert_ne!(hash(RowRules::Current, bench.file(name, text)).ok(), Some(then), "{text}");
        }
    }
    // Messages as text were text in JSON, and messages in CSV.
    let cell = |role| list(role).replace('"', "\"\"");
    let csv = format!("prompt,completion\n\"{}\",\"{}\"\n", cell("user"), cell("assistant"));
    let [csv, json] = [bench.file("a.csv", csv), bench.file("a.jsonl", lists.to_string())];
    let messages = hash(RowRules::Current, json.clone()).unwrap();
    assert_eq!(hash(RowRules::Previous, csv).unwrap(), messages);
    assert_ne!(hash(RowRules::Previous, json).unwrap(), messages);
}

#[test]
#[ignore = "slow"]
fn no_damage_to_an_arrow_file_or_a_workbook_brings_the_reader_down() {
    let bench = Bench::new();
    for (name, step) in [("chats-datasets.arrow", 3), ("chats-lz4.feather", 3), ("cells.xlsx", 41)]
    {
        let sound = std::fs::read(saved(name)).unwrap();
        for at in (8..sound.len()).step_by(step) {
            let mut bytes = sound.clone();
            bytes[at] ^= 1 << (at % 8);
            // A flipped bit inside a text is not detectable, so reading may succeed.
            let _ = read(&bench.file(name, bytes));
            let error = read(&bench.file(name, &sound[..at])).unwrap_err();
            assert!(error.starts_with("no sound "), "{name}, {at} bytes: {error}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn rows_and_files_beyond_the_limits_are_refused() {
    let bench = Bench::new();
    let table = |bytes: usize| [["a".to_owned(), "b".repeat(bytes)]];
    let zstd = Some(arrow_ipc::CompressionType::ZSTD);
    for (bytes, expected) in [
        (forms::arrow(&table(17 << 20), None), "row 1: longer than 16 MiB"),
        (forms::arrow(&table(65 << 20), zstd), "it decompresses to more than 1000 times its size"),
        (forms::workbook(&table(65 << 20)), "the workbook decompresses to more than 64 MiB"),
    ] {
        let error = read(&bench.file("rows", bytes)).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}
