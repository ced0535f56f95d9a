//! Generated rows as CSV or TSV, for spreadsheets and for training.
//!
//! The file begins with a byte-order mark, by which Excel knows UTF-8. Its lines end with LF, so that
//! a CRLF within a cell is read back as it was.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::{Path, PathBuf};

use fleetune_data::rows::spellings::Spellings;
use fleetune_scheduler::compare::csv::inert;
use fleetune_shared::Notice;
use serde_json::{Map, Value};

/// First of the columns that follow those of the input in a generated row.
const FIRST_ADDED: &str = "completion";

/// Cells that are not read back as the text that they stand for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ChangedCells {
    count: u64,
    /// Row and column of the first. The header is row 1, as in a spreadsheet.
    first: Option<(u64, String)>,
}

impl ChangedCells {
    pub(super) fn warning(&self, path: &Path) -> Option<Notice> {
        let (row, column) = self.first.as_ref()?;
        Some(Notice::warning(format!(
            "{}: cells changed to be safe in a spreadsheet (`'` before a formula, `�` for NUL): \
             {} (first: row {row}, column `{column}`); a .jsonl file keeps all texts exactly, as \
             for training",
            path.display(),
            self.count
        )))
    }

    /// Returns the cell for a text, and counts it if it differs.
    fn cell(&mut self, text: &str, row: u64, column: &str) -> String {
        let cell = if is_number(text) { text.into() } else { inert(text).replace('\0', "�") };
        if cell != text {
            self.count += 1;
            self.first.get_or_insert_with(|| (row, column.to_owned()));
        }
        cell
    }
}

/// Writes the JSON Lines of `parts` as one table, with every column that any row has.
pub(super) fn write(
    parts: &[PathBuf],
    delimiter: u8,
    mut out: impl Write,
) -> io::Result<ChangedCells> {
    let (names, mut changed) = (column_names(parts)?, ChangedCells::default());
    if names.is_empty() {
        return Ok(changed);
    }
    out.write_all("\u{FEFF}".as_bytes())?;
    let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(out);
    let mut number = 1;
    writer.write_record(names.iter().map(|name| changed.cell(name, number, name)))?;
    for_each_row(parts, |row, line| {
        let spellings = Spellings::of(line);
        number += 1;
        let cells = names.iter().map(|name| match row.get(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => changed.cell(text, number, name),
            Some(value @ (Value::Number(_) | Value::Bool(_))) => spellings.json(name, value),
            Some(nested) => inert_json(spellings.json(name, nested)),
        });
        Ok(writer.write_record(cells)?)
    })?;
    writer.flush()?;
    Ok(changed)
}

/// Returns the columns of the input in the order in which they appear, and then the added ones.
fn column_names(parts: &[PathBuf]) -> io::Result<Vec<String>> {
    let (mut given, mut added, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
    for_each_row(parts, |row, _| {
        let mut is_added = false;
        for name in row.keys() {
            is_added |= name == FIRST_ADDED;
            if seen.insert(name.clone()) {
                let group = if is_added { &mut added } else { &mut given };
                group.push(name.clone());
            }
        }
        Ok(())
    })?;
    Ok([given, added].concat())
}

/// Passes each row with its line of JSON to `take`.
fn for_each_row(
    parts: &[PathBuf],
    mut take: impl FnMut(&Map<String, Value>, &str) -> io::Result<()>,
) -> io::Result<()> {
    for part in parts {
        for line in BufReader::new(File::open(part)?).lines() {
            let line = line?;
            let row: Map<String, Value> = serde_json::from_str(&line)?;
            take(&row, &line)?;
        }
    }
    Ok(())
}

/// Returns whether a text is a number such as `-5` or `-0,5`, which is no formula. One with a plus
/// sign does not count, because a spreadsheet drops the sign of a phone number.
fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.starts_with(|c: char| c.is_ascii_digit())
        && digits.replace(',', ".").parse::<f64>().is_ok()
}

