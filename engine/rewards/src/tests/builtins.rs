use fleetune_spec::{AnswerParts, RewardRequest, Scores};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::{assert_fails, request, rewards};
use crate::Builtins;

fn score_request(entry: &Value, request: &RewardRequest) -> Result<Scores, String> {
    let builtins = Builtins::new(&rewards(&json!([{"model": "job:1"}, entry])));
    builtins.and_then(|builtins| builtins.score(1, request)).map_err(|error| error.to_string())
}

fn score(entry: &Value, completions: &[&str], columns: &Value) -> Result<Scores, String> {
    score_request(entry, &request(completions, columns))
}

/// Asserts which answers get 1 and which get 0, for a row with `expected` in both usual columns.
#[track_caller]
fn assert_sorts(entry: &Value, expected: &Value, good: &[&str], bad: &[&str]) {
    let row = json!({"answer": expected, "solution": expected});
    assert_eq!(score(entry, good, &row).unwrap(), vec![Some(1.0); good.len()]);
    assert_eq!(score(entry, bad, &row).unwrap(), vec![Some(0.0); bad.len()]);
}

#[test]
fn answer_rewards_judge_the_reply_and_format_rewards_see_the_tags() {
    for (completion, raw) in [("7\n</think>\n42", "7\n</think>\n42"), ("42", "[THINK]7[/THINK]42")]
    {
        let (mut request, mut parts) =
            (request(&[completion], &json!({"answer": 42})), AnswerParts::default());
        [parts.reasoning, parts.reply, parts.raw, parts.tagged] =
            ["7", "42", raw, "<think>\n7\n</think>\n42"].map(String::from);
        request.answers[0].parts = Some(parts);
        for entry in [
            json!("exact_match"),
            json!("json"),
            json!("think_format_reward"),
            json!({"exact_match": {"extract": r"</think>\s*(\d+)"}}),
            json!({"numeric": {"extract": r"^\d+"}}),
            json!({"numeric": {"reasoning_delimiters": ["</think>"]}}),
            json!({"regex": "(?s)^<think>.*</think>"}),
            json!({"regex": "^42$"}),
            json!({"regex": format!("^{completion}$")}),
            json!({"expression": "completion_reply == '42' and completion_reasoning in completion_raw"}),
        ] {
            assert_eq!(score_request(&entry, &request), Ok(vec![Some(1.0)]), "{entry} {raw}");
        }
    }
}

#[test]
fn calls_are_judged_as_the_model_wrote_them() {
    let call = r#"{"name": "f", "arguments": {"a": 42}}"#;
    for text in [call, &format!("<think>7</think>\n{call}")] {
        let mut request = request(&[text], &json!({"answer": 42, "call": call}));
        request.answers[0].parts.get_or_insert_default().tool_calls = vec![json!({"name": "f"})];
        for (entry, expected) in [
            (json!("json"), 1.0),
            (json!("numeric"), 1.0),
            (json!({"exact_match": {"column": "call"}}), 1.0),
            (json!({"exact_match": {"extract": r"(\d+)"}}), 1.0),
            (json!({"regex": "(?s)^(?!.*name)"}), 0.0),
        ] {
            assert_eq!(score_request(&entry, &request), Ok(vec![Some(expected)]), "{entry}");
        }
    }
}

