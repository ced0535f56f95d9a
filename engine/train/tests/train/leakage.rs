//! Splits by prompt in whole runs, and reports of test rows that are trained on.

use std::fs;
use std::path::{Path, PathBuf};

use fleetune_data::sets::split::Split;
use fleetune_data::stored::ResultOrder;
use fleetune_data::{ModelFormat, RecipeData, RowRules};
use fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
use fleetune_shared::{Device, EvalOrder};
use fleetune_train::checkpoint::state::State;
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::{Candidate, EvalOptions};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

/// Writes a row with each of the `answers` to each question.
fn write(path: PathBuf, questions: std::ops::Range<usize>, answers: &[&str]) -> PathBuf {
    let mut text = String::new();
    for n in questions {
        for answer in answers {
            text += &format!("{}\n", json!({"instruction": format!("{n}?"), "output": answer}));
        }
    }
    fs::write(&path, text).unwrap();
    path
}

fn scenario(rows: &Path, keys: &Value) -> Scenario {
    let mut all = json!({"dataset_format": "auto", "max_length": 96, "max_steps": 1, "r": 2});
    all.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    Scenario::new(&fixture("models/tiny-llama"), rows, all)
}

/// Returns the notes of an evaluation of a run's result.
fn notes(run: &Scenario, data: &Path) -> String {
    let order = EvalOrder {
        model: run.order.model.clone(),
        adapter: None,
        data: data.into(),
        max_new_tokens: 2,
        out: PathBuf::new(),
        device: Device::Cpu,
        quantization: None,
        memory_bytes_limit: None,
    };
    let adapters = [Some(run.order.out.clone())];
    let candidates = Candidate::read_all(&order, &EvalOptions::default(), &adapters).unwrap();
    candidates[0].tasks().notes().concat()
}

#[test]
fn the_answered_rows_are_whole_prompts_that_are_not_trained_on() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..6, &["a", "b", "c"]);
    let keys = json!({
        "test_split_size": 4, "predict_with_generate": true, "eval_max_new_tokens": 8,
        "eval_steps": 1, "save_steps": 1,
    });
    let run = scenario(&rows, &keys);
    let said = "asks for 4 rows, and holds out 3";
    assert!(Preflight::default().training(&run.order).unwrap().notes().concat().contains(said));
    assert!(run.run().1.logged(said));
    let answers = String::from_utf8(run.bytes("eval_answers.jsonl")).unwrap();
    let question = |line: &str| line.parse::<Value>().unwrap()["question"].clone();
    let asked = Vec::from_iter(answers.lines().map(question));
    assert_eq!(asked, vec![asked[0].clone(); 3]);
    assert!(notes(&run, &rows).contains("15 of 18 evaluated rows also occur in the training rows"));
    // Older agents must leave it to others.
    assert_eq!(State::read(&run.order.out.join("checkpoint-1")).unwrap().format, 2);
}

/// Stops a run after one step, and gives its checkpoint the rows of a release with this `split`. Returns
/// their number, and the notes of resuming from it.
fn resumed_from_release(mut run: Scenario, split: Split) -> (usize, String) {
    run.run_until(Some(1)).0.unwrap_err();

    let spec = fleetune_model::spec_of(&run.order.model).unwrap();
    let recipe = run.order.recipe.clone().fit_model(&spec).unwrap();
    let format = ModelFormat::resolve(&run.order.model, None, Some(&recipe.data)).unwrap();
    let source = RecipeData::new(&run.order.data, &recipe, &spec, Some(&format));
    let source = source.with_split(split).with_result_order(ResultOrder::AsGiven);
    let released = source.rows(RowRules::Current, None).unwrap();

    let checkpoint = run.order.out.join("checkpoint-1");
    let path = checkpoint.join("state.json");
    let mut state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    state["data"] = json!(released.train.hash());
    state["format"] = json!(1);
    fs::write(&path, state.to_string()).unwrap();
    run.order.resume_from = Some(checkpoint);
    let notes = Preflight::default().training(&run.order).unwrap().notes().concat();
    (released.train.len(), notes)
}

