//! Intervals, tests and baselines of any score against SciPy (`explained.py`), and marked rows.

use fleetune_analysis::contrast::Contrast;
use fleetune_analysis::marks::{Marks, Span};
use fleetune_analysis::score::{Score, Summary};
use fleetune_analysis::scores::{RowScore, TextMetric};
use fleetune_analysis::selection::RowOrder;
use fleetune_analysis::{Answers, Filter};
use serde_json::{Value, json};

use super::{file, read, reversed};

/// Returns a file whose lines have these keys, and are all wrong by exact match.
fn lines(keys: impl IntoIterator<Item = Value>) -> String {
    let line = |(mut line, row): (Value, u32)| {
        line["row_hash"] = json!(row.to_string());
        line["answer"] = json!("");
        line["correct"] = json!(false);
        format!("{line}\n")
    };
    keys.into_iter().zip(1..).map(line).collect()
}

/// Returns a file with the score `own`: a ninth of each digit, or else null.
fn ninths(digits: &str) -> String {
    let value = |digit: char| digit.to_digit(10).map(|it| f64::from(it) / 9.0);
    lines(digits.chars().map(|digit| json!({"scores": {"own": value(digit)}})))
}

fn counted(scores: impl IntoIterator<Item = RowScore>) -> Answers {
    let line = |RowScore { value, counts }| json!({"scores": {"own": value}, "score_counts": {"own": counts}});
    read(&lines(scores.into_iter().map(line)))
}

fn contrast(first: &str, second: &str) -> Contrast {
    Contrast::named(&read(&ninths(first)), &read(&ninths(second)), "own").unwrap()
}

#[test]
#[ignore = "slow"]
fn resampled_intervals_and_tests_agree_with_scipys() {
    let cases: Vec<Value> = serde_json::from_str(include_str!("explained.json")).unwrap();
    assert_eq!(cases.len(), 7);
    for case in &cases[1..] {
        let expected = case["expected"].as_str();
        let [first, second] = ["first", "second"].map(|key| {
            let said = case[key].as_str().unwrap();
            expected.map_or_else(|| ninths(said), |expected| file(expected, said))
        });
        let name = if expected.is_some() { "macro_f1" } else { "own" };
        let test = || Contrast::named(&read(&first), &read(&reversed(&second)), name).unwrap();
        let found = test();
        let near = |found: f64, wanted: &Value, margin: f64| {
            let wanted = wanted.as_f64().unwrap();
            assert!((found - wanted).abs() <= margin, "{name}: {found}, expected {wanted}");
        };
        near(found.first.value, &case["value"], 1e-12);
        near(found.change, &case["change"], 1e-12);
        // Both sides draw at random, so the margins are three or four standard errors.
        let [low, high] = [found.first.low, found.first.high].map(Option::unwrap);
        near(low, &case["interval"][0], 0.06 * (high - low));
        near(high, &case["interval"][1], 0.06 * (high - low));
        let p_value = found.p_value.unwrap();
        let margin = if case["exact"] == true { 1e-12 } else { 0.11 * p_value.sqrt().min(0.5) };
        near(p_value, &case["p_value"], margin);
        assert_eq!(found.test, Some("permutation"));
        if expected.is_some() {
            assert_eq!(found, test());
            let metrics = Summary::of(&read(&first)).metrics;
            (0..2)
                .for_each(|at| near(metrics[at].baselines[0].value, &case["baselines"][at], 1e-12));
        }
    }
}

#[test]
fn finding_a_rare_class_is_beyond_the_noise_in_macro_f1_alone() {
    let expected = "n".repeat(190) + &"y".repeat(10);
    let finds = read(&file(&expected, &("y".repeat(6) + &expected[6..])));
    let tests = Contrast::usual(&finds, &read(&file(&expected, &"n".repeat(200))), "exact_match");
    assert!(tests.iter().all(|it| it.of_verdicts));
    let found = Vec::from_iter(tests.iter().map(|it| (&*it.metric, it.within_noise)));
    assert_eq!(found, [("exact_match", Some(true)), ("macro_f1", Some(false))]);
}

