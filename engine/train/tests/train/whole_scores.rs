//! Scores count every row, follow the model's own answers, and say what has spoiled them.

use std::fs;
use std::path::Path;

use fleetune_shared::EvalOrder;
use fleetune_train::preflight::Preflight;
use fleetune_train::tasks::evaluate_with;
use fleetune_train::train;
use serde_json::{Value, json};

use crate::fixture;
use crate::tasks::{Notes, eval_order, file, learning_an_answer};

const NO_CORRECTIONS: &str = r#"{"corrections":[]}"#;

fn lines(rows: &[Value]) -> String {
    rows.iter().map(|row| format!("{row}\n")).collect()
}

fn taught(answer: &str) -> Value {
    json!({"instruction": "Calm?", "output": answer})
}

/// Files and notices of an evaluation job.
struct Evaluated {
    out: tempfile::TempDir,
    notes: String,
}

impl Evaluated {
    fn of(adapter: Option<&Path>, rows: &[Value], options: Value) -> Self {
        let (out, data) = file("rows.jsonl", &lines(rows));
        let order = EvalOrder {
            adapter: adapter.map(Into::into),
            out: out.path().join("out"),
            ..eval_order(fixture("models/tiny-llama"), data)
        };
        let mut notes = Notes::default();
        evaluate_with(&order, &serde_json::from_value(options).unwrap(), &mut notes).unwrap();
        Self { out, notes: notes.0 }
    }

    /// Returns the JSON values in a file; none if it is absent.
    fn read(&self, name: &str) -> Vec<Value> {
        let path = self.out.path().join("out").join(name);
        let text = if path.exists() { fs::read_to_string(path).unwrap() } else { String::new() };
        serde_json::Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect()
    }

    fn score(&self, name: &str) -> Option<f64> {
        self.read("results.json")[0][name].as_f64()
    }

    fn rules(&self) -> String {
        self.read("score_rules.json")[0].to_string()
    }

    #[track_caller]
    fn says(&self, part: &str) {
        assert!(self.notes.contains(part), "no `{part}` in: {}", self.notes);
    }
}

#[test]
fn a_stray_long_answer_leaves_the_other_rows_their_labels() {
    let rows = ["Yes", "No", "Yes", "No", &"It depends.\n".repeat(12)].map(taught);
    let evaluated = Evaluated::of(None, &rows, json!({}));
    assert_eq!(evaluated.score("macro_f1"), Some(0.0));
    evaluated.says("rows that expect more than");
}