#[test]
fn a_checkpoint_of_a_release_resumes_with_its_order_of_tool_results() {
    let folder = tempfile::tempdir().unwrap();
    let call = |id: &str| json!({"id": id, "function": {"name": id, "arguments": {}}});
    let result = |id: &str| json!({"role": "tool", "tool_call_id": id, "content": id});
    let row = json!({"messages": [
        {"role": "user", "content": "?"},
        {"role": "assistant", "content": "", "tool_calls": [call("a"), call("b")]},
        result("b"),
        result("a"),
        {"role": "assistant", "content": "c"},
    ]});
    let rows = folder.path().join("rows.jsonl");
    fs::write(&rows, format!("{row}\n").repeat(8)).unwrap();
    let keys = json!({"max_length": 512, "max_steps": 2});
    let (_, notes) = resumed_from_release(scenario(&rows, &keys), Split::ByRows);
    assert!(notes.contains("rows are rendered as by the earlier version"), "{notes}");
}

#[test]
fn only_split_seed_changes_the_held_out_rows() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..20, &["a"]);
    let held_out = |seed: u64, split_seed: Option<u64>| {
        let run =
            scenario(&rows, &json!({"test_split_size": 4, "seed": seed, "split_seed": split_seed}));
        run.run().0.unwrap();
        run.bytes(fleetune_shared::result_files::VALIDATION_ROWS_FILE)
    };
    let first = held_out(1, None);
    assert_eq!(held_out(2, None), first);
    assert_ne!(held_out(2, Some(2)), first);
}

#[test]
fn a_checkpoint_of_a_release_resumes_with_its_split_by_rows() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..6, &["a", "b", "c"]);
    let run = scenario(&rows, &json!({"test_split_size": 4, "max_steps": 2}));
    let (trained, notes) = resumed_from_release(run, Split::ByRows);
    assert_eq!(trained, 14);
    assert!(notes.contains("holds out the same rows as the earlier version"), "{notes}");
    assert!(notes.contains("of 4 validation rows also occur in the training rows"), "{notes}");
}

#[test]
fn only_a_checkpoint_that_began_without_a_task_goes_on_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..2, &["a", "b", "c", "d", "e"]);
    let keys = json!({"test_split_size": 1, "max_steps": 2, "per_device_train_batch_size": 1});
    let run = scenario(&rows, &keys);
    let notes = Preflight::default().training(&run.order).unwrap().notes().concat();
    assert!(notes.contains("holds out single rows, whose prompts are also trained on"), "{notes}");
    let (trained, notes) = resumed_from_release(run, Split::AlwaysByPrompts);
    assert_eq!(trained, 5);
    assert!(notes.contains("holds out the same rows as the earlier version"), "{notes}");
}

#[test]
fn a_task_gets_a_share_of_each_side_unless_release_0_6_began_the_run() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..3, &["a", "b"]);
    let task = format!("{}\n", json!({"instruction": "A joke?", "output": "c"})).repeat(30);
    fs::write(&rows, fs::read_to_string(&rows).unwrap() + &task).unwrap();
    let keys = json!({"test_split_size": 3, "max_steps": 2, "save_steps": 1});
    let run = scenario(&rows, &keys);
    let (summary, watch) = run.run();
    summary.unwrap();
    assert!(watch.logged("such prompts have 2 of the 4 rows"));
    assert!(!watch.logged("also occur in the training rows"));
    // Agents of 0.6.0 must leave it to others.
    assert_eq!(State::read(&run.order.out.join("checkpoint-2")).unwrap().format, 3);

    let (trained, notes) = resumed_from_release(scenario(&rows, &keys), Split::ByPrompts);
    assert_eq!(trained, 34);
    assert!(notes.contains("holds out the same rows as the earlier version"), "{notes}");
}

