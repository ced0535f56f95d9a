mod baselines;
mod error_rates;
mod tools;

use serde_json::{Value, json};

use super::*;
use crate::TrainSummary;

fn recipe(keys: &str) -> Recipe {
    let held_out = if keys.contains("test_split_size") { "" } else { "test_split_size: 10" };
    Recipe::read(&format!("model_name_or_path: m\ndataset_name: d\n{held_out}\n{keys}")).unwrap()
}

/// Returns an answer as a line, with the keys that every line has.
fn with_keys(answer: &Value, row: u64) -> String {
    let mut line = answer.clone();
    (line["row"], line["answer"]) = (json!(row), answer["raw"].clone());
    line.to_string() + "\n"
}

/// Checks a run whose result is its last step, or its first if it loads the best one. Each step is its loss and its other metrics.
/// Answers to training rows without a question are the lines of `training_answers.jsonl`.
fn check(keys: &str, steps: &[(f64, Value)], answers: &[Value], base: &[Value]) -> ResultCheck {
    let steps = Vec::from_iter((1..).zip(steps).map(|(step, (loss, extra))| {
        let mut all = json!({"step": step, "loss": loss, "grad_norm": 1, "learning_rate": 1,
            "supervised_tokens": 1, "tokens_per_second": 1, "epoch": 1});
        all.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        serde_json::from_value::<StepMetrics>(all).unwrap()
    }));
    let totals = TrainSummary { steps: steps.len() as u64, ..TrainSummary::default() };
    let (of_labels, answers): (Vec<_>, Vec<_>) =
        answers.iter().cloned().partition(|it| it["trained"] == true && it["question"].is_null());
    let mut result = ResultScores::of(&totals, false, None);
    if keys.contains("load_best_model_at_end: true") {
        result.step = 1;
    }
    let lines = |all: &[Value]| -> String {
        all.iter().zip(1..).map(|(it, row)| with_keys(it, row)).collect()
    };
    ResultCheck::of(RunRecords {
        recipe: &recipe(keys),
        result: &result,
        steps: &steps,
        answers: lines(&answers).as_bytes(),
        base_answers: lines(base).as_bytes(),
        training_answers: lines(&of_labels).as_bytes(),
        validation_rows: &[],
    })
}

#[track_caller]
fn assert_warns(found: &ResultCheck, parts: &[&str]) {
    assert_eq!(found.warnings.len(), usize::from(!parts.is_empty()), "{found:?}");
    assert!(parts.iter().all(|it| found.warnings[0].contains(it)), "{found:?}");
}

#[test]
fn a_result_is_compared_with_its_start() {
    let exact = "predict_with_generate: true\nmetric_for_best_model: exact_match";
    let scores = |prefix: &str, exact: f64, loss: f64| json!({format!("{prefix}eval_exact_match"): exact, format!("{prefix}eval_loss"): loss});
    let start = || scores("initial_", 0.5, 3.0);
    for (keys, first, last_loss, last, parts) in [
        ("", start(), 2.0, scores("", 0.0, 2.0), &[][..]),
        (
            "",
            start(),
            9.0,
            scores("", 0.9, 3.5),
            &["eval_loss 3.5000, and 3.0000", "lower `learning_rate`"],
        ),
        ("", start(), 0.1, scores("", 0.9, 3.5), &["overfitted; lower `num_train_epochs`"]),
        (exact, start(), 2.0, scores("", 0.6, 3.5), &[]),
        (exact, start(), 2.0, scores("", 0.4, 2.0), &["eval_exact_match 0.4000"]),
        (exact, start(), 2.0, scores("", 0.5, 9.0), &["eval_loss 9.0000"]),
        ("", start(), 3.0, scores("", 0.5, 2.99), &["barely differs", "raise `learning_rate`"]),
        ("", start(), 3.0, scores("", 0.5, 3.01), &["barely differs", "raise `learning_rate`"]),
        (exact, start(), 3.0, scores("", 0.6, 2.99), &[]),
        ("", json!({}), 110.0, json!({}), &["loss 110.0000, and 3.0000"]),
        ("", json!({}), 5.0, json!({}), &[]),
    ] {
        assert_warns(&check(keys, &[(3.0, first), (last_loss, last)], &[], &[]), parts);
    }
}