#[test]
fn the_test_fits_the_values_and_the_rows() {
    let binary = contrast("9999990", "0000000");
    assert_eq!((binary.test, binary.first.right), (Some("mcnemar"), Some(6)));
    assert_eq!(
        binary.text,
        "own +0.8571 is beyond the noise (higher on 6 and lower on 0 of 7 rows, p = 0.031)"
    );
    assert_eq!(contrast("99", "000").test, Some("fisher"));
    let unpaired = contrast("12", "123");
    assert!(unpaired.p_value.is_none() && unpaired.text.contains("is not tested"));
    assert_eq!(
        contrast("-639", "933-").text,
        "own +0.1667 is within the noise (higher on 1 and lower on 0 of 2 rows that are scored \
         for both, p = 1.000)"
    );
    let single = contrast("3", "3");
    assert_eq!((single.first.low, single.p_value), (None, Some(1.0)));
}

#[test]
fn scores_with_counts_are_those_of_the_corpus() {
    let sets = |rows: [(&[&str], &[&str]); 3]| {
        counted(rows.map(|(answered, expected)| RowScore::of_labels(answered, expected)))
    };
    // The files meet their labels in different orders.
    let first = sets([(&["a", "b"], &["a", "b"]), (&["c"], &["c"]), (&["a"], &["b"])]);
    let second = sets([(&["c"], &["a", "b"]), (&[], &["c"]), (&["a"], &["b"])]);
    let found = Contrast::named(&first, &second, "own").unwrap();
    assert!(!found.of_verdicts);
    assert_eq!((found.first.value, found.change, found.p_value), (0.75, 0.75, Some(0.5)));
    let table = Summary::of(&first).metrics.remove(0).label_sets.unwrap();
    assert_eq!(Vec::from_iter(table.classes.iter().map(|it| it.support)), [1, 2, 1]);
    let chrf = TextMetric::Chrf { word_order: 0 };
    let texts = counted(["ab", "abc", "x"].map(|it| chrf.score(it, &["abc"]).unwrap()));
    let mixed = Contrast::named(&first, &texts, "own").unwrap();
    assert!(mixed.text.contains("not tested, because different scorers"), "{}", mixed.text);

    let counts = json!({"scores": {"own": 1}, "score_counts": {"own": {"labels": {}}}});
    let error = Answers::read(lines([counts, json!({"scores": {"own": 1}})]).as_bytes(), None);
    assert!(error.unwrap_err().to_string().starts_with("line 2: `own`: the counts"));
}

#[test]
fn the_main_score_is_the_first_scorer_or_else_the_reward() {
    let names = |line: Value| {
        let metrics = Summary::of(&read(&lines([line]))).metrics;
        Vec::from_iter(metrics.into_iter().map(|it| it.name)).join(" ")
    };
    let rewarded = json!({"rewards": {"sql": 1}, "reward": 2});
    assert_eq!(names(rewarded), "reward rewards/sql/mean exact_match");
    let scored = json!({"reward": 2, "scores": {"none": null, "z": 1, "exact_match": 0, "a": 1}});
    assert_eq!(names(scored), "z exact_match a reward");
    let (own, plain) = (read(&ninths("1")), read(&file("a", "a")));
    assert_eq!(Score::main(&own, Some(&plain)).unwrap().name(), "exact_match");
    assert_eq!(Score::named(&own, "eval_own").unwrap().name(), "own");
    let error = Score::named(&own, "bleu").unwrap_err().to_string();
    assert_eq!(error, "the answers have no score `bleu`; they have `own`, `exact_match`");
}

#[test]
fn baselines_come_from_the_evaluator_or_from_the_choices() {
    let baselines = |text: String| json!(Summary::of(&read(&text)).metrics[0].baselines);
    let copied = |value: f64| json!({"scores": {"own": 1}, "baselines": {"copied_question": {"scores": {"own": value}}}});
    let found = baselines(lines([0.25, 0.75].map(copied)));
    assert_eq!(found, json!([{"name": "copied_question", "value": 0.5}]));
    let choice =
        |[a, b, right]: [&str; 3]| json!({"kind": "choice", "choices": [a, b], "expected": right});
    let rows = [["a", "b", "b"], ["c", "d", "d"], ["e", "f", "e"], ["g", "h", "h"]];
    let found = baselines(lines(rows.map(choice)));
    assert_eq!(found, json!([{"name": "commonest_choice", "value": 0.75}]));
}

#[test]
fn the_values_of_scorers_are_apart_from_those_of_rewards() {
    let line = r#"{"answer": "", "scores": {"reward": 0.5, "none": null, "a": 1}, "reward": 2,
        "rewards": {"length": -0.0}}"#;
    assert_eq!(
        format!("{:?}", read(&line.replace('\n', "")).scored_values()),
        r#"[[("reward", 0.5), ("a", 1.0)], [("reward", 2.0), ("rewards/length/mean", 0.0)]]"#
    );
}

