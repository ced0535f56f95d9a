//! Scorers that compare texts, in `fleetune eval`.

use std::io::Cursor;
use std::path::{Path, PathBuf};

use fleetune_compute::Result;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::recipe::validate::scorers::ScorerList;
use fleetune_shared::{Device, EvalOrder};
use fleetune_train::tasks::options::{set_encoders, set_scorers};
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator, TaskSet};
use serde_json::{Value, json};

use crate::{Scenario, Watch, fixture};

/// Returns the metrics and the saved completions of the demo model, which answers "Snow is white."
/// to each row. Up to three rows have these cells as `answer`, and different prompts.
fn evaluated(answers: &[Value], scorers: &[Value]) -> Result<(Value, Vec<Value>)> {
    let questions = ["what colour is snow?", "What colour is snow?", "Which colour is snow?"];
    let row = |(it, question): (&Value, &str)| json!({"question": question, "answer": it, "gold": "Icy."});
    evaluated_rows(&Vec::from_iter(answers.iter().zip(questions).map(row)), scorers)
}

fn written(folder: &Path, rows: &[Value]) -> PathBuf {
    let path = folder.join("rows.jsonl");
    std::fs::write(&path, Vec::from_iter(rows.iter().map(Value::to_string)).join("\n")).unwrap();
    path
}

fn evaluated_rows(rows: &[Value], scorers: &[Value]) -> Result<(Value, Vec<Value>)> {
    evaluated_with(EvalOptions::default(), rows, scorers)
}

fn evaluated_with(
    mut options: EvalOptions,
    rows: &[Value],
    scorers: &[Value],
) -> Result<(Value, Vec<Value>)> {
    let folder = tempfile::tempdir().unwrap();
    let data = written(folder.path(), rows);
    let order = EvalOrder {
        model: fixture("../../cli/assets/demo/model"),
        adapter: None,
        data,
        max_new_tokens: 16,
        out: PathBuf::new(),
        device: Device::Cpu,
        quantization: None,
        memory_bytes_limit: None,
    };
    let entries = scorers.to_vec();
    set_scorers(&mut options, ScorerList::read(entries).unwrap());
    let candidate = Candidate::read_all(&order, &options, &[None])?.remove(0);
    let mut evaluator = Evaluator::load(&order, &options)?;
    let mut saved = Cursor::new(Vec::new());
    let report = evaluator.measure(candidate, &mut saved, &mut Watch::default(), &mut |_, _| {})?;
    let saved = String::from_utf8(saved.into_inner()).unwrap();
    let lines = saved.lines().map(|line| line.parse().unwrap()).collect();
    Ok((report.values.into_iter().collect(), lines))
}

#[test]
fn the_references_of_a_column_are_saved() {
    let scorers = [json!("chrf"), json!({"rougeL": {"column": "gold"}})];
    let (_, lines) = evaluated(&[json!("White."), json!("Icy.")], &scorers).unwrap();
    assert_eq!(lines[0]["references"], json!({"rougeL": ["Icy."]}));
    assert!(lines[1]["expected"] == "Icy." && lines[1].get("references").is_none());
}

#[test]
fn bleu_is_that_of_the_corpus_and_rouge_a_mean() {
    let answers = [
        json!(["It is cold.", "Snow is white."]),
        json!("Snow is very cold and white."),
        json!(""),
    ];
    let (values, lines) = evaluated(&answers, &[json!("bleu"), json!("rougeL")]).unwrap();
    let is = |found: &Value, expected: f64| (found.as_f64().unwrap() - expected).abs() < 1e-6;
    // `corpus_bleu` and `sentence_bleu` of sacreBLEU 2.6. The mean of the rows would be 60.7.
    assert!(is(&values["bleu"], 46.4332690), "{values}");
    assert!(is(&lines[0]["scores"]["bleu"], 100.0) && is(&lines[1]["scores"]["bleu"], 21.3415682));
    assert!(is(&values["rougeL"], (1.0 + 2.0 / 3.0) / 2.0), "{values}");
    assert_eq!(lines[1]["score_counts"], json!({"bleu": {"bleu": [4, 7, 4, 2, 0, 0, 4, 3, 2, 1]}}));
    assert_eq!(lines[2]["scores"], json!({"bleu": null, "rougeL": null}));
    assert!(lines[2].get("score_counts").is_none() && lines[2].get("baselines").is_none());
    // The question shares one of its four words with the reference's six.
    let baselines = &lines[1]["baselines"];
    assert!(is(&baselines["copied_question"]["scores"]["rougeL"], 0.2), "{baselines}");
    assert!(baselines.get("commonest_answer").is_none(), "no answer repeats: {baselines}");
    let repeated = [json!("It is cold."), answers[1].clone(), json!("It is cold.")];
    let (_, lines) = evaluated(&repeated, &[json!("bleu"), json!("rougeL")]).unwrap();
    let baselines = &lines[1]["baselines"];
    assert!(is(&baselines["commonest_answer"]["scores"]["rougeL"], 4.0 / 9.0), "{baselines}");
    assert!(baselines["commonest_answer"]["score_counts"]["bleu"].is_object());

    let error = evaluated(&[json!("")], &[json!("chrf")]).unwrap_err().to_string();
    assert!(error.contains("scorer `chrf` has no reference"), "{error}");
}

