//! `fleetune eval` and `fleetune data check` on files of every row format.

use std::collections::BTreeMap;
use std::path::Path;

use fleetune_data::sets::preview::measure_rows;
use fleetune_model::generate::Generator;
use fleetune_shared::recipe::Prompting;
use fleetune_shared::{Device, EvalOrder, TrainerEvent};
use fleetune_train::Observer;
use fleetune_train::tasks::{Candidate, EvalOptions, Evaluator, TaskSet};
use serde_json::{Value, json};

use crate::{Scenario, fixture};

pub(crate) fn file(name: &str, text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    std::fs::write(&path, text).unwrap();
    (folder, path)
}

/// Measures the order's base, or an `adapter` of it.
fn evaluate(
    order: &EvalOrder,
    adapter: Option<&Path>,
) -> fleetune_train::Result<fleetune_train::tasks::Report> {
    let options = EvalOptions::default();
    let candidate = Candidate::read_all(order, &options, &[adapter.map(Into::into)])?.remove(0);
    let lines = std::io::Cursor::new(Vec::new());
    Evaluator::load(order, &options)?.measure(
        candidate,
        lines,
        &mut Notes::default(),
        &mut |_, _| {},
    )
}

fn measure(name: &str, text: &str) -> Result<BTreeMap<String, f64>, String> {
    let (_folder, path) = file(name, text);
    let order = EvalOrder { max_new_tokens: 2, ..eval_order(fixture("models/tiny-llama"), path) };
    let report = evaluate(&order, None).map_err(|error| error.to_string())?;
    Ok(report.values.into_iter().collect())
}

fn loss(rows: &[Value]) -> f64 {
    let text: String = rows.iter().map(|row| format!("{row}\n")).collect();
    measure("rows.jsonl", &text).unwrap()["loss"]
}

#[test]
fn the_loss_of_a_row_is_that_of_the_first_step_of_training() {
    let turn = |role: &str, content: &str| json!({"role": role, "content": content});
    let (ask, yes) = (turn("user", "Calm?"), turn("assistant", "Yes, it is."));
    for row in [
        json!({"messages": [ask, yes]}),
        json!({"conversations": [{"from": "human", "value": "Calm?"}, {"from": "gpt", "value": "No"}]}),
        json!({"instruction": "Add", "input": "1 and 1", "output": "2"}),
        json!({"prompt": "The sea is", "completion": " calm."}),
        json!({"text": "<|im_start|>user\nCalm?<|im_end|>"}),
        json!({"text": "<|im_start|>user\nCalm?<|im_end|>\n"}),
        json!({"input_ids": [5, 6, 7, 8], "labels": [-100, -100, 7, 8]}),
    ] {
        let (_folder, path) = file("rows.jsonl", &row.to_string());
        let keys = json!({"dataset_format": "auto", "max_steps": 1});
        let trained = Scenario::new(&fixture("models/tiny-llama"), &path, keys).steps()[0].loss;
        let measured = loss(std::slice::from_ref(&row));
        assert!((measured - trained).abs() < 1e-4, "{row}: {measured} and {trained}");
    }
    let wanted = loss(&[json!({"prompt": "The sea is", "completion": " calm."})]);
    let pair = json!({"prompt": "The sea is", "chosen": " calm.", "rejected": " dry."});
    let judged = |text, label| json!({"prompt": "The sea is", "completion": text, "label": label});
    assert_eq!(loss(&[pair]), wanted);
    assert_eq!(loss(&[judged(" dry.", false), judged(" calm.", true)]), wanted);
}

