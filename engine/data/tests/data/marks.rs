//! Rows that a column, a flag or the name of their file keeps out of training.

use std::path::Path;

use fleetune_data::encoding::asked::TaskRow;
use fleetune_data::rows::options::FileOptions;
use fleetune_data::{
    Datasets, LocalFolder, Next, RecipeData, Request, RowReader, RowRules, Selection, Wanted,
    for_each_row, select_with,
};
use fleetune_spec::{DataFiles, Recipe};
use serde_json::json;

use crate::bench::{Bench, settings, spec};

const MARKED: &str = "text,split\na,train\nb,test\nc,val\nd,\ne,Train\n";

fn recipe(keys: &str) -> Recipe {
    Recipe::read(&format!("model_name_or_path: base\ndataset_name: rows\n{keys}")).unwrap()
}

/// Selects rows as a recipe with `keys` does. Returns their texts and the notes of the reader.
fn selected(path: &Path, wanted: &Wanted, keys: &str) -> (String, Vec<String>) {
    let slices = tempfile::tempdir().unwrap();
    let request = Request { title: "set", config: None, wanted, slices: slices.path() };
    let mut reader = FileOptions::of(recipe(keys).keys()).reader().unwrap();
    let Selection { files, notes, .. } =
        select_with(&mut reader, &mut LocalFolder::open(path).unwrap(), &request).unwrap();
    assert_eq!(notes, [""; 0]);
    let mut texts = String::new();
    for file in files {
        let read = for_each_row(&file, |row| {
            texts += row.columns["text"].as_str().unwrap();
            Ok(Next::Row)
        });
        read.unwrap();
    }
    (texts, reader.into_notes())
}

fn split(text: &str) -> Wanted {
    Wanted::Split(text.into())
}

fn held_out() -> Wanted {
    Wanted::HeldOut { training: "train".into() }
}

#[test]
fn a_column_gives_the_splits_of_a_table() {
    let bench = Bench::new();
    let path = bench.file("all.csv", MARKED);
    for (wanted, keys, expected) in [
        (split("train"), "", "ae"),
        (split("test"), "", "b"),
        (split("dev"), "", "c"),
        (held_out(), "", "c"),
        (split("train[:1]"), "", "a"),
        (split("train[:2]+test"), "", "aeb"),
        (split("all"), "", "abcde"),
        (split("train"), "task: generate", "abcde"),
        (split("test"), "task: generate\ndataset_split: test", "b"),
        (split("train"), "defaults_edition: 1", "abcde"),
    ] {
        assert_eq!(selected(&path, &wanted, keys).0, expected, "{wanted:?} {keys}");
    }
    let notes = selected(&path, &split("train"), "").1;
    assert!(notes[0].contains("`split`, 2 of 5 rows are the split train"), "{notes:?}");
}

#[test]
fn a_column_of_splits_is_found_in_the_rows_that_the_recipe_reads() {
    let bench = Bench::new();
    // With quoting, the test row is a part of a training row's text.
    let path = bench.file("all.csv", "text,split\na,train\n\"b,test\nc\",train\n");
    assert_eq!(selected(&path, &split("train"), "dataset_quoting: false").0, "ac\"");
    assert_eq!(selected(&path, &held_out(), "dataset_quoting: false").0, "\"b");
}

#[test]
fn a_shard_of_only_test_rows_is_left_out_unless_it_is_named() {
    let bench = Bench::new();
    bench.file("1.csv", "text,split\na,train\nb,train\n");
    let second = bench.file("2.csv", "text,split\nc,test\n");
    assert_eq!(selected(bench.folder.path(), &split("train"), "").0, "ab");
    assert_eq!(selected(bench.folder.path(), &held_out(), "").0, "c");
    assert_eq!(selected(&second, &split("train"), "").0, "c");
}

