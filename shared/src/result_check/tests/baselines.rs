//! Answers beside those of the base, and beside trivial ones.

use super::*;

pub(super) fn judged(row: usize, expected: &str, raw: &str) -> Value {
    let question = format!("Row {row}?");
    json!({"question": question, "prompt": question, "expected": expected, "raw": raw, "ended": "stop", "correct": expected == raw})
}

pub(super) fn call(row: usize, is_right: bool) -> Value {
    let mut line = judged(row, "call", if is_right { "call" } else { "Sorry" });
    line["expected_tool_calls"] = json!([{}]);
    line
}

pub(super) fn trained(mut line: Value) -> Value {
    (line["trained"], line["sample_correct"]) = (json!(true), line["correct"].take());
    line
}

/// Returns a line of `training_answers.jsonl`.
pub(super) fn training_label(expected: &str, raw: &str) -> Value {
    json!({"expected": expected, "raw": raw, "ended": "stop", "trained": true, "sample_correct": expected == raw})
}

pub(super) fn of_answers(keys: &str, answers: &[Value], base: &[Value]) -> ResultCheck {
    check(keys, &[(1.0, json!({}))], answers, base)
}

#[test]
fn a_classifier_must_find_the_small_class() {
    // Rows 0 to 3 are late.
    let rows = |late: std::ops::Range<usize>| {
        let class = |is_late: bool| if is_late { "late" } else { "fine" };
        Vec::from_iter((0..40).map(|row| judged(row, class(row < 4), class(late.contains(&row)))))
    };
    let one_class = [
        "no better than always giving the commonest answer: exact_match 0.9000 on 40 rows",
        "too small",
    ];
    assert_warns(&of_answers("", &rows(0..0), &[]), &one_class);
    // This result is less accurate than the trivial answer.
    let found = of_answers("", &rows(0..10), &[]);
    assert_eq!((found.warnings.len(), found.notes.len()), (0, 0), "{found:?}");
    assert_warns(
        &of_answers("", &rows(0..20), &rows(0..4)),
        &["than the weights that it began with"],
    );
    assert_eq!(of_answers("", &rows(0..4), &rows(0..4)).notes, [""; 0]);
}

/// Returns the answers to 32 rows. The first `late` rows are late, and the rows in `said` get that class.
fn classified(late: usize, said: std::ops::Range<usize>) -> Vec<Value> {
    let class = |is_late: bool| if is_late { "late" } else { "fine" };
    Vec::from_iter((0..32).map(|row| judged(row, class(row < late), class(said.contains(&row)))))
}

#[test]
fn a_classifier_that_finds_one_class_gets_a_warning_and_keeps_its_rate() {
    let advice = ["finds only one class, so raise `num_train_epochs`, or add rows", "too small"];
    for (late, said, base, is_warned) in [
        (3, 0..0, vec![], true),
        (2, 0..0, vec![], true),
        (1, 0..0, vec![], false),
        // A false alarm makes the result worse than the trivial answer.
        (3, 9..10, vec![], true),
        (2, 9..10, vec![], false),
        // The base is the best baseline.
        (2, 0..0, classified(2, 0..2), true),
    ] {
        let found = of_answers("", &classified(late, said), &base);
        assert_warns(&found, if is_warned { &advice } else { &[] });
        assert_eq!(found.notes.len(), usize::from(!is_warned), "{found:?}");
        assert!(found.warnings.iter().all(|it| !it.contains("learning_rate")), "{found:?}");
    }
    let collapsed = of_answers("learning_rate: 0.5", &classified(3, 0..0), &[]);
    assert_warns(&collapsed, &["lower `learning_rate`"]);
}

#[test]
fn a_model_that_rarely_answers_with_a_label_is_not_said_to_find_one_class() {
    let answer =
        |row| judged(row, ["fine", "late"][row % 2], if row == 0 { "fine" } else { "Well" });
    let found = of_answers("", &Vec::from_iter((0..40).map(answer)), &[]);
    assert_warns(&found, &["exact_match 0.0250"]);
    assert!(!found.warnings[0].contains("one class"), "{found:?}");
}

