//! The references are those of `tests/fixtures/encoders/make.py`.

use std::fs;
use std::path::PathBuf;

use fleetune_spec::internal::{TextMeasure, TextScore};

use super::files::encoder_files;
use super::*;

const SIMILARITY: EncoderMeasure =
    EncoderMeasure::Similarity(TextScore { measure: TextMeasure::Similarity, column: None });

fn fixture(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/encoders", name].iter().collect()
}

fn label(label: &str) -> EncoderMeasure {
    EncoderMeasure::Label { label: label.into(), with_prompt: false }
}

fn measure_of(name: &str) -> EncoderMeasure {
    if name.starts_with("sentence") { SIMILARITY } else { label("POSITIVE") }
}

/// Returns a folder with the files of a fixture that a job gets.
fn copy_of(name: &str) -> tempfile::TempDir {
    let (from, to) = (fixture(name), tempfile::tempdir().unwrap());
    for path in encoder_files(&from).unwrap() {
        let copy = to.path().join(path.strip_prefix(&from).unwrap());
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(path, copy).unwrap();
    }
    to
}

#[test]
fn scores_are_those_of_the_python_libraries_alone_and_in_padded_batches() {
    let expected = json_if_any(&fixture("expected.json")).unwrap();
    let texts =
        Vec::from_iter(expected["texts"].as_array().unwrap().iter().filter_map(Value::as_str));
    for name in
        ["bert", "distilbert", "roberta", "xlm-roberta", "sentence", "sentence-cls", "sentence-max"]
    {
        let (folder, measure) = (copy_of(name), measure_of(name));
        Encoder::check(folder.path(), &measure).unwrap();
        let encoder = Encoder::load(folder.path(), &measure).unwrap();
        let alone = Vec::from_iter(texts.chunks(1).flat_map(|it| encoder.outputs(it).unwrap()));
        assert!(!alone[0].is_cut && alone[5].is_cut, "{name}");
        // These need two batches.
        let together = encoder.outputs(&texts.repeat(4)).unwrap();
        for (at, output) in alone.iter().chain(&together).enumerate() {
            let found = match measure {
                EncoderMeasure::Label { .. } => f64::from(output.values[1]),
                EncoderMeasure::Similarity(_) => output.cosine(&alone[0]),
            };
            let wanted = expected[name][at % texts.len()].as_f64().unwrap();
            assert!((found - wanted).abs() < 1e-5, "{name}, text {at}: {found}, not {wanted}");
        }
    }
}

#[test]
fn a_label_is_a_name_in_any_case_or_an_index() {
    let encoder = Encoder::load(&fixture("distilbert"), &label("0")).unwrap();
    let found = ["NEGATIVE", "positive", "1", "2"].map(|it| encoder.label_index(it).ok());
    assert_eq!(found, [Some(0), Some(1), Some(1), None]);
}

#[test]
fn a_model_that_cannot_give_the_measure_is_refused() {
    for (name, measure, part) in [
        ("bert", label("good"), "expected one of NEGATIVE, POSITIVE"),
        ("bert", SIMILARITY, "has no modules.json"),
        ("sentence", label("1"), "has no labels"),
        ("../models/tiny-llama", label("1"), "expected a text encoder"),
    ] {
        let error = Encoder::check(&fixture(name), &measure).unwrap_err().to_string();
        assert!(error.contains(part), "{name}: {error}");
    }
    let error = crate::WholeRewardModel::read(&fixture("bert")).unwrap_err().to_string();
    assert!(error.contains("`label` beside its `model`, one of NEGATIVE, POSITIVE"), "{error}");
}

#[test]
fn the_check_finds_files_that_would_fail_or_give_other_scores() {
    let japanese = r#"{"tokenizer_class": "BertJapaneseTokenizer"}"#;
    for (name, file, old, new, part) in [
        ("distilbert", CONFIG, r#""n_layers": 2"#, r#""n_layers": 3"#, "do not fit config.json"),
        ("distilbert", CONFIG, r#""n_heads": 2"#, r#""n_heads": 0"#, "`n_heads`"),
        ("distilbert", "tokenizer_config.json", "{}", japanese, "has no tokenizer.json"),
        ("distilbert", "vocab.txt", "[SEP]", "[END]", "lacks `[SEP]`"),
        ("sentence", "modules.json", "Normalize", "Dense", "Dense"),
        ("sentence", "1_Pooling/config.json", "false", "true", "one of the modes"),
    ] {
        let folder = copy_of(name);
        let path = folder.path().join(file);
        fs::write(&path, fs::read_to_string(&path).unwrap().replace(old, new)).unwrap();
        let error = Encoder::check(folder.path(), &measure_of(name)).unwrap_err().to_string();
        assert!(error.contains(part), "{file}: {error}");
    }
    let folder = copy_of("bert");
    let path = folder.path().join("model.safetensors");
    let bytes = fs::read(&path).unwrap();
    for length in [0, 20, bytes.len() - 1] {
        fs::write(&path, &bytes[..length]).unwrap();
        let error = Encoder::check(folder.path(), &label("1")).unwrap_err().to_string();
        assert!(error.contains("not a whole safetensors file"), "{length}: {error}");
    }
}
