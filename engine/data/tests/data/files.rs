//! File formats: compressed files, CSV, Parquet, and damaged files.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parquet::data_type::{ByteArray, ByteArrayType};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use crate::bench::Bench;

const ROWS: &str = "{\"prompt\": \"The capital of France is\", \"completion\": \" Paris.\"}\n";
const LEARNED: &str = "The capital of France is[ Paris.<|im_end|>]";

fn gz(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(bytes.as_ref()).unwrap();
    encoder.finish().unwrap()
}

fn zst(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    zstd::encode_all(bytes.as_ref(), 3).unwrap()
}

fn parquet() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/files/chats.parquet")
}

#[test]
fn compression_is_detected_from_content() {
    let bench = Bench::new();
    let twice = [gz(ROWS), gz(ROWS)].concat();
    for (name, bytes, rows) in [
        ("rows.jsonl.gz", gz(ROWS), 1),
        ("rows.jsonl.zst", zst(ROWS), 1),
        ("rows", gz(format!("[{ROWS}, {ROWS}]")), 2),
        ("members.gz", twice, 2),
        ("rows.csv.gz", gz("prompt,completion\nThe capital of France is, Paris.\n"), 1),
        ("rows.tsv.zst", zst("prompt\tcompletion\r\nThe capital of France is\t Paris.\r\n"), 1),
    ] {
        let shown = bench.preview_file(bench.file(name, bytes), "");
        assert_eq!(shown, vec![LEARNED; rows], "{name}");
    }
}

#[test]
fn csv_cells_are_text_or_lists() {
    let bench = Bench::new();
    let show = |text: &str| bench.preview_file(bench.file("rows.csv", text), "");
    let quoted = "\u{FEFF}id,prompt,completion\r\n1,\"a, \"\"b\"\"\nc\",\" d\"\r\n\r\n2,e, f\r\n";
    assert_eq!(show(quoted), ["a, \"b\"\nc[ d<|im_end|>]", "e[ f<|im_end|>]"]);
    let lists = "messages\n\"[{\"\"role\"\": \"\"user\"\", \"\"content\"\": \"\"1+1?\"\"}, \
        {\"\"role\"\": \"\"assistant\"\", \"\"content\"\": \"\"2\"\"}]\"\n";
    assert!(show(lists)[0].ends_with("<|im_start|>assistant\n[2<|im_end|>\n]"));
}

#[test]
#[ignore = "slow"]
fn csv_that_cannot_be_right_is_refused_by_line() {
    let bench = Bench::new();
    let refused = |bytes: &[u8]| bench.refusal_of("rows.csv", bytes);
    for (bytes, expected) in [
        (&b"prompt,completion\na,b\na,b,c\n"[..], ": line 3: 3 cells, expected 2 as in line 1"),
        (b"prompt,prompt\na,b\n", ": line 1 names columns, and `prompt` twice"),
        (b"prompt,completion\na,\xC3\x28\n", ": line 2: cell 2 is not UTF-8"),
        (b"prompt,completion\na,\0\n", ": line 2: cell 2 has a NUL byte"),
        (b"messages\n[oops\n", ": line 2: column `messages` is `\"[oops\"`, expected a list"),
        (b"a;b\n1;2\n", ": line 2: columns are `a`, `b`, expected `messages`"),
        (b"prompt,completion\n", ": no row is left to train on (0 read"),
    ] {
        let found = refused(bytes);
        assert!(found.starts_with(expected), "{}: {found}", bytes.escape_ascii());
    }
    let open = format!("prompt,completion\na,\"{}", "bb\n".repeat(30 << 20));
    assert!(
        refused(open.as_bytes()).starts_with(": line 2: longer than 16 MiB; is a quotation mark")
    );
}

#[test]
fn parquet_is_read_as_datasets_writes_it() {
    let bench = Bench::new();
    let shown = bench.preview_file(parquet(), "");
    assert_eq!(shown.len(), 5);
    for (n, row) in shown.iter().enumerate() {
        let turns = format!(
            "<|im_start|>user\n{n}+{n}?<|im_end|>\n<|im_start|>assistant\n[{}<|im_end|>\n]",
            2 * n
        );
        assert!(row.ends_with(&turns), "{row}");
    }
    let first = bench.load_files(&[parquet()], "max_samples: 4").unwrap();
    assert_eq!(first.stats.rows, 4, "rows from two row groups");
}

