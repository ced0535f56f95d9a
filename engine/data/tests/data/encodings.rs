//! Text files that are not UTF-8.

use encoding_rs::{GBK, SHIFT_JIS, WINDOWS_1251, WINDOWS_1252};
use fleetune_data::rows::options::FileOptions;
use fleetune_data::{Next, RowFiles, joined};
use fleetune_spec::recipe::{RecipeKeys, stored};
use fleetune_spec::text::decode_text;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::bench::Bench;

/// The last cell of a table of one column, and the notes.
type Found = fleetune_data::Result<(String, Vec<String>)>;

fn read(cells: &[u8], encoding: Option<&str>) -> Found {
    let keys = RecipeKeys { dataset_encoding: encoding.map(Into::into), ..RecipeKeys::default() };
    read_with(cells, &keys)
}

/// Reads as a job, a sweep or a checkpoint of a release does.
fn read_stored(cells: &[u8], encoding: Option<&str>) -> Found {
    read_with(cells, &stored::keys::deserialize(json!({"dataset_encoding": encoding})).unwrap())
}

fn read_with(cells: &[u8], keys: &RecipeKeys) -> Found {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.csv");
    std::fs::write(&path, [b"text\r\n", cells].concat()).unwrap();
    let (mut files, mut last) = (FileOptions::of(keys).reader()?, String::new());
    files.for_each_row(&path, |row| {
        last = row.columns["text"].as_str().unwrap().into();
        Ok(Next::Row)
    })?;
    Ok((last, files.into_notes()))
}

#[test]
fn only_the_work_of_releases_guesses_windows_1252() {
    for text in ["café", "Größe: 5 €", "„groß“", "«\u{a0}été\u{a0}»", "SÃO JOÃO", "it’s"]
    {
        for rows_before in [0, 2000] {
            let all = format!("{}\n", "a".repeat(99)).repeat(rows_before) + text;
            let bytes = WINDOWS_1252.encode(&all).0;
            assert!(read(&bytes, None).unwrap_err().to_string().contains("`dataset_encoding`"));
            assert_eq!(read(&bytes, Some("windows-1252")).unwrap(), (text.into(), vec![]));
            let (found, notes) = read_stored(&bytes, None).unwrap();
            assert_eq!((found.as_str(), notes.len()), (text, 1));
        }
    }
    assert!(read_stored(b"a caf\xE9", None).unwrap().1[0].contains("Windows-1252, as in `café`"));
}

#[test]
fn damaged_utf8_is_refused() {
    let late = [b"caf\xE9\n", "a\n".repeat(100_000).as_bytes(), "é".as_bytes()].concat();
    for (cells, encoding) in [
        (&b"caf\xC3"[..], None),
        (b"it\xE2\x80s", None),
        (&late, None),
        (b"caf\xE9", Some("utf-8")),
        (b"\xC3\xA9t\xC3\xA9 \xFF", Some("latin-1")),
    ] {
        for found in [read(cells, encoding), read_stored(cells, encoding)] {
            let error = found.unwrap_err().to_string();
            assert!(error.contains("line 2: cell 1 is not UTF-8"), "{error}");
        }
    }
}

#[test]
fn other_encodings_need_their_name_which_leaves_utf8_alone() {
    for (name, encoding, text) in [
        ("Windows-1251", WINDOWS_1251, "добрый день"),
        ("cp932", SHIFT_JIS, "こんにちは表"),
        ("gbk", GBK, "今天天气很好"),
    ] {
        let bytes = encoding.encode(text).0;
        assert!(read(&bytes, None).unwrap_err().to_string().contains("`dataset_encoding`"));
        assert_eq!(read(&bytes, Some(name)).unwrap(), (text.into(), vec![]));
        let (found, notes) = read(text.as_bytes(), Some(name)).unwrap();
        assert!(found == text && notes[0].contains("is read as UTF-8"), "{notes:?}");
    }
    let error = |name| read(b"\x82", Some(name)).unwrap_err().to_string();
    assert!(error("shift_jis").contains("no character of Shift_JIS near byte 7"));
    assert!(error("ansi").contains("`ansi` is not supported"));
}

#[test]
fn copied_rows_are_decoded_once() {
    let (bench, keys) = (Bench::new(), "dataset_encoding: cp1251");
    let twin = bench.preview_file(bench.file("twin.csv", "prompt,completion\nда,a\nда,a\n"), "");
    let file = bench.file("a.csv", b"PROMPT,Completion\n\xE4\xE0,a\n");
    assert_eq!(bench.preview_file(file.clone(), keys), twin[..1]);
    let (mut reader, folder) = (RowFiles::new(Some("cp1251")).unwrap(), file.with_extension(""));
    let copy = joined(&mut reader, &[file.clone(), file], &folder).unwrap();
    assert_eq!(bench.preview_file(copy, keys), twin);
}

#[test]
fn a_refused_text_names_its_line_and_its_encoding() {
    let refusal = |bytes: &[u8]| decode_text(bytes, "a").unwrap_err().to_string();
    assert_eq!(
        refusal(b"r: 4\nname: caf\xE9"),
        "a: line 2 is not UTF-8 text; save the file as UTF-8"
    );
    assert!(refusal(b"r\0:\0").starts_with("a: line 1 is not UTF-8 text"));
    assert!(refusal(b"\xFF\xFEr\0:").starts_with("a: line 1 is not UTF-16LE text"));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_text_is_unicode_or_is_refused(text in "é\\PC{0,20}", byte in 0x80..=0xFF_u8) {
        let marked = format!("\u{FEFF}{text}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), marked.as_bytes(), &utf16] {
            prop_assert_eq!(decode_text(bytes, "a").unwrap(), text.as_str());
        }
        prop_assert!(decode_text(&[text.as_bytes(), &[byte]].concat(), "a").is_err());
    }
}

#[test]
fn a_new_file_that_needs_the_guess_is_refused_by_its_last_row() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("a.csv");
    std::fs::write(&path, [&b"text\n".repeat(50_000)[..], b"caf\xE9\n"].concat()).unwrap();
    let options = FileOptions { guesses_encoding: true, ..FileOptions::default() };
    assert!(options.refuse_guess(&path).unwrap_err().to_string().contains("`dataset_encoding`"));
    FileOptions { encoding: Some("cp1252".into()), ..options }.refuse_guess(&path).unwrap();
}
