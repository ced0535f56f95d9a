//! Labels in training rows: sets, marks of unlabelled rows, and the names that a file stores.

use fleetune_data::{Datasets, LocalFolder, RowFiles, RowReader, class_names, joined};
use fleetune_spec::DataFiles;
use serde_json::json;

use crate::bench::{Bench, settings, spec};
use crate::prompting::{CLASSIFIER, TURNS};

/// Returns one row with the label 0, in a file that stores `names`.
fn with_names(names: [&str; 2]) -> String {
    let row = json!({"__class_names__": {"label": names}, "text": "x", "label": 0});
    format!("{row}\n")
}

#[test]
fn a_set_of_labels_is_learned_by_its_names_in_one_order() {
    let bench = Bench::with_template(TURNS);
    let keys = "completion_template: '{{ tags | labels(\";\") }}'\nid2label: [love, joy]";
    let table = bench.file("rows.csv", "text,tags\na,0;1\nb,\"[1, 0]\"\nc,[]\nd,\ne,-1\n");
    let loaded = bench.load_files(&[table], keys).unwrap();
    let shown = bench.shown(&loaded);
    assert_eq!(shown.len(), 3);
    for (row, answer) in shown.iter().zip(["joy, love", "joy, love", "(none)"]) {
        assert!(row.contains(answer), "{row}");
    }
    let taught = loaded.taught_classes(&settings(keys).prompting().layout);
    assert_eq!(taught.classes.unwrap(), ["joy", "love"]);
}

#[test]
fn two_spellings_of_a_label_get_a_note() {
    let bench = Bench::with_template(TURNS);
    let table = bench.file("rows.csv", "text,label\na,1\nb,1.0\n");
    let notes =
        |keys: &str| bench.load_files(std::slice::from_ref(&table), keys).unwrap().notes.concat();
    assert!(notes("completion_template: '{{ label }}'").contains("`1` and `1.0` are one label"));
    assert!(!notes(CLASSIFIER).contains("one label"));
}

#[test]
fn validation_rows_are_read_by_their_own_names_and_training_rows_get_a_warning() {
    let bench = Bench::with_template(TURNS);
    let mut files = DataFiles::from(bench.file("train.jsonl", with_names(["bad", "good"])));
    let other = bench.file("other.jsonl", with_names(["good", "bad"]));
    files.held_out = vec![other.clone()];
    files.cache = Some(bench.folder.path().join("cache"));
    let settings = settings(&format!("{CLASSIFIER}eval_dataset: other.jsonl"));
    let sets = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0).unwrap();
    assert!(bench.shown(&sets.train)[0].contains("bad"));
    assert!(bench.shown(sets.held_out.as_ref().unwrap())[0].contains("good"));
    let taught = sets.train.taught_classes(&settings.prompting().layout);
    assert_eq!(taught.class_names.unwrap()["label"], ["bad", "good"]);

    let trained = bench.load_files(&[other], CLASSIFIER).unwrap();
    assert!(bench.shown(&trained)[0].contains("bad"));
    assert!(trained.notes.concat().contains("(ClassLabel) in column `label` differ"));
}

#[test]
fn a_copy_of_several_files_keeps_their_classes() {
    let bench = Bench::with_template(TURNS);
    let files = [("a.jsonl", ["bad", "good"]), ("b.jsonl", ["good", "bad"])];
    let files = files.map(|(name, names)| bench.file(name, with_names(names)));
    let copy =
        joined(&mut RowFiles::default(), &files, &bench.folder.path().join("slices")).unwrap();
    let mut folder = LocalFolder::open(&copy).unwrap();
    let stored = class_names(&mut folder, &copy.to_string_lossy(), None, "copy").unwrap();
    assert_eq!(stored["label"], ["bad", "good"]);
    let shown = bench.preview_file(copy, CLASSIFIER);
    assert!(shown[0].contains("bad") && shown[1].contains("good"), "{shown:?}");
}

#[test]
fn a_question_needs_no_readable_label() {
    let reader = RowReader::new(&settings(CLASSIFIER).prompting(), true).unwrap();
    for label in [json!(-1), json!(7), json!("?")] {
        let row = json!({"text": "x", "label": label});
        assert_eq!(reader.question(row.as_object().unwrap()).unwrap().text(), "Q x?");
    }
}

#[test]
fn a_result_records_that_it_learned_lists() {
    let bench = Bench::with_template(TURNS);
    let keys = "dataset_columns: {instruction: question, output: answer}";
    for (answer, recorded) in [(json!(["a"]), Some(true)), (json!("a"), None)] {
        let loaded = bench.load(json!({"question": "q", "answer": answer}).to_string(), keys);
        let taught = loaded.unwrap().taught_classes(&settings(keys).prompting().layout);
        assert_eq!(taught.list_answers, recorded);
    }
}
