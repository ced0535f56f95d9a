//! Random rows, written in every form that is read, give the rows of their clean twin.

use std::io::{Cursor, Write};
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, StringArray};
use fleetune_data::{Next, for_each_row, parse_literal};
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use crate::bench::{Bench, rows};

const NAMES: [&str; 2] = ["prompt", "completion"];

type Table = [[String; 2]];

/// Texts made of what has a meaning in some form. Each has a letter, so none is blank.
fn text() -> impl Strategy<Value = String> {
    let signs = "[,;\t|\"'\n \\\\<&{}\\[\\]1ë€🙂\u{2028}]{0,5}";
    (signs, signs).prop_map(|(before, after)| format!("{before}x{after}"))
}

fn table() -> impl Strategy<Value = Vec<[String; 2]>> {
    prop::collection::vec([text(), text()], 1..5)
}

pub(crate) fn seeded(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() }
}

fn objects(table: &Table) -> Vec<Value> {
    table.iter().map(|[a, b]| json!({NAMES[0]: a, NAMES[1]: b})).collect()
}

fn json_lines(rows: &[Value]) -> String {
    rows.iter().map(|row| format!("{row}\n")).collect()
}

fn read(path: &Path) -> Vec<Value> {
    let mut found = Vec::new();
    let take = |row: fleetune_data::FileRow| {
        found.push(row.columns.into());
        Ok(Next::Row)
    };
    for_each_row(path, take).unwrap();
    found
}

/// One way to save a table as CSV.
#[derive(Clone, Debug)]
struct Dialect {
    delimiter: u8,
    line_end: &'static str,
    encoding: &'static str,
    quotes_all: bool,
    has_index: bool,
    has_title: bool,
    has_empty_rows: bool,
    ends_with_delimiter: bool,
}

fn dialect() -> impl Strategy<Value = Dialect> {
    let delimiter = prop::sample::select(b",;\t|".to_vec());
    let line_end = prop::sample::select(vec!["\n", "\r\n", "\r"]);
    let encoding = prop::sample::select(vec!["utf-8", "utf-8-sig", "utf-16-le", "utf-16-be"]);
    (delimiter, line_end, encoding, any::<[bool; 5]>()).prop_map(
        |(delimiter, line_end, encoding, on)| {
            let [quotes_all, has_index, has_title, has_empty_rows, ends_with_delimiter] = on;
            Dialect {
                delimiter,
                line_end,
                encoding,
                quotes_all,
                has_index,
                has_title,
                has_empty_rows,
                ends_with_delimiter,
            }
        },
    )
}

impl Dialect {
    fn write(&self, names: [&str; 2], table: &Table) -> Vec<u8> {
        let mut writer = csv::WriterBuilder::new();
        writer.delimiter(self.delimiter).terminator(match self.line_end.as_bytes() {
            [one] => csv::Terminator::Any(*one),
            _ => csv::Terminator::CRLF,
        });
        if self.quotes_all {
            writer.quote_style(csv::QuoteStyle::Always);
        }
        let mut writer = writer.from_writer(Vec::new());
        let mut record = |index: &str, cells: [&str; 2]| {
            let (index, end) = (self.has_index.then_some(index), self.ends_with_delimiter);
            writer.write_record(index.into_iter().chain(cells).chain(end.then_some(""))).unwrap();
        };
        if self.has_title {
            record("", ["Rows of May; checked, twice", ""]);
        }
        record("", names);
        for (i, [a, b]) in table.iter().enumerate() {
            record(&i.to_string(), [a, b]);
            if self.has_empty_rows {
                record("99", ["", ""]);
            }
        }
        encoded(&String::from_utf8(writer.into_inner().unwrap()).unwrap(), self.encoding)
    }
}

pub(crate) fn encoded(text: &str, encoding: &str) -> Vec<u8> {
    let marked = format!("\u{FEFF}{text}");
    match encoding {
        "utf-8" => text.into(),
        "utf-8-sig" => marked.into(),
        "utf-16-le" => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    }
}