#[test]
fn rows_are_listed_by_their_score() {
    let listed = |own: String, name: &str, order, other: Option<String>| {
        let (first, second) = (read(&own), other.as_deref().map(read));
        let partner = second.as_ref().map(|it| Score::named(it, name).unwrap());
        let score = Score::named(&first, name).unwrap();
        let selection = score.select(&Filter::default(), order, name != "loss", partner.as_ref());
        let page = selection.read(own.as_bytes(), other.as_deref().map(str::as_bytes)).unwrap();
        assert_eq!(page.total, page.rows.len());
        page.rows.iter().map(|it| it["row"].to_string()).collect::<String>()
    };
    assert_eq!(listed(ninths("52-29"), "own", RowOrder::Worst, None), "2415");
    assert_eq!(listed(ninths("52-29"), "own", RowOrder::Best, None), "5124");
    assert_eq!(listed(ninths("9009"), "own", RowOrder::Worst, None), "23");
    assert_eq!(listed(ninths("9009"), "own", RowOrder::Best, None), "14");
    assert_eq!(listed(ninths("152").replace("own", "loss"), "loss", RowOrder::Worst, None), "231");
    assert_eq!(listed(ninths("5529"), "own", RowOrder::Worst, Some(ninths("459-"))), "31");
}

fn plain(spans: &[Span]) -> String {
    let marked = |it: &Span| if it.changed { format!("[{}]", it.text) } else { it.text.clone() };
    spans.iter().map(marked).collect()
}

fn marked(expected: &str, answer: &str) -> [String; 2] {
    let marks = Marks::of(&json!({"expected": expected, "answer": answer}));
    [plain(&marks.expected.unwrap()), plain(&marks.answer)]
}

#[test]
fn differences_are_marked_by_words_and_invisible_ones_are_spelled_out() {
    for (expected, answer, wanted) in [
        (
            "SELECT a_b FROM t;",
            "SELECT a_c FROM t",
            ["SELECT [a_b] FROM t[;]", "SELECT [a_c] FROM t"],
        ),
        ("a b c d", "a d", ["a [b c] d", "a d"]),
        ("a b", "a  b", ["a[·]b", "a[··]b"]),
        ("a b", "a\u{a0}b", ["a[·]b", "a[\\u{a0}]b"]),
        ("a\nb", "a\tb", ["a[\\n\n]b", "a[\\t]b"]),
        ("café x", "cafe\u{301} y", ["[caf\\u{e9}] [x]", "[cafe\\u{301}] [y]"]),
        ("ab", "a\u{200b}b", ["[ab]", "[a\\u{200b}b]"]),
        ("我喜欢猫", "我喜欢狗", ["我喜欢[猫]", "我喜欢[狗]"]),
        (" card", "loan", ["card", "loan"]),
        ("a", "", ["a", ""]),
    ] {
        assert_eq!(marked(expected, answer), wanted);
    }
    let marks = Marks::of(&json!({"answer": "a b", "other": {"answer": "a c"}}));
    assert_eq!([plain(&marks.answer), plain(&marks.other.unwrap())], ["a [b]", "a [c]"]);
    let pattern = Marks::of(&json!({"kind": "pattern", "expected": "a.", "answer": "a b"}));
    assert_eq!(plain(&pattern.answer), "a b");
}

#[test]
fn marks_keep_every_word_and_leave_the_same_ones_unmarked() {
    use rand::{RngExt, SeedableRng};
    let mut random = rand_chacha::ChaCha8Rng::seed_from_u64(1);
    for length in (0..300).map(|it| it % 100).chain([6000]) {
        let texts = [0, 1].map(|_| {
            let words = (0..length).map(|_| ["a", "bb", "я", "d"][random.random_range(0..4)]);
            format!("start {}", Vec::from_iter(words).join(" "))
        });
        let marks = Marks::of(&json!({"expected": texts[0], "answer": texts[1]}));
        let sides = [marks.expected.unwrap(), marks.answer];
        let joined = sides.each_ref().map(|it| plain(it).replace(['[', ']'], ""));
        assert_eq!(joined, texts.each_ref().map(|it| it.trim()));
        let kept = sides.map(|spans| {
            let kept = spans.into_iter().filter(|it| !it.changed).map(|it| it.text);
            kept.collect::<String>().replace(' ', "")
        });
        assert_eq!(kept[0], kept[1]);
    }
}