#[test]
fn a_column_may_be_nested_or_in_another_case() {
    let row =
        json!({"a": {"b": [3, 4]}, "text": r#"{"b": 4}"#, "a.c": 4, "Answer": 4, "none": null});
    let by = |column: &str| score(&json!({"numeric": {"column": column}}), &["4", "5"], &row);
    for column in ["a.b", "a.b.1", "text.b", "a.c", "answer"] {
        assert_eq!(by(column), Ok(vec![Some(1.0), Some(0.0)]), "{column}");
    }
    assert_eq!(by("none.b"), Ok(vec![None; 2]));
    assert_fails(by("a.d"), "no column `a.d`");
    assert_fails(by("a"), "`a.KEY`");
    assert_eq!(score(&json!({"expression": "answer"}), &[""], &row), Ok(vec![Some(4.0)]));
}

#[test]
fn trls_rewards_give_trls_scores() {
    let cases: Value =
        serde_json::from_str(include_str!("../../../../tests/fixtures/rewards.json")).unwrap();
    for case in cases.as_array().unwrap() {
        let mut request = request(&[case["completion"].as_str().unwrap()], &case["columns"]);
        request.answers[0].completion_ids = serde_json::from_value(case["ids"].clone()).unwrap();
        let ours = score_request(&case["reward"], &request).unwrap()[0];
        let is_near = match (ours, case["score"].as_f64()) {
            (Some(ours), Some(theirs)) => (ours - theirs).abs() < 1e-12,
            (ours, theirs) => ours == theirs,
        };
        assert!(is_near, "{ours:?} for {case}");
    }
}

#[test]
fn exact_match_compares_trimmed_text() {
    let plain = json!("exact_match");
    assert_sorts(&plain, &json!("Oslo"), &[" Oslo\n"], &["oslo", "Oslo.", ""]);
    assert_sorts(&plain, &json!([7, "seven"]), &["7", "seven"], &["8"]);
    assert_sorts(&plain, &json!([1.0, true]), &["1", "True"], &["01", "1e0"]);
    assert_sorts(&plain, &json!("e\u{301}"), &["\u{e9}"], &["e"]);
    assert_eq!(score(&plain, &[""], &json!({"answer": " "})).unwrap(), [None]);
    let marked = json!({"exact_match": {"extract": r"####\s*(.*)$", "ignore_case": true}});
    assert_sorts(
        &marked,
        &json!("Århus"),
        &["#### no\n#### åRHUS\n"],
        &["Århus", "#### Århus\nno"],
    );
    assert_sorts(&json!({"exact_match": {"extract": "(.*)$"}}), &json!("b"), &["a\nb"], &["b\na"]);
}

/// Asserts the true score of each pair, and counts those on which math-verify agrees, and all.
fn agreement_with_math_verify(pairs: &str) -> (usize, usize) {
    let agreed = pairs.lines().filter(|line| {
        let (answer, solution, is_right, theirs): (String, String, bool, bool) =
            serde_json::from_str(line).unwrap();
        let ours = score(&json!("accuracy_reward"), &[&answer], &json!({"solution": solution}));
        assert_eq!(ours, Ok(vec![Some(is_right.into())]), "{line}");
        is_right == theirs
    });
    (agreed.count(), pairs.lines().count())
}

#[test]
fn accuracy_reward_is_right_in_every_spelling() {
    // math-verify 0.9 rejects `\textbf{357}` for `357.0`, `73` for `\textbf{(073)}`, `0.00000045` for
    // `4.5e-7` and `60.2\times10^{22}` for `6.02\times10^{23}`. It accepts a wrong number if the result
    // is tiny, such as 1e-19.
    let families = include_str!("../../../../tests/fixtures/math_answers.jsonl");
    assert_eq!(agreement_with_math_verify(families), (564, 573));
    let table = include_str!("../../../../tests/fixtures/math_spellings.jsonl");
    assert_eq!(agreement_with_math_verify(table), (230, 240));
}

#[test]
fn accuracy_reward_multiplies_by_words_of_magnitude() {
    let entry = json!({"accuracy_reward": {"column": "answer"}});
    let good = [r"\boxed{5\text{ million}}", r"\boxed{5000000}", r"\boxed{5000 thousand dollars}"];
    for cell in ["5000000", r"5\text{ million}", "5 million dollars"] {
        assert_sorts(&entry, &json!(cell), &good, &[r"\boxed{5}", r"\boxed{5\text{ billion}}"]);
    }
    assert_sorts(&entry, &json!(5), &[r"\boxed{5\text{ dollars}}"], &good);
}

#[test]
fn numeric_compares_values() {
    let good = [r"$\boxed{18}$ for 3 days", r"\boxed{6 \times 3 = 18}", "18 cm^2"];
    assert_sorts(&json!("numeric"), &json!("18 €"), &good, &[r"2\sqrt{18}", r"\boxed{17, 18}"]);
    let worked = json!("She has 3 + 1197 eggs.\n#### 1,200");
    assert_sorts(&json!("numeric"), &worked, &["5, so $1,200.00."], &["1200 or 5", "no"]);
    assert_sorts(&json!({"numeric": {"tolerance": 0.01}}), &json!(0.33), &["1/3"], &["0.35"]);
    let tagged = json!({"numeric": {"extract": "<a>(.*?)</a>"}});
    assert_sorts(&tagged, &json!(-2), &["<a> -4/2 </a> 7"], &["<a>-2 or 3</a>", "-2"]);
    let boxed = json!({"numeric": {"extract": "boxed"}});
    let formula = json!(r"\{x + \sqrt{2}\}");
    assert_sorts(
        &boxed,
        &formula,
        &[r"\boxed{\left\{x+\sqrt{2}\right\}}"],
        &[r"\boxed{\{x+\sqrt{2}\}"],
    );
    for no_number in ["x^2", "it is unknown", ""] {
        assert_eq!(score(&json!("numeric"), &["2"], &json!({"answer": no_number})), Ok(vec![None]));
    }
}

#[test]
fn a_null_cell_gives_no_score_and_a_missing_column_an_error() {
    for entry in [json!("exact_match"), json!("numeric"), json!({"expression": "answer == 1"})] {
        let mut mixed = request(&["1", "1", "1"], &json!({"answer": 1}));
        mixed.answers[1].columns["answer"] = Value::Null;
        mixed.answers[2].columns.clear();
        assert_eq!(score_request(&entry, &mixed), Ok(vec![Some(1.0), None, None]));
        let listed = "no column `answer`; besides the prompt it has `id`, `label`";
        assert_fails(score(&entry, &["1"], &json!({"label": 1, "id": 2})), listed);
    }
    assert_fails(score(&json!("numeric"), &["1"], &json!({"answer": {"a": 1}})), "nested values");
}

#[test]
fn regex_searches_with_look_around() {
    assert_sorts(&json!({"regex": "a(?!b)"}), &Value::Null, &["ab ac"], &["ab", ""]);
}

#[test]
fn json_must_be_the_whole_answer() {
    let deep = "[".repeat(100_000);
    let bad = ["", "{} ok", "```json\n{}\n```", "{'a': 1}", "NaN", &deep];
    assert_sorts(&json!("json"), &Value::Null, &[" {\"a\": [1]}\n"], &bad);
    let schema = json!({"required": ["a"], "properties": {"a": {"$ref": "#/$defs/day"}}, "$defs": {"day": {"format": "date"}}});
    let entry = json!({"json": {"schema": schema, "partial": 0.25}});
    let scores =
        score(&entry, &[r#"{"a": "2026-01-31"}"#, r#"{"a": "soon"}"#, "{}", "{"], &json!({}));
    assert_eq!(scores, Ok([1.0, 0.25, 0.25, 0.0].map(Some).into()));
}

#[test]
fn a_schema_is_checked_and_reads_no_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "{}").unwrap();
    let reference = json!({"$ref": format!("file://{}", file.path().display())});
    for schema in [reference, json!({"type": "text"})] {
        assert_fails(
            score(&json!({"json": {"schema": schema}}), &[], &json!({})),
            "invalid JSON Schema",
        );
    }
}

#[test]
fn expressions_see_the_answer_and_its_row() {
    let row = json!({"n": 2, "long name": null});
    let deep = format!("{}1", "-".repeat(4000));
    for (source, expected) in [
        ("completion.strip().startswith('a') and prompt == 'question'", Some(1.0)),
        ("-(completion_ids|length) / n", Some(-1.5)),
        ("range(n)|sum if columns['long name'] is none else 5", Some(1.0)),
        ("completion|int(0)", Some(0.0)),
        ("none", None),
        (&deep, Some(1.0)),
    ] {
        assert_eq!(
            score(&json!({"expression": source}), &[" ab"], &row),
            Ok(vec![expected]),
            "{source}"
        );
    }
}

#[test]
fn a_failing_expression_is_never_a_zero() {
    for (source, cause) in [
        ("{{ 1 }}", "without {{ }}"),
        ("1 if true else completoin", "no column `completoin`"),
        ("columns.absent > 1", "undefined"),
        ("1 if false", "undefined"),
        ("completion", "type string"),
        ("'nan'|float", "gave NaN"),
        ("completion|int", "the answer was `ab`"),
        ("('a' * 90000000)|length", "too much memory"),
    ] {
        assert_fails(score(&json!({"expression": source}), &["a\x1bb"], &json!({})), cause);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_box_equals_itself_behind_any_text(
        text in r"([a1{}\\$é ]|\\boxed\{|\\text\{){0,12}",
        result in r"([x2é+]|\\\{|\{y\}|\\text\{m\}){1,6}",
    ) {
        let answer = format!("{text} \\boxed{{{result}}}");
        let scores = score(&json!("accuracy_reward"), &[&answer, &text], &json!({"solution": answer}));
        prop_assert_eq!(scores.unwrap()[0], Some(1.0));
    }
}

#[test]
fn exact_match_compares_an_expected_call_by_its_values() {
    let call = |hour: Value| json!({"function": {"name": "tide", "arguments": {"hour": hour}}});
    let expected = json!({"role": "assistant", "tool_calls": [call(json!(3.0))]});
    for (calls, score) in
        [(vec![call(json!(3))], 1.0), (vec![call(json!(4))], 0.0), (Vec::new(), 0.0)]
    {
        let (mut request, mut parts) =
            (request(&[""], &json!({"answer": expected})), AnswerParts::default());
        parts.tool_calls = calls;
        request.answers[0].parts = Some(parts);
        assert_eq!(score_request(&json!("exact_match"), &request), Ok(vec![Some(score)]));
    }
}

#[test]
fn exact_match_accepts_the_json_text_of_calls_as_a_reply() {
    let text = r#"[{"name": "tide", "arguments": {}}]"#;
    let request = request(&[text, "No."], &json!({"answer": text, "tools": "[]"}));
    assert_eq!(score_request(&json!("exact_match"), &request), Ok(vec![Some(1.0), Some(0.0)]));
}