/// Returns a list or an object in which no formula begins, with the same meaning as JSON.
fn inert_json(json: String) -> String {
    // JSON has no tab or line break, and semicolons only within strings.
    if inert(&json) == json { json } else { json.replace(';', "\\u003b") }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use fleetune_data::Next;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    /// Returns the text of the table for parts of one line each, its rows as Fleetune reads them, and
    /// the changes.
    fn written(lines: &[String], name: &str) -> (String, Vec<Value>, ChangedCells) {
        let folder = tempfile::tempdir().unwrap();
        let part = |(i, line): (usize, &String)| {
            let path = folder.path().join(i.to_string());
            fs::write(&path, format!("{line}\n")).unwrap();
            path
        };
        let parts = Vec::from_iter(lines.iter().enumerate().map(part));
        let path = folder.path().join(name);
        let delimiter = if name.ends_with("tsv") { b'\t' } else { b',' };
        let changed = write(&parts, delimiter, File::create(&path).unwrap()).unwrap();
        let mut rows = Vec::new();
        let read = fleetune_data::for_each_row(&path, |row| {
            rows.push(Value::Object(row.columns));
            Ok(Next::Row)
        });
        read.unwrap();
        (fs::read_to_string(&path).unwrap(), rows, changed)
    }

    #[test]
    fn the_header_has_the_columns_of_all_rows_and_numbers_keep_their_digits() {
        let lines = [
            r#"{"id":123456789012345678901234,"completion":"ë","rewards":{"a":1.50}}"#,
            r#"{"id":-1,"late":true,"completion":"b","reasoning_content":"c","rewards":null}"#,
        ];
        let (text, _, changed) = written(&lines.map(String::from), "a.csv");
        assert_eq!(
            text,
            "\u{FEFF}id,late,completion,rewards,reasoning_content\n\
             123456789012345678901234,,ë,\"{\"\"a\"\":1.50}\",\n-1,true,b,,c\n"
        );
        assert_eq!(changed.warning(Path::new("a.csv")), None);
    }

    #[test]
    fn formulas_become_text_and_are_counted_but_negative_numbers_stay() {
        let texts = ["-5", "-0,5", "+49 30 1234", "=1+1", "-1+1", "a\n- b", "\0"];
        let lines = texts.map(|text| json!({"prompt": "a", "completion": text}).to_string());
        let (_, rows, changed) = written(&lines, "a.csv");
        let cells = Vec::from_iter(rows.iter().map(|row| row["completion"].as_str().unwrap()));
        assert_eq!(cells, ["-5", "-0,5", "'+49 30 1234", "'=1+1", "'-1+1", "a\n'- b", "�"]);
        assert_eq!(changed, ChangedCells { count: 5, first: Some((4, "completion".into())) });
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 100,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..Default::default()
        })]
        #[test]
        fn a_table_is_read_back_or_its_changes_are_counted(
            texts in prop::collection::vec("[-=,;|\t\r\n\"'# a1ë🙂]{0,8}", 1..4),
            name in prop::sample::select(vec!["a.csv", "a.tsv"]),
        ) {
            let row = |text: &String| json!({"id": text, "completion": text, "messages": [text]});
            let lines = Vec::from_iter(texts.iter().map(|text| row(text).to_string()));
            let (_, rows, changed) = written(&lines, name);
            prop_assert_eq!(rows.len(), texts.len());
            let mut differing = 0;
            for (row, text) in rows.iter().zip(&texts) {
                let cell = |name: &str| row[name].as_str().unwrap();
                let messages: Value = serde_json::from_str(cell("messages")).unwrap();
                prop_assert_eq!(messages, json!([text]));
                prop_assert_eq!(inert(cell("messages")), cell("messages"));
                for cell in [cell("id"), cell("completion")] {
                    prop_assert_eq!(cell.replace('\'', ""), text.replace('\'', ""));
                    differing += u64::from(cell != text.as_str());
                }
            }
            prop_assert_eq!(changed.count, differing);
        }
    }
}
