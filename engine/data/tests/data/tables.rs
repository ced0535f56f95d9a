//! Tables without quoting, below comments, beside notes, and with empty texts.

use fleetune_data::Next;
use fleetune_data::rows::options::FileOptions;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::bench::Bench;
use crate::forms::{encoded, seeded, sheets};

#[derive(Debug)]
struct Read {
    rows: Vec<Value>,
    notes: String,
}

fn read(name: &str, bytes: impl AsRef<[u8]>, quoting: Option<bool>) -> Result<Read, String> {
    read_with(name, bytes, &FileOptions { quoting, ..FileOptions::default() })
}

fn read_with(name: &str, bytes: impl AsRef<[u8]>, options: &FileOptions) -> Result<Read, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    let mut reader = options.reader().unwrap();
    let mut rows = Vec::new();
    let end = reader.for_each_row(&path, |row| {
        rows.push(Value::Object(row.columns));
        Ok(Next::Row)
    });
    end.map_err(|error| error.to_string())?;
    Ok(Read { rows, notes: reader.into_notes().join("\n") })
}

#[test]
fn a_file_that_only_reads_without_quoting_is_read_so() {
    let text = "first\tsecond\n\"Yes\"\tb\n\" It is over , he said\tc\nd\t\" Go \" on\n";
    let found = read("a.tsv", text, None).unwrap();
    let firsts = Vec::from_iter(found.rows.iter().map(|row| &row["first"]));
    assert_eq!(firsts, ["\"Yes\"", "\" It is over , he said", "d"]);
    assert!(found.notes.contains("line 3: a quotation"), "{found:?}");
    let error = read("a.tsv", text, Some(true)).unwrap_err();
    assert!(error.contains("line 3") && error.contains("`dataset_quoting: false`"), "{error}");
    // These files do quote their cells, and are cut off.
    for text in ["\"a\",\"b\"\nc,\"d\n", "a,b\n\"c\",\"d\"\ne,\"f\n"] {
        assert!(read("a.csv", text, None).unwrap_err().contains("never closed"), "{text}");
    }
}

#[test]
fn a_cell_over_complete_rows_stays_only_in_stored_work() {
    let text = "sentence\tlabel\nfine\ta\n\"so it goes\tb\nlost\ta\nof 15\"\tb\n";
    let found = read("a.tsv", text, None).unwrap();
    assert!(found.rows.len() == 4 && !found.notes.contains("warning"), "{found:?}");
    let stored = FileOptions { keeps_joined_rows: true, ..FileOptions::default() };
    let found = read_with("a.tsv", text, &stored).unwrap();
    assert!(found.rows.len() == 2 && found.notes.starts_with("warning: "), "{found:?}");
    assert!(found.notes.contains("line 3: quotation marks make one row of 3 lines"), "{found:?}");
    for (quoting, rows) in [(true, 2), (false, 4)] {
        let found = read("a.tsv", text, Some(quoting)).unwrap();
        assert_eq!((found.rows.len(), found.notes.as_str()), (rows, ""));
    }
    let doubtful = "a,b\nc,\"Dear Ann\nyes, please\"\n";
    let found = read("a.csv", doubtful, None).unwrap();
    assert!(found.notes.contains("line 2") && found.rows.len() == 1, "{found:?}");
    for text in ["a,b\nc,\"Dear Ann\n\nyes, please\"\n", "a\tb\t\nc\t\"d\ne\"\t\n"] {
        assert_eq!(read("a.csv", text, None).unwrap().rows.len(), 1, "{text}");
    }
    assert_eq!(read("a.csv", format!("{doubtful}d,\"e, f\"\n"), None).unwrap().notes, "");
}

#[test]
fn an_unclear_header_is_refused_or_named() {
    for text in ["body\nwell, yes\nno, thanks\nyes, do\n", "# From May\n# id,body\n1,a\n2,b\n"] {
        let error = read("a.csv", text, None).unwrap_err();
        assert!(error.contains("titles or comments, remove them"), "{error}");
    }
    let found = read("a.csv", "# May 3, 2024\nmessage,intent\na,b\n", None).unwrap();
    assert!(found.notes.contains("line 1 looks like a comment"), "{found:?}");
    for (text, row) in [
        ("# id,body\n1,a,\n2,b,\n", json!({"# id": "1", "body": "a"})),
        ("my tags,n\nx;y;z,1\nq;r;s,2\nt;u;v,3\n", json!({"my tags": "x;y;z", "n": "1"})),
    ] {
        let found = read("a.csv", text, None).unwrap();
        assert_eq!((&found.rows[0], found.notes.as_str()), (&row, ""));
    }
}