#[test]
fn test_rows_with_a_trained_prompt_of_any_stage_are_left_out() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let tests = write(path("tests.jsonl"), 2..10, &["other"]);
    let keys = json!({
        "eval_dataset": "tests.jsonl", "eval_tasks": "tests.jsonl", "eval_max_new_tokens": 4,
        "system_prompt": "Be brief.",
    });
    let mut first = scenario(&write(path("first.jsonl"), 0..4, &["a"]), &keys);
    first.order.data.held_out.push(tests.clone());
    first.order.data.tasks = Some(tests.clone());
    let (summary, watch) = first.run();
    summary.unwrap();
    assert!(watch.logged("2 of 8 validation rows also occur in the training rows"));
    assert!(watch.logged("2 of 8 rows of `eval_tasks` also occur in the training rows"));

    let keys = json!({"init_adapter": "first", "r": null, "eval_dataset": "tests.jsonl"});
    let mut second = scenario(&write(path("second.jsonl"), 7..12, &["a"]), &keys);
    second.order.init_adapter = Some(first.order.out.clone());
    second.order.data.held_out.push(tests.clone());
    let (summary, watch) = second.run();
    summary.unwrap();
    assert!(watch.logged("5 of 8 validation rows also occur in the training rows"));
    let record = |run: &Scenario| String::from_utf8(run.bytes("validation_rows.json")).unwrap();
    assert!(record(&first).contains(r#""rows":6,"#), "{}", record(&first));
    assert!(first.bytes("trained_rows.json").starts_with(br#"{"left_out":{"rows":2,"#));
    assert!(record(&second).contains(r#""rows":3,"#), "{}", record(&second));
    assert!(notes(&first, &tests).contains("2 of 8 evaluated rows"));
    assert!(notes(&second, &tests).contains("5 of 8 evaluated rows"));
    // Results of the releases lack the file.
    fs::remove_file(second.order.out.join(TRAINED_PROMPTS_FILE)).unwrap();
    assert_eq!(notes(&second, &tests), "");
}

/// Returns the numbers of the questions that a run has answered for its validation.
fn answered(run: &Scenario, questions: usize) -> Vec<usize> {
    let answers = String::from_utf8(run.bytes("eval_answers.jsonl")).unwrap();
    (0..questions).filter(|n| answers.contains(&format!("note {n}?"))).collect()
}

/// Returns a stage that learns to sort `questions` into `classes`, after the `earlier` one.
fn classifier(
    path: &Path,
    (questions, classes): (usize, &[&str]),
    earlier: Option<&Scenario>,
    mut keys: Value,
) -> Scenario {
    let row = |n: usize| {
        let row =
            json!({"instruction": format!("note {n}?"), "output": classes[n % classes.len()]});
        format!("{row}\n")
    };
    fs::write(path, (0..questions).map(row).collect::<String>()).unwrap();
    keys["max_length"] = json!(256);
    if earlier.is_some() {
        keys["init_adapter"] = json!("first");
    }
    let mut run = scenario(path, &keys);
    run.order.init_adapter = earlier.map(|it| it.order.out.clone());
    run
}

#[test]
fn a_grown_file_keeps_its_validation_rows_and_adds_only_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let keys =
        json!({"test_split_size": 4, "predict_with_generate": true, "eval_max_new_tokens": 8});
    let stage = |name: &str, questions: usize, earlier: Option<&Scenario>| {
        let run =
            classifier(&folder.path().join(name), (questions, &["a", "b"]), earlier, keys.clone());
        run.steps();
        run
    };
    let first = stage("old.jsonl", 12, None);
    let second = stage("grown.jsonl", 24, Some(&first));
    assert_eq!(answered(&first, 12).len(), 4);
    assert_eq!(answered(&second, 12), answered(&first, 12));
    assert_eq!(answered(&second, 24).len(), 6);
}

#[test]
fn a_new_class_extends_an_inherited_list_and_is_refused_by_the_list_of_the_recipe() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let listed = json!({"system_prompt": "Answer with one of: a, b."});
    let first = classifier(&path("old.jsonl"), (4, &["a", "b"]), None, listed.clone());
    first.steps();
    let rows = (6, &["a", "b", "c"][..]);
    let second = classifier(&path("new.jsonl"), rows, Some(&first), json!({}));
    second.steps();
    let saved: Value = serde_json::from_slice(&second.bytes("prompt_format.json")).unwrap();
    assert_eq!(saved["system_prompt"], "Answer with one of: a, b, c.");
    let refusal = classifier(&path("new.jsonl"), rows, Some(&first), listed).refusal();
    assert!(refusal.contains("the rows teach `c`"), "{refusal}");
}

#[test]
fn a_plain_list_grows_only_if_the_learned_rows_stay_known() {
    let folder = tempfile::tempdir().unwrap();
    let stage = |name: &str, classes: &[&str], mut keys: Value, earlier: Option<&Scenario>| {
        let row = |(n, class): (usize, &&str)| {
            format!("{}\n", json!({"prompt": format!("note {n}?"), "completion": class}))
        };
        keys["prompt_style"] = json!("plain");
        let path = folder.path().join(name);
        let run = classifier(&path, (0, classes), earlier, keys);
        fs::write(&path, String::from_iter(classes.iter().enumerate().map(row))).unwrap();
        run
    };
    let grown = ["a", "b", "a", "b", "c", "c", "c", "a"];
    for edition in [1, 2] {
        let keys =
            json!({"system_prompt": "Answer with one of: a, b.", "defaults_edition": edition});
        let first = stage("old.jsonl", &grown[..4], keys, None);
        first.steps();
        let second = stage("grown.jsonl", &grown, json!({"test_split_size": 2}), Some(&first));
        if edition == 1 {
            assert!(second.refusal().contains("remove those rows"));
        } else {
            assert!(second.run().1.logged("holds out no row that an earlier stage has learned"));
        }
    }
}

#[test]
fn a_single_label_joins_the_classes_only_in_new_work() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let keys =
        json!({"prompt_template": "{{ instruction }}", "completion_template": "{{ output }}"});
    let first = classifier(&path("old.jsonl"), (4, &["a", "b"]), None, keys.clone());
    first.steps();
    for (edition, expected) in [(1, json!([])), (2, json!(["a", "b", "c"]))] {
        let mut keys = keys.clone();
        keys["defaults_edition"] = json!(edition);
        let second = classifier(&path("new.jsonl"), (2, &["c"]), Some(&first), keys);
        second.steps();
        let saved: Value = serde_json::from_slice(&second.bytes("prompt_format.json")).unwrap();
        assert_eq!(saved["classes"], expected);
    }
}

#[test]
fn new_tokens_are_refused_beside_an_adapter_without_tables() {
    let folder = tempfile::tempdir().unwrap();
    let (path, rows) = (folder.path().join("rows.jsonl"), (2, &["a"][..]));
    let first = classifier(&path, rows, None, json!({}));
    first.steps();
    let second = classifier(&path, rows, Some(&first), json!({"add_tokens": ["<sea>"]}));
    assert!(second.refusal().contains("cannot learn the tokens"));
    assert!(!second.has("adapter_model.safetensors"));
}

#[test]
fn validation_keeps_trained_rows_only_in_stored_work_or_if_none_is_new() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..2, &["a"]);
    for (questions, edition, kept, said) in [
        (1..4, 2, 2, "are left out"),
        (1..4, 1, 3, "better than those of new rows"),
        (0..2, 2, 2, "better than those of new rows"),
    ] {
        let held_out = write(folder.path().join("held.jsonl"), questions, &["a"]);
        let mut run =
            scenario(&rows, &json!({"eval_dataset": held_out, "defaults_edition": edition}));
        run.order.data.held_out = vec![held_out];
        assert!(run.run().1.logged(said), "{edition}: {said}");
        let record: Value = serde_json::from_slice(&run.bytes("validation_rows.json")).unwrap();
        assert_eq!(record["rows"], kept, "{edition}: {said}");
    }
}