#[test]
fn only_a_clearly_better_step_is_missed() {
    for (last, parts) in [(1.05, &[][..]), (1.2, &["step 1", "`load_best_model_at_end: true`"])] {
        let steps = [1.0, last].map(|loss| (1.0, json!({"eval_loss": loss})));
        assert_warns(&check("load_best_model_at_end: false", &steps, &[], &[]), parts);
    }
}

#[test]
fn preferences_must_beat_chance() {
    let (pairs, trained) = ("eval_rewards/accuracies", "rewards/accuracies");
    for (task, rows, metric, value, steps, expected) in [
        ("dpo", 10, pairs, 0.4, 1, "warning"),
        ("dpo", 10, pairs, 0.6, 1, "note"),
        ("dpo", 10, pairs, 0.8, 1, ""),
        ("dpo", 100, pairs, 0.54, 1, "warning"),
        ("dpo", 100, pairs, 0.6, 1, ""),
        ("dpo", 10, trained, 0.4, 20, "warning"),
        ("dpo", 10, trained, 0.4, 5, ""),
        ("reward", 10, "eval_accuracy", 0.3, 1, "warning"),
        ("kto", 10, "eval_rewards/margins", -0.1, 1, "warning"),
        ("kto", 10, "eval_rewards/margins", 0.1, 1, ""),
    ] {
        let keys = format!("task: {task}\ntest_split_size: {rows}");
        let found = check(&keys, &vec![(0.7, json!({metric: value})); steps], &[], &[]);
        assert_warns(&found, if expected == "warning" { &["better than chance"] } else { &[] });
        assert_eq!(found.notes.len(), usize::from(expected == "note"), "{found:?}");
    }
}

#[test]
fn only_the_pairs_of_the_first_epoch_can_end_a_doubt_in_favour() {
    for (epoch, accuracy, counts) in [(1.0, 0.8, (0, 0)), (2.0, 0.8, (0, 1)), (2.0, 0.5, (1, 0))] {
        let metrics =
            json!({"epoch": epoch, "rewards/accuracies": accuracy, "eval_rewards/accuracies": 0.6});
        let found = check("task: dpo", &vec![(0.7, metrics); 20], &[], &[]);
        assert_eq!((found.warnings.len(), found.notes.len()), counts, "{found:?}");
    }
}

#[test]
fn a_spoilt_gradient_names_the_key_of_the_type() {
    let found = check("dtype: bfloat16", &[(1.0, json!({BF16_GRADIENT_ERROR: 2.5}))], &[], &[]);
    assert_warns(&found, &["250 % off", "`dtype: float32`"]);
    let steps = [(1.0, json!({BF16_GRADIENT_ERROR: 2.5})), (9.0, json!({}))];
    assert!(check("dtype: bfloat16", &steps, &[], &[]).warnings[1].ends_with("the same cause"));
}

#[test]
fn a_large_error_of_int8_names_its_key_also_after_a_resume() {
    let warnings = |steps: &[(f64, Value)]| check("int8_matmul: true", steps, &[], &[]);
    assert_eq!(warnings(&[(1.0, json!({INT8_GRADIENT_ERROR: 0.2}))]).warnings, [""; 0]);
    let found = warnings(&[(1.0, json!({})), (0.5, json!({INT8_GRADIENT_ERROR: 1.5}))]);
    assert_warns(&found, &["150 % off", "`int8_matmul: false`"]);
    let found = warnings(&[(1.0, json!({INT8_GRADIENT_ERROR: 1.5, BF16_GRADIENT_ERROR: 2.5}))]);
    assert_warns(&found, &["dtype: float32`", "`int8_matmul: false`"]);
}

fn answer(raw: &str, ended: &str) -> Value {
    json!({"question": "Is it?", "expected": "Yes indeed", "raw": raw, "ended": ended})
}