#[test]
fn rows_without_a_class_lower_the_trivial_accuracy_too() {
    let mut rows = classified(4, 0..0);
    rows.extend((32..40).map(|row| {
        let mut line = judged(row, "A long\nessay", "A");
        line["spoiled"] = json!(["over_token_limit"]);
        line
    }));
    let same = ["no better than always giving the commonest answer: exact_match 0.7000 on 40 rows"];
    assert_warns(&of_answers("", &rows, &[]), &same);
}

#[test]
fn training_rows_can_only_speak_against_a_result() {
    let held_out = Vec::from_iter((0..3).map(|row| call(row, false)));
    let lines: String = held_out.iter().map(|it| with_keys(it, 0)).collect();
    assert!(ResultCheck::needs_more(&recipe(""), lines.as_bytes(), &[]));
    for knows_its_rows in [false, true] {
        let more = (3..15).map(|row| trained(call(row, knows_its_rows)));
        let found = of_answers("", &Vec::from_iter(held_out.iter().cloned().chain(more)), &[]);
        assert_warns(
            &found,
            if knows_its_rows { &[] } else { &["share of right calls 0.0000 on 15 rows"] },
        );
        assert_eq!(found.notes.iter().any(|it| it.contains("rows (3)")), knows_its_rows);
    }
}

#[test]
fn the_labels_of_training_rows_settle_a_doubt_only_against_a_classifier() {
    // Three rows in eight are late. A guess is right for a third of the late rows and for four fifths of the others.
    let class = |row: usize| if row % 8 < 3 { "late" } else { "fine" };
    let guess = |row: usize| if [0, 3].contains(&(row % 8)) { "late" } else { "fine" };
    let held_out = Vec::from_iter((0..16).map(|row| judged(row, class(row), guess(row))));
    let lines: String = held_out.iter().map(|it| with_keys(it, 0)).collect();
    assert!(ResultCheck::doubts_learning(&recipe(""), lines.as_bytes(), &[]));
    for knows_its_rows in [false, true] {
        let said = if knows_its_rows { class } else { guess };
        let more = (0..64).map(|row| training_label(class(row), said(row)));
        let found = of_answers("", &Vec::from_iter(held_out.iter().cloned().chain(more)), &[]);
        let fault = ["commonest answer: exact_match 0.6250 on 80 rows that include training"];
        assert_warns(&found, if knows_its_rows { &[] } else { &fault });
        assert_eq!(found.notes.iter().any(|it| it.contains("rows (16)")), knows_its_rows);
        assert!(found.answers.iter().all(|it| it.prompt.starts_with("Row")), "{found:?}");
    }
}

#[test]
fn a_warning_says_that_the_base_has_answered_other_rows() {
    let calls =
        |rows: usize, right: usize| Vec::from_iter((0..rows).map(|it| call(it, it < right)));
    let found = of_answers("", &calls(30, 3), &calls(10, 3));
    assert_warns(&found, &["0.1000 on 30 rows, against 0.3000 on 10 rows;"]);
    assert_warns(&of_answers("", &calls(30, 3), &calls(30, 9)), &["on 30 rows, against 0.3000;"]);
}

#[test]
fn json_is_judged_by_its_fields() {
    let object =
        |city: usize, day: usize| json!({"kind": "trip", "city": city, "day": day}).to_string();
    let rows = |answer: &dyn Fn(usize) -> String| {
        Vec::from_iter((0..30).map(|row| judged(row, &object(row, row), &answer(row))))
    };
    let fault = ["no better than always giving the commonest answer: F1 of JSON fields"];
    assert_warns(&of_answers("", &rows(&|_| object(99, 99)), &[]), &fault);
    assert_warns(&of_answers("", &rows(&|_| "{\"kind".into()), &[]), &fault);
    assert_warns(&of_answers("", &rows(&|row| object(row, 99)), &[]), &[]);
}