#[test]
fn a_table_holds_tasks_of_every_kind() {
    let twin = r#"{"question": "The sea is", "choices": ["7", "dry", "wet"], "answer": 1}
                  {"question": "2 + 2 = ?", "answer": "4"}
                  {"text": "The sea is calm."}"#;
    let table = "\u{FEFF}Question;Choices;Answer;Text\r\nThe sea is;[7, 'dry', 'wet'];1;\r\n\
                 2 + 2 = ?;;4;\r\n;;;\r\n;;;The sea is calm.\r\n";
    let measured = measure("twin.jsonl", twin).unwrap();
    assert_eq!(measured.len(), 5);
    assert_eq!(measure("table.csv", table).unwrap(), measured);
    assert_eq!(measure("numbers.jsonl", &twin.replace("\"4\"", "4")).unwrap(), measured);
}

#[test]
fn a_row_with_an_empty_question_is_left_out_and_counted() {
    let (_folder, path) = file("rows.csv", "question,answer\na,b\n,c\nd,e\n");
    let read = TaskSet::preview(&path, &Prompting::default(), &EvalOptions::default()).unwrap();
    assert!(read.notes()[0].starts_with("rows with an empty prompt are left out: 1"));
    assert_eq!(evaluate(&eval_order(fixture("models/tiny-llama"), path), None).unwrap().rows, 2);
    let error = measure("rows.csv", "question,answer\na,b\n,c\n,e\n").unwrap_err();
    assert!(error.contains("line 3: the prompt is empty in 2 of 3 rows"), "{error}");
}