#[test]
fn a_result_records_its_validation_rows_by_their_places_in_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let rows = write(folder.path().join("rows.jsonl"), 0..2, &["a"]);
    // Every second row is too long.
    let held_out = write(folder.path().join("held.jsonl"), 2..4, &[&"b ".repeat(200), "b"]);
    let mut run = scenario(&rows, &json!({"eval_dataset": held_out, "over_length": "drop"}));
    run.order.data.held_out = vec![held_out];
    run.steps();
    let hash = blake3::hash(&[1_u64, 3].map(u64::to_le_bytes).concat());
    assert_eq!(
        fs::read_to_string(run.order.out.join("validation_rows.json")).unwrap(),
        format!("{{\"positions_hash\":\"{hash}\",\"rows\":2,\"split\":null}}\n")
    );
}

#[test]
fn held_out_texts_in_blocks_are_other_validation_rows_than_whole_ones() {
    let folder = tempfile::tempdir().unwrap();
    let rows = folder.path().join("rows.jsonl");
    let line = |n| format!("{}\n", json!({"text": format!("ship {n} ").repeat(4)}));
    fs::write(&rows, (0..3).map(line).collect::<String>()).unwrap();
    let names_blocks = |max_length: usize| {
        let keys = json!({
            "test_split_size": 1, "packing": true, "packing_strategy": "bfd_split",
            "max_length": max_length, "max_steps": 1,
        });
        let run = scenario(&rows, &keys);
        run.steps();
        String::from_utf8(run.bytes("validation_rows.json")).unwrap().contains("blocks_hash")
    };
    assert_eq!([8, 64].map(names_blocks), [true, false]);
}