fn parquet(table: &Table, codec: Compression) -> Vec<u8> {
    let schema = "message m { required binary prompt (UTF8); required binary completion (UTF8); }";
    let schema = Arc::new(parse_message_type(schema).unwrap());
    let properties = Arc::new(WriterProperties::builder().set_compression(codec).build());
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, properties).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for i in 0..NAMES.len() {
        let values: Vec<ByteArray> = table.iter().map(|row| row[i].as_str().into()).collect();
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<ByteArrayType>().write_batch(&values, None, None).unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.into_inner().unwrap()
}

/// Returns an Arrow stream with a batch for each row.
pub(crate) fn arrow(table: &Table, codec: Option<arrow_ipc::CompressionType>) -> Vec<u8> {
    let batch = |row: &[String; 2]| {
        let column = |cell: &String| Arc::new(StringArray::from(vec![cell.as_str()])) as ArrayRef;
        RecordBatch::try_from_iter(NAMES.into_iter().zip(row.iter().map(column))).unwrap()
    };
    let options = arrow_ipc::writer::IpcWriteOptions::default().try_with_compression(codec);
    let schema = batch(&table[0]).schema();
    let mut writer = arrow_ipc::writer::StreamWriter::try_new_with_options(
        Vec::new(),
        &schema,
        options.unwrap(),
    )
    .unwrap();
    table.iter().for_each(|row| writer.write(&batch(row)).unwrap());
    writer.into_inner().unwrap()
}

pub(crate) fn workbook(table: &Table) -> Vec<u8> {
    let header = NAMES.map(String::from);
    sheets(&[("Rows", Vec::from_iter([&header].into_iter().chain(table).cloned()))])
}