#[test]
#[ignore = "slow"]
fn no_damage_to_a_parquet_file_brings_the_reader_down() {
    let bench = Bench::new();
    let sound = std::fs::read(parquet()).unwrap();
    for at in (0..sound.len()).step_by(5) {
        let mut bytes = sound.clone();
        bytes[at] ^= 1 << (at % 8);
        // A flipped bit inside a text is not detectable, so loading may succeed.
        let _ = bench.load_files(&[bench.file("rows.parquet", &bytes)], "");
    }
    for end in (4..sound.len()).step_by(97) {
        let found = bench.refusal_of("rows.parquet", &sound[..end]);
        assert!(found.starts_with(": no sound Parquet file: "), "{found}");
    }
    assert!(bench.refusal_of("rows.gz", gz(&sound)).starts_with(": a compressed Parquet file"));
}

/// Small files that expand to a huge size must be refused at a limit.
#[test]
#[ignore = "slow"]
fn decompression_bombs_are_refused() {
    let bench = Bench::new();
    for (what, bytes, expected) in [
        ("one line, gzip", gz(vec![b'a'; 1 << 20]).repeat(300), ": line 1 begins with no"),
        (
            "one row, zstd",
            zst([b"{\"prompt\": \"".as_slice(), &vec![b'a'; 300 << 20]].concat()),
            ": line 1: longer than 16 MiB",
        ),
        (
            "blanks, zstd",
            zst(vec![b'\n'; 300 << 20]),
            ": it decompresses to more than 200 times its size",
        ),
        (
            "short lines, zstd",
            zst([ROWS.as_bytes(), &vec![b'\n'; 60 << 20]].concat()),
            ": it decompresses to more than 200 times its size, counting 64 bytes for each row",
        ),
        ("bomb in a bomb", zst(zst(vec![b'\n'; 64 << 20])), ": the file is compressed twice"),
    ] {
        let path = bench.file("rows.jsonl", &bytes);
        let error = bench.load_files(&[path], "").unwrap_err().to_string();
        assert!(error.contains(expected), "{what}: {error}");
    }
}

/// Parquet stores a repeated value only once, so a small file can have very many rows.
#[test]
#[ignore = "slow"]
fn parquet_bomb_is_refused() {
    let bench = Bench::new();
    let path = bench.folder.path().join("rows.parquet");
    let schema = "message rows { required binary text (UTF8); required binary more (UTF8); }";
    let schema = Arc::new(parse_message_type(schema).unwrap());
    let file = std::fs::File::create(&path).unwrap();
    let mut writer = SerializedFileWriter::new(file, schema, Arc::default()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for value in ["a".to_owned(), "b".repeat(64 << 10)] {
        let mut column = group.next_column().unwrap().unwrap();
        let values = vec![ByteArray::from(value.as_str()); 3000];
        column.typed::<ByteArrayType>().write_batch(&values, None, None).unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.close().unwrap();
    let error = bench.load_files(&[path], "").unwrap_err().to_string();
    assert!(error.contains("it decompresses to more than 1000 times its size"), "{error}");
}

#[test]
fn corrupt_compression_is_reported() {
    let bench = Bench::new();
    let packed = gz(ROWS.repeat(100));
    let mut flipped = packed.clone();
    // Flips a bit of the checksum, which is read after the data.
    let at = flipped.len() - 6;
    flipped[at] ^= 0x55;
    for (name, bytes, expected) in [
        (
            "gzip, cut",
            packed[..packed.len() - 9].to_vec(),
            "the compressed data is truncated; is the file complete?",
        ),
        ("gzip, flipped", flipped, "the compressed data is damaged"),
        ("zstd, cut", zst(ROWS.repeat(100))[..20].to_vec(), "the compressed data is truncated"),
        ("twice", gz(gz(ROWS)), "the file is compressed twice; decompress it once"),
        ("nothing", gz(""), "the decompressed file is empty"),
        ("xz", b"\xFD7zXZ\0\0".to_vec(), "the file has an unsupported compression format"),
    ] {
        let found = bench.refusal_of("rows.jsonl", bytes);
        assert!(found.contains(expected), "{name}: {found}");
    }
}
