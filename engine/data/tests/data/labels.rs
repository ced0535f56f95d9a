//! Labels in training rows: sets, marks of unlabelled rows, and the names that a file stores.

use fleetune_data::{Datasets, LocalFolder, RowFiles, RowReader, RowRules, class_names, joined};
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
fn validation_rows_are_read_by_their_own_names() {
    let bench = Bench::with_template(TURNS);
    let mut files = DataFiles::from(bench.file("train.jsonl", with_names(["bad", "good"])));
    let other = bench.file("other.jsonl", with_names(["good", "bad"]));
    files.held_out = vec![other];
    files.cache = Some(bench.folder.path().join("cache"));
    let settings = settings(&format!("{CLASSIFIER}eval_dataset: other.jsonl"));
    let sets = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0).unwrap();
    assert!(bench.shown(&sets.train)[0].contains("bad"));
    assert!(bench.shown(sets.held_out.as_ref().unwrap())[0].contains("good"));
    let taught = sets.train.taught_classes(&settings.prompting().layout);
    assert_eq!(taught.class_names.unwrap()["label"], ["bad", "good"]);
}

#[test]
fn training_rows_are_read_by_their_own_names_except_in_stored_work() {
    let bench = Bench::with_template(TURNS);
    let text = with_names(["good", "bad"]);
    let trained = bench.load(&text, CLASSIFIER).unwrap();
    assert!(bench.shown(&trained)[0].contains("good"));
    // The result reads the same file alike, and so does the copy for generated validation answers.
    let mut prompting = settings(CLASSIFIER).prompting();
    prompting.layout = trained.taught_classes(&prompting.layout).over(&prompting.layout);
    let mut reader = RowReader::new(&prompting, true).unwrap();
    reader.use_class_names(&bench.file("test.jsonl", &text)).unwrap();
    let asked = reader.read(json!({"text": "x", "label": 0}).as_object().unwrap()).unwrap();
    assert_eq!(asked.answer.unwrap()["content"], "good");
    let (copy, _) = trained.copy_whole_rows(512, bench.folder.path()).unwrap();
    assert!(bench.preview_file(copy.path().to_owned(), CLASSIFIER)[0].contains("good"));

    let stored = bench.load_by(RowRules::Fourth, &text, CLASSIFIER);
    assert!(bench.shown(&stored)[0].contains("bad"));
    assert!(stored.notes.concat().contains("(ClassLabel) in column `label` differ"));
}

#[test]
fn later_training_files_get_the_codes_of_the_first_and_new_classes_follow() {
    let bench = Bench::with_template(TURNS);
    let names = [("a", ["bad", "good"]), ("b", ["good", "bad"]), ("c", ["new", "bad"])];
    let files = names.map(|(name, names)| bench.file(&format!("{name}.jsonl"), with_names(names)));
    let keys = "completion_template: '{{ label }}'";
    let trained = bench.load_files(&files, keys).unwrap();
    let shown = bench.shown(&trained);
    let codes = shown.iter().map(|row| &row.split_once('[').unwrap().1[..1]);
    assert_eq!(Vec::from_iter(codes), ["0", "1", "2"]);
    let taught = trained.taught_classes(&settings(keys).prompting().layout);
    assert_eq!(taught.class_names.unwrap()["label"], ["bad", "good", "new"]);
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