#[test]
fn a_long_answer_counts_as_wrong_in_training_and_in_an_evaluation() {
    let rows = [taught("Yes"), taught(&"No, ".repeat(12))];
    let (_learned, learned) = file("rows.jsonl", &lines(&rows[..1]));
    let (_tasks, tasks) = file("tasks.jsonl", &lines(&rows));
    let (run, mut log) = (learning_an_answer(&learned, &tasks, json!({})), Notes::default());
    train(&run.order, &mut log).unwrap();
    let steps = String::from_utf8(run.bytes("metrics.jsonl")).unwrap();
    let last: Value = steps.lines().last().unwrap().parse().unwrap();
    assert_eq!(last["eval_exact_match"], 0.5);
    let (warning, advice) = log.0.split_once("; raise `eval_max_new_tokens` to ").unwrap();
    assert!(warning.contains("warning: rows that expect more than 12 tokens"), "{warning}");
    let mark = "the token limit spoils 1 of 2 rows";
    let marks: Value = serde_json::from_slice(&run.bytes("score_marks.json")).unwrap();
    assert_eq!(marks, json!({"validation": mark}));

    let found = Evaluated::of(Some(&run.order.out), &rows, json!({}));
    assert_eq!(found.score("exact_match"), Some(0.5));
    found.says("count as wrong: 1 of 2");
    let own = format!("{mark}; measured on trained rows");
    assert_eq!(found.read("score_marks.json"), [json!({"result": own, "base": mark})]);
    assert_eq!(found.rules(), r#"{"corrections":["long_answers"]}"#);
    assert_eq!(run.bytes("score_rules.json"), format!("{}\n", found.rules()).as_bytes());
    let answers = found.read("answers.jsonl");
    assert_eq!(json!([answers[0]["corrected"], answers[1]["corrected"]]), json!([false, true]));

    // The advised limit is enough.
    let needed: usize =
        advice.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap();
    found.says(&format!("`--max-new-tokens` (in a stage, `max_new_tokens`) to {needed}"));
    let keys = json!({"eval_max_new_tokens": needed, "max_steps": 1});
    let run = learning_an_answer(&learned, &tasks, keys);
    run.steps();
    assert!(!run.has("score_marks.json"));
    assert_eq!(run.bytes("score_rules.json"), format!("{NO_CORRECTIONS}\n").as_bytes());
}

#[test]
fn only_free_text_of_which_no_answer_fits_gives_only_its_loss() {
    let long = "No.\n".repeat(12);
    let essays = Evaluated::of(None, &[taught(&long)], json!({}));
    assert!(essays.score("loss").is_some() && essays.read("answers.jsonl").is_empty());
    essays.says("but get no `exact_match`: 1 of 1");
    assert_eq!(essays.rules(), NO_CORRECTIONS);

    let question = Evaluated::of(None, &[json!({"question": "Calm?", "answer": long})], json!({}));
    question.says("count as wrong: 1 of 1");
    assert_eq!((question.score("exact_match"), &*question.rules()), (Some(0.0), NO_CORRECTIONS));

    for answer in ["No, ".repeat(12), format!("{:#}", json!({"calm": long}))] {
        let found = Evaluated::of(None, &[taught(&answer)], json!({}));
        found.says("count as wrong: 1 of 1");
        assert_eq!(found.score("exact_match"), Some(0.0), "{answer}");
        assert_eq!(found.rules(), r#"{"corrections":["long_answers"]}"#);
    }
}

#[test]
fn rows_with_scorers_of_which_no_answer_fits_get_no_exact_match() {
    let rows = lines(&[taught(&"No, ".repeat(12))]);
    let notes = preflight(("tasks.jsonl", &rows), json!({"scorers": ["json"]})).unwrap();
    assert!(notes.contains("are cut off, which lowers their scores: 1 of 1"), "{notes}");
}

/// Returns the notes of the preflight of a run with these tasks, or its refusal.
fn preflight((name, tasks): (&str, &str), keys: Value) -> Result<String, String> {
    let (_learned, learned) = file("rows.jsonl", &lines(&[taught("Yes")]));
    let (_tasks, tasks) = file(name, tasks);
    let run = learning_an_answer(&learned, &tasks, keys);
    let checked = Preflight::default().training(&run.order).map_err(|error| error.to_string())?;
    Ok(checked.notes().concat())
}

#[test]
fn a_score_that_no_answer_can_raise_selects_no_weights() {
    let [no, yes] = ["No, ", "Yes, "].map(|word| taught(&word.repeat(12)));
    let rows = lines(&[no.clone(), yes.clone(), no, yes]);
    for metric in ["exact_match", "macro_f1"] {
        let keys = json!({"metric_for_best_model": metric});
        let refusal = preflight(("tasks.jsonl", &rows), keys).unwrap_err();
        assert!(refusal.contains("raise `eval_max_new_tokens` to"), "{refusal}");
    }
}

#[test]
fn many_long_lines_leave_the_other_rows_their_labels() {
    let mut rows = Vec::from(["Yes", "No", "Yes", "No"].map(taught));
    rows.extend((0..3).map(|n| taught(&format!("{n}{}", " No,".repeat(12)))));
    let keys = json!({"metric_for_best_model": "macro_f1"});
    assert!(preflight(("tasks.jsonl", &lines(&rows)), keys).unwrap().contains("wrong: 3 of 7"));
    assert_eq!(Evaluated::of(None, &rows, json!({})).score("macro_f1"), Some(0.0));
}

#[test]
fn tasks_are_read_in_the_blocks_of_the_training() {
    let (_learned, learned) = file("book.txt", "The ship left.\n");
    let (_tasks, tasks) = file("tasks.txt", &"The sea is calm.\n".repeat(9));
    let losses = [1, 2].map(|edition| {
        let keys = json!({
            "sample_by": "document", "packing": true, "packing_strategy": "bfd_split",
            "max_length": 24, "max_steps": 1, "eval_steps": 1, "defaults_edition": edition,
        });
        let mut run = learning_an_answer(&learned, &tasks, keys);
        run.order.data.held_out = vec![tasks.clone()];
        let last = run.steps().remove(0);
        (last.extra["eval_tasks_loss"] - last.extra["eval_loss"]).abs()
    });
    assert!(losses[0] > 1e-4 && losses[1] < 1e-4, "{losses:?}");
}

#[test]
fn a_long_expected_answer_raises_the_limit_of_its_row() {
    let long = "No, ".repeat(12);
    let rows = ["Yes", "No", "Yes", "No"].map(taught);
    let rows = [&rows[..], &[json!({"instruction": "Wet?", "output": long.repeat(3)})]].concat();
    let found = Evaluated::of(None, &rows, json!({"limit_follows_answers": true}));
    assert!(!found.notes.contains("count as wrong") && found.read("score_marks.json").is_empty());
    let answers = found.read("answers.jsonl");
    assert!(answers[0]["token_limit"].is_null() && answers[4]["token_limit"].as_u64() > Some(24));
    assert!(answers[0]["tokens"].as_u64() <= Some(12) && answers[4]["tokens"].as_u64() > Some(12));
    assert_eq!(found.score("macro_f1"), Some(0.0));

    let essays = [taught(&"No.\n".repeat(12))];
    let found = Evaluated::of(None, &essays, json!({"limit_follows_answers": true}));
    assert!(found.score("loss").is_some() && found.read("answers.jsonl").is_empty());
}

#[test]
fn a_short_answer_among_essays_starts_no_generation_unless_the_limit_is_fixed() {
    let rows = [taught("Yes"), taught(&"No.\n".repeat(12)), taught(&"Yes.\n".repeat(12))];
    for follows in [true, false] {
        let found = Evaluated::of(None, &rows, json!({"limit_follows_answers": follows}));
        assert_eq!(found.read("answers.jsonl").is_empty(), follows);
        assert_eq!(found.score("exact_match").is_none(), follows);
    }
}

#[test]
fn a_training_raises_the_limit_unless_a_key_or_its_edition_fixes_it() {
    let rows = lines(&[json!({"question": "Wet?", "answer": "No, ".repeat(40)})]);
    for (limit, edition, is_cut) in [(None, 2, false), (Some(64), 2, true), (None, 1, true)] {
        let keys =
            json!({"eval_max_new_tokens": limit, "defaults_edition": edition, "max_length": 256});
        let notes = preflight(("tasks.jsonl", &rows), keys).unwrap();
        assert_eq!(notes.contains("count as wrong"), is_cut, "{limit:?} {edition}: {notes}");
    }
}

#[test]
fn the_column_of_a_scorer_must_fit_a_training_like_an_expected_answer() {
    let rows = lines(&[json!({"question": "Wet?", "answer": "No", "gold": "No, ".repeat(200)})]);
    for (scorer, is_refused) in [(json!("chrf"), false), (json!({"chrf": "gold"}), true)] {
        let keys = json!({"eval_max_new_tokens": null, "max_length": 128, "scorers": [scorer]});
        let refusal = preflight(("tasks.jsonl", &rows), keys).err();
        assert_eq!(
            refusal.map(|it| it.contains("exceed `max_length`")),
            is_refused.then_some(true)
        );
    }
}

#[test]
fn a_model_and_its_base_are_scored_without_the_trained_rows() {
    let (_learned, learned) = file("rows.jsonl", &lines(&[taught("Yes")]));
    let run = learning_an_answer(&learned, &learned, json!({}));
    run.steps();
    let rows = [taught("Yes"), json!({"instruction": "Wet?", "output": "No"})];
    let found = Evaluated::of(Some(&run.order.out), &rows, json!({}));
    found.says(
        "1 of 2 evaluated rows also occur in the training rows, by their prompts, and are left",
    );
    assert_eq!(found.score("exact_match"), Some(0.0));
    assert_eq!(["answers.jsonl", "base_answers.jsonl"].map(|it| found.read(it).len()), [1, 1]);
    assert_eq!(found.read("score_marks.json"), [json!({"result": "without 1 trained row"})]);
    assert_eq!(found.read("trained_rows.json")[0]["left_out"]["rows"], 1);

    let kept = Evaluated::of(Some(&run.order.out), &rows, json!({"keep_trained_rows": true}));
    assert_eq!(kept.score("exact_match"), Some(0.5));
    let all = Evaluated::of(Some(&run.order.out), &rows[..1], json!({}));
    assert_eq!(all.read("trained_rows.json"), [json!("all")]);
}

#[test]
fn blocks_change_the_loss_only_if_a_text_has_more_tokens() {
    let text = "the the the the the the the the the the";
    let loss = |options| Evaluated::of(None, &[json!({"text": text})], options).score("loss");
    assert_eq!(loss(json!({"block_tokens": text.len() - 1})), loss(json!({})));
    assert_ne!(loss(json!({"block_tokens": 4})), loss(json!({})));
}

#[test]
fn a_run_that_resumes_earlier_scores_says_so() {
    let (_rows, rows) = file("rows.jsonl", &lines(&[taught("Yes"), taught(&"No, ".repeat(12))]));
    let mut run = learning_an_answer(&rows, &rows, json!({"max_steps": 2, "eval_steps": 1}));
    run.run_until(Some(1)).0.unwrap_err();
    run.order.resume_from = Some(run.order.out.clone());
    // A checkpoint of an earlier version lacks the record.
    let folder = run.order.out.join("checkpoint-1");
    let mut manifest: Value =
        fs::read_to_string(folder.join("manifest.json")).unwrap().parse().unwrap();
    manifest["files"].as_array_mut().unwrap().retain(|file| file["name"] != "score_rules.json");
    fs::write(folder.join("manifest.json"), manifest.to_string()).unwrap();
    fs::remove_file(folder.join("score_rules.json")).unwrap();
    let mut log = Notes::default();
    train(&run.order, &mut log).unwrap();
    assert!(log.0.contains("from before the corrections of version 0.8.0"), "{}", log.0);
}

#[test]
fn the_likeliest_class_can_be_one_that_another_begins() {
    let (_learned, learned) = file("rows.jsonl", &lines(&[taught("Yes sir")]));
    let run = learning_an_answer(&learned, &learned, json!({}));
    run.steps();
    for (other, rules) in
        [("Yes", r#"{"corrections":["rendered_choices"]}"#), ("No", NO_CORRECTIONS)]
    {
        let rows = ["Yes sir", "Yes sir", "Yes sir", other].map(taught);
        let found = Evaluated::of(Some(&run.order.out), &rows, json!({"likeliest_class": true}));
        assert_eq!(["exact_match", "acc"].map(|it| found.score(it)), [Some(0.75); 2], "{other}");
        assert_eq!(found.rules(), rules);
    }
}

#[test]
fn answers_that_a_stop_text_spoils_are_counted() {
    let rows = ["a", "b;c"].map(|answer| json!({"question": "Calm?", "answer": answer}));
    let whole = Evaluated::of(None, &rows, json!({}));
    assert!(whole.read("score_marks.json").is_empty() && !whole.notes.contains("stop text"));
    let said = whole.read("answers.jsonl")[0]["answer"].as_str().unwrap().to_owned();

    let emptied = Evaluated::of(None, &rows, json!({"stop": [said.trim().chars().next()]}));
    emptied.says("warning: answers that are empty, because they begin with the stop text: 2 of 2");
    assert_eq!(emptied.read("answers.jsonl")[0]["spoiled"], json!(["emptied_by_stop"]));

    let cut = Evaluated::of(None, &rows, json!({"stop": [";c"]}));
    cut.says("because the expected one contains the stop text: 1 of 2");
    assert_eq!(
        cut.read("score_marks.json"),
        [json!({"result": "the stop text spoils 1 of 2 rows"})]
    );
}

#[test]
fn examples_are_written_as_in_training_and_their_empty_line_cuts_no_right_answer() {
    let options = |style: &str, template: &str| {
        let prompting = json!({"style": style, "prompt_template": "{{ text }}:", "completion_template": template});
        json!({"prompting": prompting, "fewshot_rows": [{"text": "Rain", "tags": "b,a"}]})
    };
    let rows = [json!({"text": "Sand", "tags": "c\n\nd"})];
    for (style, template, example, is_corrected) in [
        ("plain", " {{ tags | labels }}", "Rain: a, b\n\nSand:", true),
        ("plain", "{{ tags }}", "Rain:b,a\n\nSand:", false),
        ("chat", " {{ tags }}", "assistant\n b,a<|im_end|>", true),
    ] {
        let mut stopped = options(style, template);
        stopped["stop"] = json!(["Rain"]);
        let found = Evaluated::of(None, &rows, stopped);
        let prompt = found.read("answers.jsonl")[0]["prompt"].as_str().unwrap().to_owned();
        assert!(prompt.contains(example), "{prompt:?}");
        assert_eq!(found.rules().contains("rendered_examples"), is_corrected, "{template}");

        let (out, data) = file("rows.jsonl", &lines(&rows));
        let order = EvalOrder {
            out: out.path().join("out"),
            ..eval_order(fixture("models/tiny-llama"), data)
        };
        let unstopped = serde_json::from_value(options(style, template)).unwrap();
        let ended = evaluate_with(&order, &unstopped, &mut Notes::default());
        let is_refused = ended.is_err_and(|it| it.to_string().contains("has an empty line"));
        assert_eq!(is_refused, style == "plain", "{template}");
    }
}

#[test]
fn short_rows_that_share_a_pass_have_the_loss_of_their_own_passes() {
    let loss = |texts: [&str; 5]| {
        let rows = texts.map(|text| json!({"text": text}));
        Evaluated::of(None, &rows, json!({})).score("loss").unwrap()
    };
    let (first, second) = ("the sea is calm. ".repeat(9), "we sail at dawn. ".repeat(9));
    // A long row leaves no room for a neighbour in its pass.
    let apart = loss(["the sea", &first, "the sail", &second, "a ship"]);
    let together = loss([&first, &second, "the sea", "the sail", "a ship"]);
    assert!((together - apart).abs() < 1e-5, "{together} {apart}");
}
