//! The references are those of `make.py` and `settings.py` in `tests/fixtures/encoders`.

use std::fs;
use std::path::PathBuf;

use fleetune_spec::recipe::settings::text_score::{TextMeasure, TextScore};

use super::files::encoder_files;
use super::*;

const SIMILARITY: EncoderMeasure =
    EncoderMeasure::Similarity(TextScore { measure: TextMeasure::Similarity, column: None });

fn fixture(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../tests/fixtures/encoders", name].iter().collect()
}

fn label(label: &str) -> EncoderMeasure {
    EncoderMeasure::Label {
        label: label.into(),
        text: fleetune_spec::recipe::settings::encoder_score::ClassifiedText::Reply,
    }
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

fn texts_of(reference: &Value) -> Vec<EncoderText<'_>> {
    reference["texts"].as_array().unwrap().iter().map(|it| it.as_str().unwrap().into()).collect()
}

#[test]
fn scores_are_those_of_the_python_libraries_alone_and_in_padded_batches() {
    let expected = json_if_any(&fixture("expected.json")).unwrap();
    let texts = texts_of(&expected);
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
fn a_pair_of_texts_has_the_score_of_transformers() {
    let expected = json_if_any(&fixture("settings.json")).unwrap();
    let [prompt, text] = ["text", "text_pair"].map(|key| expected["pair"][key].as_str().unwrap());
    for (name, wanted) in expected["pair_scores"].as_object().unwrap() {
        let encoder = Encoder::load(&fixture(name), &label("1")).unwrap();
        let found = encoder.outputs(&[EncoderText { prompt, text, is_pair: true }]).unwrap();
        let difference = f64::from(found[0].values[1]) - wanted.as_f64().unwrap();
        assert!(difference.abs() < 1e-5, "{name}: {difference}");
    }
}

#[test]
fn a_long_prompt_is_cut_before_its_reply() {
    let (encoder, prompt) =
        (Encoder::load(&fixture("bert"), &label("1")).unwrap(), "snow ".repeat(200));
    for is_pair in [false, true] {
        let texts =
            ["is white", "is sand"].map(|text| EncoderText { prompt: &prompt, text, is_pair });
        let found = encoder.outputs(&texts).unwrap();
        assert!(found[0].is_cut && found[0].values != found[1].values);
    }
}

#[test]
fn rare_settings_act_as_in_sentence_transformers() {
    let expected = json_if_any(&fixture("settings.json")).unwrap();
    for edit in expected["edits"].as_array().unwrap() {
        let folder = copy_of(edit["model"].as_str().unwrap());
        let path = folder.path().join(edit["file"].as_str().unwrap());
        let mut keys = json_if_any(&path).unwrap().as_object().cloned().unwrap_or_default();
        keys.extend(edit["keys"].as_object().unwrap().clone());
        fs::write(&path, Value::Object(keys).to_string()).unwrap();
        let encoder = Encoder::load(folder.path(), &SIMILARITY).unwrap();
        let found = encoder.outputs(&texts_of(&expected)).unwrap();
        for (output, wanted) in found.iter().zip(edit["values"].as_array().unwrap()) {
            let difference = output.cosine(&found[0]) - wanted.as_f64().unwrap();
            assert!(difference.abs() < 1e-5, "{}: {difference}", edit["keys"]);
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