#[test]
fn a_sheet_of_notes_is_skipped_with_a_note() {
    let rows = |cells: &[[&str; 2]]| Vec::from_iter(cells.iter().map(|it| it.map(String::from)));
    let table = rows(&[["message", "intent"], ["a", "b"]]);
    let beside = |name: &str, cells: &[[&str; 2]]| {
        read("a.xlsx", sheets(&[(name, rows(cells)), ("Rows", table.clone())]), None)
    };
    let pairs = [["Author", "Ann"], ["Month", "May"]];
    for found in [beside("Sheet2", &[["Labelled in May", ""]]), beside("Read me", &pairs)] {
        let found = found.unwrap();
        assert_eq!(found.rows, [json!({"message": "a", "intent": "b"})]);
        assert!(found.notes.contains("the sheet `Rows` is read; skipped: `"), "{found:?}");
    }
    assert!(beside("Sheet2", &pairs).unwrap_err().contains("hide all but one"));
}

#[test]
fn a_few_empty_prompts_are_left_out_and_many_are_an_error() {
    let bench = Bench::new();
    let keys = "prompt_template: '{{ review }}'\ncompletion_template: '{{ label }}'";
    let load = |rows: &str| {
        bench.load_files(&[bench.file("a.csv", format!("review,label\n{rows}"))], keys)
    };
    let data = load("good,a\n ,b\nbad,b\n").unwrap();
    let note = data.notes.iter().find(|note| note.contains("empty prompt are left out: 1"));
    assert!(data.stats.rows == 2 && note.unwrap().ends_with("line 3)"), "{:?}", data.notes);
    let error = load("good,a\n,b\n,b\n").unwrap_err().to_string();
    assert!(error.contains("line 3: the prompt is empty in 2 of 3 rows"), "{error}");
}

/// Returns the bytes of a file with `,` for its delimiter and LF for its line ends, in another form.
fn saved(text: &str, (delimiter, line_end, encoding): (&str, &str, &str)) -> Vec<u8> {
    encoded(&text.replace(',', delimiter).replace('\n', line_end), encoding)
}

fn form() -> impl Strategy<Value = (&'static str, &'static str, &'static str)> {
    (
        prop::sample::select(vec![",", ";", "\t", "|"]),
        prop::sample::select(vec!["\n", "\r\n", "\r"]),
        prop::sample::select(vec!["utf-8", "utf-8-sig", "utf-16-le", "utf-16-be"]),
    )
}

proptest! {
    #![proptest_config(seeded(200))]

    #[test]
    #[ignore = "slow"]
    fn no_line_without_quoting_is_lost_in_silence(
        table in prop::collection::vec(["\"?x[\" ë]{0,3}", "\"?y[\" ë]{0,3}"], 1..6),
        form in form(),
    ) {
        let lines = Vec::from_iter(table.iter().map(|[a, b]| format!("{a},{b}\n")));
        let bytes = saved(&format!("message,intent\n{}", lines.concat()), form);
        let twin = Vec::from_iter(table.iter().map(|[a, b]| json!({"message": a, "intent": b})));
        prop_assert_eq!(&read("a.csv", &bytes, Some(false)).unwrap().rows, &twin);
        let strict = read("a.csv", &bytes, Some(true));
        match (read("a.csv", &bytes, None), strict) {
            (Ok(found), Ok(strict)) => {
                prop_assert_eq!(found.notes.is_empty(), strict.rows.len() == twin.len());
                let is_plain = found.notes.contains("are read as text");
                prop_assert_eq!(found.rows, if is_plain { twin } else { strict.rows });
            }
            (Ok(found), Err(_)) => prop_assert!(found.rows == twin && !found.notes.is_empty()),
            (Err(_), strict) => prop_assert!(strict.is_err()),
        }
    }

    #[test]
    fn a_table_with_any_names_is_found_below_remarks(
        remarks in prop::sample::select(vec![
            "# Exported: 2024-04-03\n# Source: help desk\n",
            "# Source: help desk\n# Exported: April 3, 2024\n",
            "// By Ann, Bo, and Cy\n",
            "Tickets of May\n",
        ]),
        form in form(),
    ) {
        let bytes = saved(&format!("{remarks}message,intent\në,b\nc,d\n"), form);
        let found = read("a.csv", bytes, None).unwrap();
        let twin = [json!({"message": "ë", "intent": "b"}), json!({"message": "c", "intent": "d"})];
        prop_assert_eq!(found.rows, twin);
        let note = format!("line {} names the columns", remarks.lines().count() + 1);
        prop_assert!(found.notes.contains(&note), "{}", found.notes);
    }
}