#[test]
fn a_long_text_in_the_column_of_a_scorer_raises_the_limit() {
    let (folder, long) = (tempfile::tempdir().unwrap(), "No, ".repeat(90));
    let row = json!({"question": "Wet?", "answer": "No", "gold": long, "nested": {"text": long}});
    let rows = written(folder.path(), &[row]);
    let judge =
        |column: &str| json!({"judge": {"model": "job:1", "rubric": "Right?", "column": column}});
    let exact = json!({"name": "gold_match", "exact_match": {"column": "gold"}});
    let scorers = [json!("chrf"), json!({"chrf": "gold"}), exact, judge("gold"), judge("nested")];
    let is_long = scorers.map(|scorer| {
        let mut options = EvalOptions::default();
        options.limit_follows_answers = true;
        set_scorers(&mut options, ScorerList::read(vec![scorer]).unwrap());
        let tasks = TaskSet::preview(&rows, &Prompting::default(), &options);
        tasks.unwrap().may_expect_more_than(64)
    });
    assert_eq!(is_long, [false, true, true, true, true]);
}

#[test]
fn bleu_takes_the_tokenizer_of_the_script() {
    let rows = [json!({"question": "今天天气很好啊", "answer": "今天天气很好"})];
    let named = |name: &str| json!({"bleu": {"tokenize": name}});
    let [open, chinese, usual] = [json!("bleu"), named("zh"), named("13a")].map(|scorer| {
        let (_, lines) = evaluated_rows(&rows, &[scorer]).unwrap();
        lines[0]["baselines"]["copied_question"]["scores"]["bleu"].as_f64()
    });
    assert!(open == chinese && open > Some(50.0) && usual == Some(0.0), "{open:?} {usual:?}");
}

#[test]
fn references_in_rows_or_in_a_list_score_as_in_sacrebleu_and_rouge_score() {
    let text = std::fs::read_to_string(fixture("several_references.json")).unwrap();
    let peers: Value = text.parse().unwrap();
    let (lists, wanted) = (peers["rows"].as_array().unwrap(), peers["scores"].as_object().unwrap());
    let scorers = Vec::from_iter(wanted.keys().map(|it| json!(it)));
    let mut rows = Vec::new();
    for at in 0..3_usize {
        for row in lists.iter().filter(|it| it["answer"][at].is_string()) {
            rows.push(json!({"question": row["question"], "answer": row["answer"][at]}));
        }
    }
    let (of_lists, _) = evaluated_rows(lists, &scorers).unwrap();
    let (of_rows, lines) = evaluated_rows(&rows, &scorers).unwrap();

    let folder = tempfile::tempdir().unwrap();
    let data = written(folder.path(), &rows);
    let keys = json!({
        "dataset_format": "auto", "eval_dataset": "rows.jsonl", "scorers": scorers, "max_steps": 1,
        "dataset_columns": {"instruction": "question", "output": "answer"},
        "eval_steps": 1, "max_length": 96, "eval_max_new_tokens": 16,
    });
    let mut run = Scenario::new(&fixture("../../cli/assets/demo/model"), &data, keys);
    run.order.data.held_out.push(data);
    let mut judge = crate::scorers::Judge::default();
    fleetune_train::train(&run.order, &mut judge).unwrap();
    for (name, value) in wanted {
        let in_training = json!(judge.steps[0].extra[&format!("initial_eval_{name}")]);
        for found in [&of_lists[name], &of_rows[name], &in_training] {
            let error = found.as_f64().unwrap() - value.as_f64().unwrap();
            assert!(error.abs() < 1e-9, "{name}: {found}, expected {value}");
        }
    }
    assert_eq!((lines.len(), &lines[0]["references"]["bleu"]), (6, &lists[0]["answer"]));
    assert!(lines[5]["answer"] == "Snow is white." && lines[5]["scores"]["bleu"].is_null());
    assert_eq!(lines[5]["joined_scores"], json!(scorers));
    assert!(lines[2].get("joined_scores").is_none());
}