#[test]
#[ignore = "slow"]
fn rows_that_cannot_be_measured_are_refused() {
    let long = "word ".repeat(1 << 20);
    for (row, expected) in [
        (json!({"body": "a"}), "line 1: columns are `body`, expected `text` or `question`"),
        (json!({"input_ids": [5]}), "nothing to measure"),
        (json!({"text": long}), "a text of 5242880 bytes, the model's context is"),
        (json!({"question": long, "answer": "a"}), "a text of 5242880 bytes"),
        (json!({"prompt": "a", "completion": long}), "tokens or more, the model's context is"),
    ] {
        let error = measure("rows.jsonl", &row.to_string()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_check_reports_each_problem_once_and_goes_on() {
    let model = fixture("models/tiny-llama");
    let spec = Generator::load(&model, None).unwrap().spec().clone();
    let check = |name: &str, text: &str| {
        let (_folder, path) = file(name, text);
        let run = Scenario::new(&model, &path, json!({"dataset_format": "auto"}));
        let checked = measure_rows(&run.order, &spec, 1000, &[]).unwrap().check;
        (checked.stats.rows, checked.problems.len())
    };
    let good = "{\"text\": \"a b\"}\n";
    assert_eq!(check("a.jsonl", &format!("{good}no JSON\n{good}[1]\n{good}")), (3, 2));
    assert_eq!(check("a.jsonl", &format!("{good}{}", "no JSON\n".repeat(50))), (1, 21));
    assert_eq!(check("a.jsonl", r#"{"text": 1}"#), (0, 1));
    assert_eq!(check("a.csv", "text\na,b\nc d\n"), (1, 1));
    assert_eq!(check("a.csv", "question,answer\na,b\nc,d\n"), (0, 1));
}

/// Returns a run that learns one answer, and measures the tasks in `path` after steps 20 and 40.
pub(crate) fn learning_an_answer(rows: &Path, tasks: &Path, more: Value) -> Scenario {
    let mut keys = json!({
        "dataset_format": "auto", "eval_dataset": "rows.jsonl", "eval_tasks": "tasks.jsonl",
        "eval_max_new_tokens": 12, "eval_steps": 20, "max_steps": 40, "max_length": 96,
        "learning_rate": 1e-2, "lora_dropout": 0.1, "modules_to_save": ["lm_head"],
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let mut run = Scenario::new(&fixture("models/tiny-llama"), rows, keys);
    (run.order.data.held_out, run.order.data.tasks) = (vec![rows.into()], Some(tasks.into()));
    run
}

/// Returns a run of two steps that answers `count` different questions before the first and after the last.
pub(crate) fn answering(count: usize, more: &Value) -> Scenario {
    let mut keys = json!({
        "max_steps": 2, "eval_max_new_tokens": 3, "lora_dropout": 0, "modules_to_save": null,
        "dtype": "float32", "per_device_train_batch_size": 1,
    });
    keys.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let out = tempfile::tempdir().unwrap();
    let [rows, tasks] = ["rows.jsonl", "tasks.jsonl"].map(|name| out.path().join(name));
    let task = |n| json!({"question": format!("{n} + 1?"), "answer": "2"}).to_string();
    std::fs::write(&rows, CALM).unwrap();
    std::fs::write(&tasks, Vec::from_iter((0..count).map(task)).join("\n")).unwrap();
    let mut order = learning_an_answer(&rows, &tasks, keys).order;
    order.out = out.path().join("out");
    Scenario { out, order }
}

/// Runs with a `cache`. Returns whether that had the base's answers, and those answers.
fn base_answers(keys: &Value, cache: Option<&Path>) -> (bool, Vec<u8>) {
    let mut scenario = answering(3, keys);
    scenario.order.data.cache = cache.map(Into::into);
    let (summary, watch) = scenario.run();
    summary.unwrap();
    let is_cached = watch.logged("3 answers before the first step are from the cache");
    (is_cached, scenario.bytes("base_answers.jsonl"))
}

#[test]
fn a_later_trial_takes_the_answers_of_the_base_from_the_cache() {
    let cache = tempfile::tempdir().unwrap();
    let (is_cached, answers) = base_answers(&json!({}), Some(cache.path()));
    assert!(!is_cached && !answers.is_empty());
    let other = json!({"learning_rate": 1e-3, "r": 2, "seed": 7, "per_device_train_batch_size": 2});
    assert_eq!(base_answers(&other, Some(cache.path())), (true, answers));
}

#[test]
#[ignore = "slow"]
fn runs_that_can_answer_differently_share_no_answers() {
    let cache = tempfile::tempdir().unwrap();
    for keys in [
        json!({}),
        json!({"eval_max_new_tokens": 4}),
        json!({"system_prompt": "S"}),
        json!({"dtype": "bfloat16"}),
        json!({"use_dora": true}),
        json!({"init_lora_weights": false}),
        json!({"init_lora_weights": false, "seed": 7}),
        json!({"eval_do_sample": true}),
        json!({"eval_do_sample": true, "seed": 7}),
    ] {
        let expected = base_answers(&keys, None).1;
        for is_cached in [false, true] {
            let found = base_answers(&keys, Some(cache.path()));
            assert_eq!(found, (is_cached, expected.clone()), "{keys}");
        }
    }
}

const CALM: &str = r#"{"messages": [{"role": "user", "content": "Calm?"}, {"role": "assistant", "content": "Yes"}]}"#;

#[test]
fn rendered_text_has_the_same_loss_as_held_out_rows_and_as_tasks() {
    let text = r#"{"text": "<|im_start|>user\nCalm?<|im_end|>"}
                  {"text": "<|im_start|>assistant\nYes<|im_end|>\n"}"#;
    let (_folder, rows) = file("rows.jsonl", text);
    let run = learning_an_answer(&rows, &rows, json!({"max_steps": 2, "eval_steps": 2}));
    let last = run.steps().remove(1);
    assert!((last.extra["eval_loss"] - last.extra["eval_tasks_loss"]).abs() < 1e-5, "{last:?}");
}

#[test]
fn tasks_in_training_give_the_values_of_the_eval_command() {
    let text = r#"{"question": "Calm?", "answer": "Yes"}
                  {"question": "Calm?", "answer": "No"}
                  {"question": "The sea is", "choices": ["7", "dry", "wet"], "answer": 1}
                  {"question": "Is the sea very calm today?", "pattern": "."}
                  {"text": "The sea is calm."}"#;
    let ((_rows, rows), (_tasks, tasks)) = (file("rows.jsonl", CALM), file("tasks.jsonl", text));
    let keys = json!({
        "metric_for_best_model": "exact_match", "per_device_eval_batch_size": 2,
        "load_best_model_at_end": false,
    });
    let run = learning_an_answer(&rows, &tasks, keys);
    let steps = run.steps();
    let order = eval_order(run.order.model.clone(), tasks.clone());
    let report = evaluate(&order, Some(&run.order.out)).unwrap();
    let expected: BTreeMap<_, _> = report.values.into_iter().collect();
    // Both leave out the trained question.
    assert_eq!(expected["exact_match"], 1.0);
    for (name, own) in fleetune_shared::recipe::TASK_METRICS {
        assert!((steps[39].extra[name] - expected[own]).abs() < 1e-5, "{name}: {:?}", steps[39]);
    }
    // Measuring changes no weight.
    let plain =
        json!({"eval_tasks": null, "eval_max_new_tokens": null, "load_best_model_at_end": false});
    let plain = learning_an_answer(&rows, &tasks, plain);
    assert_eq!(plain.steps()[39].loss, steps[39].loss);
    assert_eq!(plain.bytes("adapter_model.safetensors"), run.bytes("adapter_model.safetensors"));
}

#[test]
fn a_result_shortens_long_prompts_and_leaves_out_what_stays_too_long() {
    let long = "word ".repeat(600);
    let row = |question: &str, answer: &str| json!({"instruction": question, "output": answer});
    let text = json!([row(&long, "Yes"), row("Calm?", "No")]).to_string();
    let (_rows, rows) = file("rows.json", &text);
    let keys =
        json!({"max_steps": 1, "eval_steps": 1, "system_prompt": "S", "shorten_prompts_to": 80});
    let run = learning_an_answer(&rows, &rows, keys);
    assert!(run.steps()[0].extra.contains_key("eval_exact_match"));

    let model = Generator::load(&run.order.model, Some(&run.order.out)).unwrap();
    let format = model.codec().format();
    assert_eq!(format.prompting().layout.shorten_prompts_to, Some(80));
    let reader = fleetune_data::RowReader::of(format).unwrap();
    let question = reader.question(row(&long, "Yes").as_object().unwrap()).unwrap();
    assert!((70..=80).contains(&model.codec().prompt(question, None).unwrap().len()));

    let text = json!({"text": long}).to_string();
    let (_tasks, tasks) = file("tasks.jsonl", &text);
    let order = eval_order(run.order.model.clone(), tasks);
    assert!(evaluate(&order, Some(&run.order.out)).unwrap().values.is_empty());
    assert!(measure("tasks.jsonl", &text).unwrap_err().contains("`eval --block-tokens COUNT`"));
    let asked = row(&long, "Yes").to_string();
    assert!(measure("tasks.jsonl", &asked).unwrap_err().contains("set `shorten_prompts_to`"));
}

#[test]
fn unusable_tasks_are_refused_before_the_first_step() {
    let (_rows, rows) = file("rows.jsonl", CALM);
    for (text, keys, part) in [
        (r#"{"question": "Calm?"}"#, json!({}), "line 1: a question without `answer`"),
        (
            r#"{"text": "Calm."}"#,
            json!({"metric_for_best_model": "acc"}),
            "give `eval_tasks_loss`, but not `eval_acc`",
        ),
        (CALM, json!({"metric_for_best_model": "macro_f1"}), "`eval_macro_f1` needs labels"),
        (
            r#"{"question": "Calm?", "answer": "Yes"}"#,
            json!({"eval_max_new_tokens": 96}),
            "lower `eval_max_new_tokens`",
        ),
    ] {
        let (_tasks, tasks) = file("tasks.jsonl", text);
        let refusal = learning_an_answer(&rows, &tasks, keys).refusal();
        assert!(refusal.contains(part), "{refusal}");
    }
}

#[derive(Default)]
pub(crate) struct Notes(pub(crate) String);

impl Observer for Notes {
    fn event(&mut self, event: TrainerEvent) {
        if let TrainerEvent::Log { message } = event {
            self.0 += &(message + "\n");
        }
    }
}

/// Metrics of a model, and the JSON lines of its answers.
struct Report {
    values: Vec<(String, f64)>,
    lines: String,
}

pub(crate) fn eval_order(model: std::path::PathBuf, data: std::path::PathBuf) -> EvalOrder {
    EvalOrder {
        model,
        adapter: None,
        data,
        max_new_tokens: 12,
        out: Default::default(),
        device: Device::Cpu,
        quantization: None,
        memory_bytes_limit: None,
    }
}

#[test]
fn an_evaluation_reports_missing_scores_and_changed_rows() {
    let (_folder, data) = file("tasks.jsonl", "");
    let (order, options) = (eval_order(fixture("models/tiny-llama"), data), EvalOptions::default());
    let mut evaluator = Evaluator::load(&order, &options).unwrap();
    let lines = || std::io::Cursor::new(Vec::new());
    let mut measure = |first_read: &str, later: &str| {
        std::fs::write(&order.data, first_read).unwrap();
        let candidate = Candidate::read_all(&order, &options, &[None]).unwrap().remove(0);
        std::fs::write(&order.data, later).unwrap();
        let mut notes = Notes::default();
        (evaluator.measure(candidate, lines(), &mut notes, &mut |_, _| {}), notes.0)
    };
    let (open, graded) = (r#"{"question": "a"}"#, r#"{"question": "a", "answer": "b"}"#);
    let (report, notes) = measure(open, open);
    assert!(report.unwrap().values.is_empty() && notes.contains("warning: no scores"), "{notes}");
    let (report, notes) = measure(graded, graded);
    assert!(!notes.contains("no scores"), "{notes}");

    let changed = "tasks.jsonl: changed during the evaluation";
    let error = measure(graded, &graded.replace('b', "c")).0.unwrap_err();
    assert!(error.to_string().contains(changed), "{error}");
    let mut notes = Notes::default();
    let base = evaluator.measure_base(&report.unwrap(), lines(), &mut notes, &mut |_, _| {});
    assert!(base.unwrap().is_none() && notes.0.contains(changed), "{}", notes.0);
}

/// Returns the reports of the base and of a run's result on the rows of `text`, and all notes.
fn reports(run: &Scenario, text: &str) -> (Vec<Report>, String) {
    let (_folder, data) = file("tasks.jsonl", text);
    let order = eval_order(run.order.model.clone(), data);
    let options: EvalOptions = serde_json::from_value(json!({"keep_trained_rows": true})).unwrap();
    let mut notes = Notes::default();
    let candidates = Candidate::read_all(&order, &options, &[None, Some(run.order.out.clone())]);
    let mut evaluator = Evaluator::load(&order, &options).unwrap();
    let measure = |candidate| {
        let mut lines = std::io::Cursor::new(Vec::new());
        let report = evaluator.measure(candidate, &mut lines, &mut notes, &mut |_, _| {}).unwrap();
        Report { values: report.values, lines: String::from_utf8(lines.into_inner()).unwrap() }
    };
    (candidates.unwrap().into_iter().map(measure).collect(), notes.0)
}

fn answer(report: &Report, at: usize) -> Value {
    serde_json::from_str(report.lines.lines().nth(at).unwrap()).unwrap()
}

fn metric(report: &Report, name: &str) -> Option<f64> {
    report.values.iter().find(|it| it.0 == name).map(|it| it.1)
}

#[test]
#[ignore = "slow"]
fn a_classifier_is_measured_on_rows_like_those_of_its_training() {
    let row = r#"{"text": "Calm?", "category": "Yes"}"#;
    let (_rows, rows) = file("rows.jsonl", row);
    // The limit of an answer exceeds `max_length`, which the row itself fits.
    let keys = json!({
        "dataset_columns": {"instruction": "text", "output": "category"}, "system_prompt": "Sort.",
        "metric_for_best_model": "exact_match", "eval_max_new_tokens": 96,
    });
    let run = learning_an_answer(&rows, &rows, keys);
    let last = run.steps().pop().unwrap();
    assert_eq!(last.extra["eval_exact_match"], 1.0);
    let (found, _) = reports(&run, row);
    for loss in [last.extra["eval_tasks_loss"], metric(&found[1], "loss").unwrap()] {
        assert!((loss - last.extra["eval_loss"]).abs() < 1e-5, "{loss} {last:?}");
    }
    let [base, trained] = [0, 1].map(|at| answer(&found[at], 0));
    assert!(base["correct"] == false && trained["correct"] == true, "{base} {trained}");
    assert!(trained["prompt"].as_str().unwrap().contains("Sort.") && trained["expected"] == "Yes");
    assert_eq!(base["prompt_token_ids"], trained["prompt_token_ids"]);

    let long = json!({"text": "Calm?", "category": "No, ".repeat(12)});
    let (found, notes) = reports(&run, &format!("{long}\n{row}"));
    assert_eq!((metric(&found[1], "exact_match"), found[1].lines.lines().count()), (Some(0.5), 2));
    assert!(notes.contains("count as wrong: 1 of 2"), "{notes}");

    let question =
        json!({"question": "Calm?", "context": "At sea.", "answer": "No", "id": 7, "url": "a"});
    let (found, notes) = reports(&run, &format!("{row}\n{question}"));
    assert_eq!(metric(&found[1], "exact_match"), Some(0.0));
    assert_eq!(answer(&found[1], 0)["question"], "Calm?\nAt sea.");
    assert!(
        notes.contains("only for the loss: 1") && notes.contains("any prompt: `url`"),
        "{notes}"
    );

    // More questions than a batch holds get the answers that they get alone.
    let ask = |at: usize| format!("{}\n", json!({"question": format!("{at}?").repeat(1 + at % 5)}));
    let (together, _) = reports(&run, &(0..40).map(ask).collect::<String>());
    for at in [3, 39] {
        assert_eq!(
            answer(&reports(&run, &ask(at)).0[0], 0)["raw"],
            answer(&together[0], at)["raw"]
        );
    }
}

#[test]
fn a_result_of_rewards_is_asked_as_its_rollouts_were() {
    let plain = json!({"question": "Calm?", "context": "At sea.", "answer": "No"}).to_string();
    let (_rows, rows) = file("rows.jsonl", &plain);
    let keys = json!({
        "task": "grpo", "dataset_format": "auto", "rewards": ["exact_match"], "max_steps": 1,
        "num_generations": 2, "per_device_train_batch_size": 2, "max_completion_length": 2,
        // Later editions keep `context` from a question only by a `prompt_template`.
        "defaults_edition": 1,
    });
    let run = Scenario::new(&fixture("models/tiny-llama"), &rows, keys);
    run.steps();
    let begun = json!({"prompt": [{"role": "user", "content": "Calm?"}, {"role": "assistant", "content": "It is"}]});
    let (found, notes) = reports(&run, &format!("{plain}\n{begun}"));
    assert!(answer(&found[1], 0)["question"] == "Calm?" && notes.contains("`context`"), "{notes}");
    assert!(answer(&found[1], 1)["prompt"].as_str().unwrap().ends_with("assistant\nIt is"));
}

#[test]
#[ignore = "slow"]
fn a_result_keeps_the_answers_of_its_own_weights_and_of_its_base() {
    let labelled = |it| format!("{}\n", json!({"question": "Calm now?", "answer": it}));
    let choice = json!({"question": "The sea is", "choices": ["dry", "wet"], "answer": 1});
    let text = ["Yes", "Yes", "Yes", "No"].map(labelled).concat() + &choice.to_string();
    let ((_rows, rows), (_tasks, tasks)) = (file("rows.jsonl", CALM), file("tasks.jsonl", &text));
    // The worst weights are kept, which are those of an early step.
    let keys = json!({
        "eval_steps": 2, "max_steps": 5, "load_best_model_at_end": true, "greater_is_better": true,
    });
    let whole = learning_an_answer(&rows, &tasks, keys.clone());
    let steps = whole.steps();
    let (found, _) = reports(&whole, &text);
    let files = ["base_answers.jsonl", "eval_answers.jsonl"];
    for (name, report) in files.into_iter().zip(&found) {
        let kept = String::from_utf8(whole.bytes(name)).unwrap();
        let kept = Vec::from_iter(kept.lines().map(|it| it.parse::<Value>().unwrap()));
        assert_eq!(kept[..4], [0, 1, 2, 3].map(|at| answer(report, at)), "{name}");
        let likelihood = |of: &Value| of["log_likelihoods"][0].as_f64().unwrap();
        assert!((likelihood(&kept[4]) - likelihood(&answer(report, 4))).abs() < 1e-3, "{name}");
        assert!(kept[4]["expected"] == "wet" && kept[4]["correct"] == (kept[4]["answer"] == "wet"));
    }
    assert_eq!(Some(steps[0].extra["initial_eval_macro_f1"]), metric(&found[0], "macro_f1"));
    assert_eq!(Some(steps[1].extra["eval_macro_f1"]), metric(&found[1], "macro_f1"));
    for stop in [1, 2, 3, 4] {
        let mut run = learning_an_answer(&rows, &tasks, keys.clone());
        run.run_until(Some(stop)).0.unwrap_err();
        assert_eq!(run.has(&format!("checkpoint-{stop}/eval_answers.jsonl")), stop % 2 == 0);
        assert_eq!(run.has(&format!("checkpoint-{stop}/best-2.eval_answers.jsonl")), stop > 2);
        run.order.resume_from = Some(run.order.out.clone());
        run.steps();
        assert_eq!(files.map(|it| run.bytes(it)), files.map(|it| whole.bytes(it)), "{stop}");
    }
}

#[test]
#[ignore = "slow"]
fn a_resumed_run_answers_the_same_sample_of_held_out_rows() {
    let row = |n: usize| {
        let label = ["Yes", "No"][n / 8];
        format!("{}\n", json!({"instruction": format!("{n}?"), "output": label}))
    };
    let (_rows, rows) = file("rows.jsonl", &(0..16).map(row).collect::<String>());
    for (key, held_out) in [("test_split_size", None), ("max_eval_samples", Some("rows.jsonl"))] {
        let scenario = || {
            let keys = json!({
                key: 4, "dataset_format": "auto", "max_length": 96, "max_steps": 4,
                "eval_dataset": held_out, "stratify_by_column": "output", "eval_steps": 2,
                "predict_with_generate": true, "eval_max_new_tokens": 8, "learning_rate": 1e-2,
                "metric_for_best_model": "macro_f1", "load_best_model_at_end": true,
            });
            let mut run = Scenario::new(&fixture("models/tiny-llama"), &rows, keys);
            run.order.data.held_out.extend(held_out.map(|_| rows.clone()));
            run
        };
        let whole = scenario();
        let last = whole.steps().pop().unwrap();
        let answers = String::from_utf8(whole.bytes("eval_answers.jsonl")).unwrap();
        let expecting = |label| answers.matches(&format!("\"expected\":\"{label}\"")).count();
        assert_eq!(["Yes", "No"].map(expecting), [2, 2], "{key}");
        for stop in [1, 2, 3] {
            let mut run = scenario();
            run.run_until(Some(stop)).0.unwrap_err();
            run.order.resume_from = Some(run.order.out.clone());
            assert_eq!(run.steps().pop().unwrap().extra["eval_loss"], last.extra["eval_loss"]);
            for name in ["base_answers.jsonl", "eval_answers.jsonl", "adapter_model.safetensors"] {
                assert!(run.bytes(name) == whole.bytes(name), "{key}, step {stop}: {name}");
            }
        }
    }
}