#[test]
fn the_selecting_scorer_must_beat_a_copy_of_the_question() {
    let keys = "scorers: [rougeL]\nmetric_for_best_model: rougeL";
    for (score, parts) in
        [(0.5, &["no better than a copy of the question: rougeL 0.5000"][..]), (0.9, &[])]
    {
        let line = |row: usize| {
            let mut line = judged(row, &format!("Text {row}"), &format!("Other {row}"));
            line["scores"] = json!({"rougeL": score});
            line["baselines"] = json!({"copied_question": {"scores": {"rougeL": 0.8}}});
            line
        };
        assert_warns(&of_answers(keys, &Vec::from_iter((0..12).map(line)), &[]), parts);
    }
}

#[test]
fn a_result_that_passes_every_row_like_its_start_gets_no_warning() {
    let keys = "scorers: [rougeL]\nmetric_for_best_model: rougeL";
    for (score, parts) in
        [(1.0, &[][..]), (0.5, &["no better than the weights that it began with"])]
    {
        let rows = Vec::from_iter((0..12).map(|row| {
            let mut line = judged(row, &format!("Text {row}"), &format!("Other {row}"));
            line["scores"] = json!({"rougeL": score});
            line
        }));
        assert_warns(&of_answers(keys, &rows, &rows), parts);
    }
}

#[test]
fn one_answer_to_all_questions_gets_a_warning_in_free_text() {
    const USUAL: &str = "In the hold.";
    let rows = |usual: usize, alike: usize| {
        Vec::from_iter((0..10).map(|row| {
            let expected = if row < usual { USUAL.into() } else { format!("In box {row}.") };
            let said = if row < alike { USUAL.into() } else { format!("In bag {row}.") };
            judged(row, &expected, &said)
        }))
    };
    let fault = ["10 of 10 questions get the same answer", "expect 7 others", "learned too little"];
    assert_warns(&of_answers("", &rows(3, 10), &[]), &fault);
    assert_warns(&of_answers("", &rows(3, 9), &[]), &["9 of 10 questions"]);
    assert_warns(&of_answers("", &rows(3, 5), &[]), &[]);
    assert_warns(&of_answers("", &rows(10, 10), &[]), &[]);
}

#[test]
fn tasks_that_a_run_only_watches_need_not_improve() {
    let class = |is_even: bool| if is_even { "yes" } else { "no" };
    let rows = Vec::from_iter(
        (0..200).map(|row| judged(row, class(row % 2 == 0), class(row % 2 == 0 || row < 120))),
    );
    assert_warns(&of_answers("eval_tasks: quiz.jsonl", &rows, &rows), &[]);
    let selecting = "eval_tasks: quiz.jsonl\nmetric_for_best_model: exact_match";
    assert_warns(&of_answers(selecting, &rows, &rows), &["than the weights that it began with"]);
}

#[test]
fn a_fall_within_the_noise_is_no_fault() {
    let keys = "predict_with_generate: true\nmetric_for_best_model: exact_match";
    let rows = |right: usize| {
        let said = |row: usize| if row < right { row.to_string() } else { "no".into() };
        Vec::from_iter((0..16).map(|row| judged(row, &row.to_string(), &said(row))))
    };
    for (right, parts) in [(11, &[][..]), (4, &["is worse than", "eval_exact_match 0.2500"])] {
        let steps = [
            (1.0, json!({"initial_eval_exact_match": 0.75, "initial_eval_loss": 2})),
            (1.0, json!({"eval_exact_match": right as f64 / 16.0, "eval_loss": 1})),
        ];
        let found = check(keys, &steps, &rows(right), &rows(12));
        assert_warns(&found, parts);
        assert_eq!(found.notes.len(), usize::from(parts.is_empty()));
    }
}

#[test]
fn a_model_that_knows_its_training_rows_is_not_told_to_train_more() {
    let calls = Vec::from_iter((0..10).map(|row| call(row, false)));
    let found = check("", &vec![(0.001, json!({})); 12], &calls, &[]);
    assert_warns(&found, &["the data is too small"]);
    assert!(!found.warnings[0].contains("learning_rate"));
}