#[test]
fn encoders_score_the_reply_its_prompt_and_its_nearest_reference() {
    let text = std::fs::read(fixture("encoders/expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&text).unwrap();
    let mut options = EvalOptions::default();
    let folders =
        ["distilbert", "sentence"].map(|it| (it.to_owned(), fixture("encoders").join(it)));
    set_encoders(&mut options, folders.into()).unwrap();
    let scorers = [
        json!({"model": "distilbert", "label": "positive"}),
        json!({"model": "distilbert", "label": "positive", "with_prompt": true}),
        json!({"similarity": "sentence"}),
    ];
    let rows = [2_usize, 4, 5]
        .map(|at| json!({"question": "what colour is snow?", "answer": expected["texts"][at]}));
    let (values, _) = evaluated_with(options, &rows, &scorers).unwrap();
    for (name, wanted) in [
        ("model", &expected["distilbert"][0]),
        ("model_2", &expected["distilbert"][1]),
        ("similarity", &expected["sentence"][4]),
    ] {
        let error = values[name].as_f64().unwrap() - wanted.as_f64().unwrap();
        assert!(error.abs() < 1e-5, "{name}: {values}, expected {wanted}");
    }
}

#[test]
fn encoders_are_rewards_and_warn_once_of_cut_texts() {
    let folder = tempfile::tempdir().unwrap();
    let row = json!({"prompt": "what colour is snow?", "answer": "Sand is not snow. ".repeat(9)});
    let keys = json!({
        "task": "grpo", "dataset_format": "auto", "max_steps": 2, "max_length": 64,
        "num_generations": 2, "per_device_train_batch_size": 2, "max_completion_length": 4,
        "rewards": [{"similarity": "b"}, {"model": "a", "label": 0}, {"model": "a", "label": 1}],
    });
    let data = written(folder.path(), &[row]);
    let mut run = Scenario::new(&fixture("../../cli/assets/demo/model"), &data, keys);
    run.order.reward_models = vec![fixture("encoders/roberta"), fixture("encoders/sentence")];
    let mut watch = Watch::default();
    fleetune_train::train(&run.order, &mut watch).unwrap();
    let step = json!(watch.steps()[0]);
    let mean = |name: &str| step[format!("rewards/{name}/mean")].as_f64().unwrap();
    assert!((mean("model") + mean("model_2") - 1.0).abs() < 1e-5, "{step}");
    let warning = "reward `similarity`: texts are cut to the 24 tokens";
    assert_eq!(json!(watch.events).to_string().matches(warning).count(), 1);
}

#[test]
fn a_prompt_is_scored_although_its_first_row_is_left_out() {
    let mut options = EvalOptions::default();
    options.prompting.layout.shorten_prompts_to = Some(80);
    let long = "word ".repeat(300) + "end";
    let rows = [long.as_str(), "Icy.", "Snow is white.", "Icy."]
        .map(|it| json!({"instruction": "What colour is snow?", "output": it}));
    let (values, lines) = evaluated_with(options, &rows, &[json!("rougeL")]).unwrap();
    assert_eq!(values["rougeL"], 1.0);
    let scores = Vec::from_iter(lines.iter().map(|it| &it["scores"]["rougeL"]));
    assert_eq!(json!(scores), json!([1.0, null, null]));
    assert_eq!(lines[0]["references"]["rougeL"], json!([long, "Icy.", "Snow is white."]));
}