/// Returns a workbook with these sheets and their rows.
pub(crate) fn sheets(all: &[(&str, Vec<[String; 2]>)]) -> Vec<u8> {
    let row = |(i, [a, b]): (usize, &[String; 2])| {
        let cell = |column: char, text: &str| {
            let text = text.replace('&', "&amp;").replace('<', "&lt;");
            format!(
                r#"<c r="{column}{}" t="inlineStr"><is><t xml:space="preserve">{text}</t></is></c>"#,
                i + 1
            )
        };
        format!(r#"<row r="{}">{}{}</row>"#, i + 1, cell('A', a), cell('B', b))
    };
    let link = |id: usize, kind: &str, to: &str| {
        let kinds = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
        format!(r#"<Relationship Id="r{id}" Type="{kinds}/{kind}" Target="{to}"/>"#)
    };
    let (mut links, mut book) = (String::new(), String::new());
    let mut parts: Vec<(String, String)> = Vec::new();
    for (id, (name, rows)) in (1_usize..).zip(all) {
        links += &link(id, "worksheet", &format!("worksheets/{id}.xml"));
        book += &format!(r#"<sheet name="{name}" sheetId="{id}" r:id="r{id}"/>"#);
        let cells: String = rows.iter().enumerate().map(row).collect();
        let sheet = format!("<worksheet><sheetData>{cells}</sheetData></worksheet>");
        parts.push((format!("xl/worksheets/{id}.xml"), sheet));
    }
    let root = link(1, "officeDocument", "xl/workbook.xml");
    parts.extend([
        ("_rels/.rels".to_owned(), format!("<Relationships>{root}</Relationships>")),
        (
            "xl/_rels/workbook.xml.rels".to_owned(),
            format!("<Relationships>{links}</Relationships>"),
        ),
        ("xl/workbook.xml".to_owned(), format!("<workbook><sheets>{book}</sheets></workbook>")),
    ]);
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in parts {
        archive.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(text.as_bytes()).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

/// Writes a value as Python prints it, with `between` the items of a list.
fn python(value: &Value, between: &str) -> String {
    match value {
        Value::String(text) => {
            let sign = |c: char| match c {
                '\\' | '\'' | '\n' | '\t' => c.escape_default().to_string(),
                '\u{2028}' => "\\u2028".into(),
                _ => c.into(),
            };
            format!("'{}'", text.chars().map(sign).collect::<String>())
        }
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| python(item, between)).collect();
            format!("[{}]", items.join(between))
        }
        Value::Object(object) => {
            let entry = |(key, value): (&String, _)| format!("'{key}': {}", python(value, between));
            format!("{{{}}}", object.iter().map(entry).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

proptest! {
    #![proptest_config(seeded(300))]

    #[test]
    #[ignore = "slow"]
    fn every_dialect_of_csv_gives_the_same_rows(table in table(), dialect in dialect()) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows.csv");
        std::fs::write(&path, dialect.write(NAMES, &table)).unwrap();
        prop_assert_eq!(read(&path), objects(&table));
    }

    #[test]
    fn no_text_in_a_cell_brings_the_parser_of_lists_down(text in "[\\[\\]{}(),:'\"\\\\ xu1ë.=]{0,12}") {
        if let Err(why) = parse_literal(&text) {
            prop_assert!(why.starts_with("character "), "{}", why);
        }
    }
}

proptest! {
    #![proptest_config(seeded(12))]

    #[test]
    fn every_kind_of_file_gives_the_same_rows(table in table()) {
        let (folder, twin) = (tempfile::tempdir().unwrap(), objects(&table));
        let lines = json_lines(&twin);
        let mut files = vec![
            ("jsonl", lines.clone().into_bytes()),
            ("jsonl", encoded(&lines.replace('\n', "\r\n\r\n"), "utf-16-le")),
            ("jsonl", lines.replace('\n', "\r").into_bytes()),
            ("jsonl.zst", zstd::encode_all(lines.as_bytes(), 1).unwrap()),
            ("txt", encoded(&lines, "utf-8-sig")),
            ("json", serde_json::to_vec_pretty(&twin).unwrap()),
            ("xlsx", workbook(&table)),
            ("arrow", arrow(&table, None)),
            ("arrow", arrow(&table, Some(arrow_ipc::CompressionType::ZSTD))),
        ];
        files.extend([
            Compression::UNCOMPRESSED,
            Compression::SNAPPY,
            Compression::GZIP(Default::default()),
            Compression::BROTLI(Default::default()),
            Compression::LZ4,
            Compression::LZ4_RAW,
            Compression::ZSTD(Default::default()),
        ].map(|codec| ("parquet", parquet(&table, codec))));
        for (i, (extension, bytes)) in files.into_iter().enumerate() {
            let path = folder.path().join(format!("{i}.{extension}"));
            std::fs::write(&path, bytes).unwrap();
            prop_assert_eq!(&read(&path), &twin, "{}", path.display());
        }
    }

    /// A table, and its rows copied to JSON Lines, train as the messages that the cells spell.
    #[test]
    #[ignore = "slow"]
    fn messages_in_cells_train_as_messages(table in table(), dialect in dialect()) {
        let bench = Bench::new();
        let turn = |role: &str, content: &str| json!([{"role": role, "content": content}]);
        let chats: Vec<[Value; 2]> =
            table.iter().map(|[a, b]| [turn("user", a), turn("assistant", b)]).collect();
        let twin: Vec<Value> =
            chats.iter().map(|[a, b]| json!({"prompt": a, "completion": b})).collect();
        let twin = rows(&bench.load(json_lines(&twin), "").unwrap());
        let notations: [fn(&Value) -> String; 2] = [Value::to_string, |chat| python(chat, "\n ")];
        for notation in notations {
            let cells: Vec<_> = chats.iter().map(|chat| chat.each_ref().map(notation)).collect();
            let path = bench.file("rows.csv", dialect.write(["Prompt", "COMPLETION"], &cells));
            let copy = bench.load(json_lines(&read(&path)), "").unwrap();
            prop_assert_eq!(&rows(&bench.load_files(&[path], "").unwrap()), &twin);
            prop_assert_eq!(&rows(&copy), &twin);
        }
    }
}