#[test]
fn a_trained_image_counts_under_another_question() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, rows: &[(&str, u8)]| {
        let line = |(question, image): &(&str, u8)| {
            let image = fixture(&format!("vision/qwen3_5/images/rows-{image}.png"));
            json!({"instruction": question, "output": "a", "image": image}).to_string()
        };
        let path = folder.path().join(name);
        fs::write(&path, Vec::from_iter(rows.iter().map(line)).join("\n")).unwrap();
        path
    };
    let trained = file("train.jsonl", &[("What?", 0)]);
    let tested = file("test.jsonl", &[("What?", 0), ("Why?", 0), ("How?", 0), ("What?", 1)]);
    let keys = json!({
        "dataset_format": "auto", "eval_dataset": "test.jsonl", "max_length": 160, "max_steps": 1,
    });
    let mut run = Scenario::new(&fixture("vision/qwen3_5/model"), &trained, keys);
    run.order.data.held_out.push(tested.clone());
    let said = "rows also occur in the training rows, 1 by their prompts and 2 by an image";
    assert!(run.run().1.logged(&format!("3 of 4 validation {said}")));
    assert!(notes(&run, &tested).contains(&format!("3 of 4 evaluated {said}")));
}

#[test]
fn a_trained_image_counts_in_the_split_of_data_with_a_task() {
    let folder = tempfile::tempdir().unwrap();
    let image = fixture("vision/qwen3_5/images/rows-0.png");
    let line = |n: usize| {
        let question = if n < 10 { "What?".into() } else { format!("{n}?") };
        json!({"instruction": question, "output": "a", "image": image}).to_string()
    };
    let rows = folder.path().join("rows.jsonl");
    fs::write(&rows, Vec::from_iter((0..20).map(line)).join("\n")).unwrap();
    let keys = json!({"dataset_format": "auto", "test_split_size": 2, "max_length": 160});
    let run = Scenario::new(&fixture("vision/qwen3_5/model"), &rows, keys);
    let notes = Preflight::default().training(&run.order).unwrap().notes().concat();
    assert!(
        notes.contains("1 of 2 validation rows also occur in the training rows, by an image"),
        "{notes}"
    );
}