#[test]
fn three_faulty_answers_in_ten_get_a_warning() {
    let (good, looping) =
        (answer("No", "stop"), answer(&"Yes, it is. ".repeat(9)[..100], "length"));
    let (long, short) =
        (answer("It is so, as far as I know", "length"), answer("Yes indeed, it is", "length"));
    let mut text = long.clone();
    text["continues_text"] = json!(true);
    let steps = [(1.0, json!({}))];
    for (keys, own, count, base, parts) in [
        ("", &long, 2, &long, &[][..]),
        ("", &long, 3, &long, &["3 of 10 answers do not end;", "raise `learning_rate`"]),
        ("", &short, 9, &long, &[]),
        ("", &json!({"expected": "", "raw": "", "ended": "stop"}), 9, &good, &[]),
        ("predict_with_generate: true", &long, 9, &long, &["raise `eval_max_new_tokens`"]),
        (
            "learning_rate: 0.5",
            &answer(".", "stop"),
            9,
            &good,
            &["are empty", "lower `learning_rate`"],
        ),
        ("", &text, 9, &text, &[]),
        ("", &looping, 3, &long, &["3 of 10 answers repeat themselves"]),
        ("", &answer(" ", "stop"), 9, &good, &["9 of 10 answers are empty", "end too early"]),
        ("task: dpo", &long, 9, &long, &[]),
        ("task: dpo\nrpo_alpha: 1", &looping, 9, &looping, &["raise `learning_rate`"]),
        (
            "task: dpo\nrpo_alpha: 1\nlearning_rate: 4e-4",
            &looping,
            9,
            &looping,
            &["raise `rpo_alpha`"],
        ),
        ("task: cpo\nlearning_rate: 4e-4", &looping, 9, &looping, &["raise `cpo_alpha`"]),
        ("task: dpo", &long, 9, &good, &["do not end", "lower `learning_rate`"]),
        ("task: dpo", &looping, 9, &looping, &["repeat themselves", "`task: sft` first"]),
    ] {
        let answers = [vec![good.clone(); 10 - count], vec![own.clone(); count]].concat();
        let found = check(keys, &steps, &answers, &vec![base.clone(); 10]);
        assert_warns(&found, parts);
        assert_eq!(found.answers.len(), 3);
        assert_eq!(found.answers[0].base.as_deref(), base["raw"].as_str());
        assert!(parts.is_empty() || found.answers[0].answer == own["raw"], "{found:?}");
    }
    let steps_of_overfitting = [1.0, 2.0].map(|loss| (1.0, json!({"eval_loss": loss})));
    let found = check("load_best_model_at_end: true", &steps_of_overfitting, &[looping], &[]);
    assert_warns(&found, &["overfitted after step 1, so it probably needs more rows"]);
    let damaged = check("", &steps, &[json!({"raw": 1})], &[]);
    assert_warns(&damaged, &["not checked: line 1"]);
}

#[test]
fn a_run_that_has_diverged_and_recovered_is_not_told_to_raise_its_rate() {
    let empty = vec![json!({"expected": "No", "raw": "", "ended": "stop"}); 10];
    for (highest, advice) in [(14.0, "lower `learning_rate`"), (4.0, "raise `learning_rate`")] {
        let steps = [2.4, 0.2, highest, 0.9].map(|loss| (loss, json!({})));
        assert_warns(&check("", &steps, &empty, &empty), &["are empty", advice]);
    }
}

#[test]
fn a_weight_of_the_chosen_answers_scales_the_noise_between_batches() {
    let empty = vec![json!({"expected": "No", "raw": "", "ended": "stop"}); 10];
    for (highest, advice) in [(40.0, "lower `learning_rate`"), (24.0, "raise `learning_rate`")] {
        let steps = [17.0, highest, 18.0].map(|loss| (loss, json!({})));
        let found = check("task: dpo\nrpo_alpha: 3", &steps, &empty, &empty);
        assert_warns(&found, &["are empty", advice]);
    }
}

#[test]
fn a_loss_that_rises_again_below_its_start_has_diverged() {
    let empty = vec![json!({"expected": "No", "raw": "", "ended": "stop"}); 10];
    for (length, advice) in [(10, "lower `learning_rate`"), (1, "raise `learning_rate`")] {
        let losses = [vec![7.0], vec![0.2; 10], vec![5.0; length], vec![0.9]].concat();
        let steps = Vec::from_iter(losses.into_iter().map(|loss| (loss, json!({}))));
        assert_warns(&check("", &steps, &empty, &empty), &["are empty", advice]);
    }
}

#[test]
fn the_advice_to_raise_the_rate_ends_before_the_rate_is_too_high() {
    let empty = vec![json!({"expected": "No", "raw": "", "ended": "stop"}); 10];
    for (rate, parts) in [
        (8e-4, &["so raise `learning_rate` or `num_train_epochs`"][..]),
        (2.4e-3, &["so raise `num_train_epochs`;", "too small"]),
        (7.2e-3, &["so raise `num_train_epochs`;", "too small"]),
        (9e-3, &["lower `learning_rate`"]),
    ] {
        let keys = format!("r: 8\nlearning_rate: {rate}");
        assert_warns(&check(&keys, &[(1.0, json!({}))], &empty, &empty), parts);
    }
}