#[test]
fn names_such_as_testset_give_the_splits_of_a_folder_or_a_pattern() {
    let bench = Bench::new();
    for (name, text) in [("devset", "d"), ("testset", "t"), ("trainset", "r")] {
        bench.file(&format!("{name}.csv"), format!("text\n{text}\n"));
    }
    for path in [bench.folder.path().to_owned(), bench.folder.path().join("*.csv")] {
        for (wanted, keys, expected) in [
            (split("train"), "", "r"),
            (held_out(), "", "d"),
            (split("train+test"), "", "rt"),
            (split("all"), "", "dtr"),
            (split("train"), "defaults_edition: 1", "dtr"),
        ] {
            assert_eq!(selected(&path, &wanted, keys).0, expected, "{wanted:?} {keys}");
        }
    }
}

#[test]
fn a_run_refuses_marked_test_rows_that_no_selection_has_removed() {
    let bench = Bench::new();
    let files = [bench.file("all.csv", MARKED)];
    let error = bench.load_files(&files, "").unwrap_err().to_string();
    assert!(error.contains("`split` marks 3 of the 5 training rows"), "{error}");
    for keys in ["dataset_split: all", "dataset_split: train+test"] {
        assert_eq!(bench.load_files(&files, keys).unwrap().len(), 5);
    }
}

#[test]
fn all_rows_of_one_set_take_no_held_out_row_of_another() {
    let bench = Bench::new();
    let load = |names: [&str; 2], sets: [&Path; 2]| {
        let sets = Vec::from(sets.map(|path| vec![path.to_owned()]));
        let cache = Some(bench.folder.path().join("cache"));
        let files = DataFiles { sets, cache, ..DataFiles::default() };
        let mut settings = settings("");
        settings.paths = Vec::from(names.map(str::to_owned));
        let loaded = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0);
        loaded.map(|it| it.train.len()).map_err(|error| error.to_string())
    };
    let marked = bench.file("all.csv", MARKED);
    let flagged = bench.file("flagged.csv", "text,train\nx,true\ny,false\n");
    assert_eq!(load(["a#all", "b#all"], [&marked, &flagged]), Ok(7));
    assert_eq!(load(["a#all", "b"], [&marked, &flagged]), Ok(6));
    for other in ["b#all", "b#train+test"] {
        let error = load(["a", other], [&marked, &flagged]).unwrap_err();
        assert!(error.contains("`split` marks 3 of the 5 training rows"), "{error}");
    }
}

#[test]
fn a_flag_keeps_its_row_out_of_training() {
    let bench = Bench::new();
    for (name, kept, excluded) in [
        ("train", json!(true), json!(false)),
        ("Train", json!("TRUE"), json!("FALSE")),
        ("weight", json!(1), json!(0)),
        ("masked", json!(false), json!(true)),
    ] {
        let row = |text: &str, flag| json!({"text": text, name: flag});
        let text = format!("{}\n{}\n{}", row("a", &kept), row("b", &excluded), row("c", &kept));
        let loaded = bench.load(&text, "").unwrap();
        assert_eq!(loaded.file_positions(), [0, 2], "{text}");
        let [note] = loaded.notes.as_slice() else { panic!("{:?}", loaded.notes) };
        assert!(note.starts_with("in 1 of 3 rows") && note.contains(name), "{note}");
        assert_eq!(bench.load(&text, "dataset_split: all").unwrap().len(), 3);
    }
    let error = bench.load(r#"{"text": "a", "train": false}"#, "").unwrap_err().to_string();
    assert!(error.contains("`train: false` excludes the row"), "{error}");
}

#[test]
fn the_count_of_a_file_includes_the_rows_that_are_left_out() {
    let bench = Bench::new();
    let row = |text: &str, train: bool| format!("{}\n", json!({"text": text, "train": train}));
    let first = bench.file("a.jsonl", row("a", true) + &row("b", false) + &row("c", true));
    let paths = [first, bench.file("b.jsonl", row("d", true))];
    let loaded = bench.load_files(&paths, "").unwrap();
    assert_eq!(loaded.len(), 3);
    assert_eq!(loaded.file_rows(), [3, 1]);
    assert_eq!(bench.load_files(&paths, "max_samples: 1").unwrap().file_rows(), [1, 0]);
}

#[test]
fn stored_work_tells_of_the_flags_that_it_ignores() {
    let loaded = Bench::new().load_by(RowRules::Fourth, r#"{"text": "a", "train": false}"#, "");
    assert!(loaded.notes.concat().contains("on a row is ignored"), "{:?}", loaded.notes);
}

#[test]
fn an_evaluation_lists_no_flag_as_unread() {
    let reader = RowReader::new(&settings("").prompting(), true).unwrap();
    for row in [
        json!({"text": "a", "train": false, "id": 1}),
        json!({"instruction": "a", "output": "b", "Weight": 0, "id": 1}),
    ] {
        let unread = match reader.read_task(row.as_object().unwrap()).unwrap() {
            TaskRow::Text(_, unread) => unread,
            TaskRow::Asked(asked, _) => asked.unread,
            TaskRow::Unasked => panic!("{row}"),
        };
        assert_eq!(unread, ["id"], "{row}");
    }
}

#[test]
fn a_recipe_of_the_first_edition_takes_no_new_data_with_test_rows() {
    let bench = Bench::new();
    let select = |path: &Path, wanted: &str, keys: &str| {
        let (slices, wanted) = (tempfile::tempdir().unwrap(), &split(wanted));
        let request = Request { title: "set", config: None, wanted, slices: slices.path() };
        let keys = format!("defaults_edition: 1\n{keys}");
        let mut reader = FileOptions::of(recipe(&keys).keys()).without_guess().reader().unwrap();
        select_with(&mut reader, &mut LocalFolder::open(path).unwrap(), &request).map(drop)
    };
    let marked = bench.file("all.csv", MARKED);
    let [plain, _] = ["trainset.csv", "testset.csv"].map(|name| bench.file(name, "text\na\n"));
    for path in [&marked, &bench.folder.path().join("*set.csv")] {
        let error = select(path, "train", "").unwrap_err().to_string();
        assert!(error.contains("`defaults_edition`"), "{error}");
        select(path, "all", "").unwrap();
        select(path, "train", "task: generate").unwrap();
    }
    select(&plain, "train", "").unwrap();
}

#[test]
fn a_column_that_is_data_and_a_validation_file_have_no_flags() {
    let bench = Bench::new();
    for (row, keys) in [
        (json!({"text": "a", "loss": 0}), ""),
        (json!({"text": "a", "weight": 0}), "completion_template: '{{ weight }}'"),
        (json!({"instruction": "a", "train": "false"}), "dataset_columns: {output: train}"),
    ] {
        assert_eq!(bench.load(row.to_string(), keys).unwrap().len(), 1, "{row}");
    }
    let mut files = DataFiles::from(bench.file("rows.jsonl", r#"{"text": "a", "train": true}"#));
    files.held_out = vec![bench.file("held.jsonl", r#"{"text": "b", "train": false}"#)];
    let settings = settings("eval_dataset: held.jsonl");
    let sets = Datasets::load(&files, &settings, Some(&bench.tokenizer), &spec(), 0).unwrap();
    assert_eq!(sets.held_out.unwrap().len(), 1);
}

#[test]
fn stored_work_keeps_its_rows_also_beside_new_work_in_one_cache() {
    let bench = Bench::new();
    let text = "{\"input_ids\": [5, 6]}\n{\"input_ids\": [7, 8], \"train\": false}";
    let mut files = DataFiles::from(bench.file("rows.jsonl", text));
    files.cache = Some(bench.folder.path().join("cache"));
    for (keys, expected) in
        [("", 1), ("defaults_edition: 1", 2), ("dataset_split: all", 2), ("", 1)]
    {
        let (recipe, spec) = (recipe(&format!("dataset_format: tokenized\n{keys}")), spec());
        let sets = RecipeData::new(&files, &recipe, &spec, None).rows(RowRules::Current, None);
        assert_eq!(sets.unwrap().train.len(), expected, "{keys}");
    }
}
