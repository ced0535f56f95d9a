//! The text metrics against rouge-score, sacreBLEU and scikit-learn (`scores.py`), and the rules
//! that are our own.

use fleetune_analysis::scores::{
    BleuTokenizer, CountTable, CountsError, ReferenceError, Rouge, RowScore, ScoreCounts,
    TextMetric,
};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const BLEU: TextMetric = TextMetric::Bleu(BleuTokenizer::Mteval13a);

fn cases(key: &str) -> Vec<Value> {
    let mut cases: Vec<Value> = serde_json::from_str(include_str!("scores.json")).unwrap();
    cases.retain(|case| case.get(key).is_some());
    assert!(!cases.is_empty());
    cases
}

fn parse<T: DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).unwrap()
}

/// Returns the metrics that have a peer, by their names in the fixture.
fn peers() -> Vec<(String, TextMetric)> {
    let mut metrics = Vec::new();
    let variants = [Rouge::Unigrams, Rouge::Bigrams, Rouge::Lcs, Rouge::SummaryLcs];
    for (name, variant) in ["1", "2", "L", "Lsum"].into_iter().zip(variants) {
        for (suffix, use_stemmer) in [("", false), (" stemmed", true)] {
            let metric = TextMetric::Rouge { variant, use_stemmer };
            metrics.push((format!("rouge{name}{suffix}"), metric));
        }
    }
    for word_order in [0, 2] {
        metrics.push((format!("chrf {word_order}"), TextMetric::Chrf { word_order }));
    }
    for name in ["13a", "zh", "intl", "char", "none"] {
        metrics.push((format!("bleu {name}"), TextMetric::Bleu(parse(&json!(name)))));
    }
    metrics
}

fn value(metric: TextMetric, reply: &str, reference: &str) -> f64 {
    metric.score(reply, &[reference]).unwrap().value
}

/// Adds a row's counts as a file would hold them.
fn push_saved(table: &mut CountTable, counts: &ScoreCounts) -> usize {
    let saved = parse(&json!(counts));
    assert_eq!(*counts, saved);
    table.push(&saved).unwrap()
}

#[track_caller]
fn assert_close(found: f64, expected: &Value, what: &str) {
    let expected = expected.as_f64().unwrap();
    assert!((found - expected).abs() <= 1e-6, "{what}: {found}, expected {expected}");
}

#[test]
fn rows_and_corpora_equal_rouge_score_and_sacrebleu() {
    for case in cases("rows") {
        let rows: Vec<(String, Vec<String>)> = parse(&case["rows"]);
        for (name, metric) in peers() {
            let mut table = CountTable::default();
            let mut counted = Vec::new();
            for (index, (reply, references)) in rows.iter().enumerate() {
                let score = metric.score(reply, references).unwrap();
                let what = format!("{name} of {reply:?} for {references:?}");
                assert_close(score.value, &case["each"][&name][index], &what);
                counted.extend(score.counts.map(|it| push_saved(&mut table, &it)));
            }
            let whole = table.totals(counted).value();
            assert_eq!(whole.is_some(), case["whole"].get(&name).is_some());
            if let Some(whole) = whole {
                assert_close(whole, &case["whole"][&name], &format!("{name} of {}", case["name"]));
            }
        }
    }
}

#[test]
fn label_sets_equal_scikit_learn() {
    fn letters(text: &str) -> Vec<&str> {
        text.split_inclusive(|_| true).collect()
    }
    for case in cases("samples_f1") {
        let expected: Vec<String> = parse(&case["expected"]);
        let answered: Vec<String> = parse(&case["answered"]);
        let mut table = CountTable::default();
        for (index, (answered, expected)) in answered.iter().zip(&expected).enumerate() {
            let score = RowScore::of_labels(&letters(answered), &letters(expected));
            assert_close(score.value, &case["row_f1"][index], "row");
            push_saved(&mut table, &score.counts.unwrap());
        }
        let totals = table.totals(0..expected.len());
        let averages = totals.label_averages().unwrap();
        assert_close(totals.value().unwrap(), &case["micro_f1"], "micro");
        assert_close(averages.macro_f1, &case["macro_f1"], "macro");
        assert_close(averages.samples_f1, &case["samples_f1"], "samples");
        assert_eq!(totals.classes().len(), case["classes"].as_object().unwrap().len());
        for class in totals.classes() {
            let found = [class.precision, class.recall, class.f1, class.support as f64];
            for (index, found) in found.into_iter().enumerate() {
                assert_close(found, &case["classes"][&class.label][index], "class");
            }
        }
    }
}

#[test]
fn rows_that_expect_no_label_are_right_only_without_one() {
    for (answered, f1) in [(&[][..], 1.0), (&["a"][..], 0.0)] {
        let mut table = CountTable::default();
        let row = push_saved(&mut table, &RowScore::of_labels(answered, &[]).counts.unwrap());
        let expected = json!({"micro_f1": f1, "macro_f1": f1, "samples_f1": f1});
        assert_eq!(json!(table.totals([row]).label_averages()), expected);
    }
}

#[test]
fn normalisation_forgives_the_form_of_an_answer() {
    for (reply, reference) in [
        ("The  Eiffel\tTower.", "eiffel tower"),
        ("an apple, a day", "apple day"),
        ("the \"Raven\"", "Raven"),
        ("**Paris**", "`paris`"),
        ("the U.S.", "US"),
        ("COVID-19", "covid19"),
        ("well\u{2011}known", "well-known"),
        ("don’t", "don't"),
        ("(A)", "a."),
        ("−5.", "-5"),
        ("1914–1918", "1914-1918"),
        ("a<b", "a < b"),
        ("50 %", "50%"),
        ("«Москва»!", "москва"),
        ("cafe\u{301}", "CAFÉ"),
        ("ＧＰＵ１２", "gpu12"),
        ("\u{feff}北京 大学。", "北京大学"),
        ("", " \n"),
    ] {
        for metric in [TextMetric::NormalizedMatch, TextMetric::TokenF1] {
            assert_eq!(value(metric, reply, reference), 1.0, "{reply:?} for {reference:?}");
        }
    }
}

#[test]
fn normalisation_keeps_different_answers_apart() {
    let answers = "|A|the|?|!|B|A, B|A C|C|C++|C#|A-|A+|vitamin|vitamin A|5|-5|.5|-.5|5%|$5|€5|-$5|\
        15|1.5|1,5|1/5|1:5|1-5|1..5|1 5|10²|102|a < b|a > b|a = b|a != b|a - b|a * b|a / b|x|-x|\
        温度5度|温度-5度|мой|мои|ที่|ที|👍|👎";
    for reply in answers.split('|') {
        for reference in answers.split('|').filter(|it| *it != reply) {
            for metric in [TextMetric::NormalizedMatch, TextMetric::TokenF1] {
                assert!(value(metric, reply, reference) < 1.0, "{reply:?} for {reference:?}");
            }
        }
    }
}

#[test]
fn token_f1_counts_words_or_characters_of_the_best_reference() {
    let f1 =
        |reply, references: &[&str]| TextMetric::TokenF1.score(reply, references).unwrap().value;
    assert_eq!(f1("the cat cat sat", &["dog", "a cat", "cat sat on mats now"]), 0.5);
    assert_eq!(f1("北京大学", &["北京"]), 2.0 / 3.0);
    assert_eq!(f1("-5", &["5"]), 0.0);
    assert_eq!(f1("sat cat", &["cat sat"]), 1.0);
    assert_eq!(value(TextMetric::NormalizedMatch, "sat cat", "cat sat"), 0.0);
}

#[test]
fn json_fields_are_leaves_with_their_paths() {
    let deep = "[".repeat(100_000);
    for (reply, reference, f1) in [
        (r#"{"b": [1e2, -0.0], "a": 1.0}"#, r#"{"a": 1, "b": [100, 0]}"#, 1.0),
        (r#"{"a": 1, "b": 3, "c": null}"#, r#"{"a": 1, "b": 2}"#, 0.4),
        (r#"{"a": "1", "b": "X"}"#, r#"{"a": 1, "b": "x"}"#, 0.0),
        (r#"{"a": {"b": 1}}"#, r#"{"a.b": 1}"#, 0.0),
        (r#"{"0": 1}"#, "[1]", 0.0),
        ("[1, 3, 2, 4]", "[1, 2, 3, 4]", 0.5),
        ("[9007199254740993, 1.5]", "[9007199254740992, 1.25]", 0.0),
        (r#"{"a": [], "b": {}}"#, r#"{"a": [], "b": []}"#, 0.5),
        ("{}", "{}", 1.0),
        ("{}", r#"{"a": 1}"#, 0.0),
        ("Here:\n```json\n{\"a\": \"```\"}\n```\nDone.", r#"{"a": "```"}"#, 1.0),
        ("```\n[1]", "```JSON\n[1]```", 1.0),
        ("```\n[1] [2]\n```", "[1]", 0.0),
        ("[1] is it", "[1]", 0.0),
        ("{'a': 1}", r#"{"a": 1}"#, 0.0),
        ("```", "null", 0.0),
        (&deep, "[]", 0.0),
    ] {
        assert_eq!(value(TextMetric::JsonFields, reply, reference), f1, "{reply} for {reference}");
    }
}

#[test]
fn faults_of_references_are_errors_whatever_the_reply() {
    for reply in ["{}", "no JSON"] {
        let error = TextMetric::JsonFields.score(reply, &["{}", "{'a': 1}"]).unwrap_err();
        assert!(matches!(error, ReferenceError::NotJson { number: 2, .. }), "{error}");
    }
    assert!(matches!(BLEU.score("a", &[""; 0]), Err(ReferenceError::Missing)));
}

#[test]
fn the_script_of_a_text_suggests_a_tokenizer() {
    for (text, tokenizer) in [
        ("我们在 2024 年用 PyTorch 训练模型。", BleuTokenizer::Zh),
        ("東京大学で勉強する", BleuTokenizer::Char),
        ("ภาษาไทย", BleuTokenizer::Char),
        ("The capital is 北京.", BleuTokenizer::Mteval13a),
        ("Москва 한국어", BleuTokenizer::Mteval13a),
        ("", BleuTokenizer::Mteval13a),
    ] {
        assert_eq!(BleuTokenizer::suited_to(text), tokenizer, "{text}");
    }
}

#[test]
fn counts_have_a_fixed_form_and_impossible_ones_are_refused() {
    let bleu = BLEU.score("a b c", &["a b d e"]).unwrap().counts.unwrap();
    assert_eq!(json!(bleu), json!({"bleu": [3, 4, 2, 1, 0, 0, 3, 2, 1, 0]}));
    let labels = RowScore::of_labels(&["b", "a", "a"], &["a"]).counts.unwrap();
    assert_eq!(json!(labels), json!({"labels": {"right": ["a"], "extra": ["b"]}}));
    let chrf = |word_order| TextMetric::Chrf { word_order }.score("ab", &["a"]).unwrap().counts;
    assert_eq!(json!(chrf(0)), json!({"chrf": ([vec![2, 1, 1], vec![0; 15]].concat())}));

    for counts in [
        json!({"bleu": [3, 4]}),
        json!({"bleu": [3, 4, 4, 1, 0, 0, 3, 2, 1, 0]}),
        json!({"bleu": [0, 4, 2, 1, 0, 0, 3, 2, 1, 0]}),
        json!({"bleu": [3, u64::MAX, 2, 1, 0, 0, 3, 2, 1, 0]}),
        json!({"chrf": []}),
        json!({"chrf": (vec![1; 19])}),
        json!({"chrf": ([2, 1, 2].repeat(6))}),
        json!({"labels": {"right": ["a"], "missed": ["a"]}}),
        json!({"labels": {"wrong": ["a"]}}),
        json!({"meteor": [1]}),
    ] {
        assert!(serde_json::from_value::<ScoreCounts>(counts.clone()).is_err(), "{counts}");
    }
    let mut table = CountTable::default();
    table.push(&chrf(0).unwrap()).unwrap();
    for other in [bleu, labels, chrf(2).unwrap()] {
        assert_eq!(table.push(&other), Err(CountsError::Mixed));
    }
}

fn random_text(random: &mut ChaCha8Rng) -> String {
    let pieces = Vec::from_iter(
        "a|the|Cats|ing| | |\n|-|.|,|*|1|5|é|\u{301}|\u{200b}|я|北|の|น้|ﬁ|İ|😀|\0|```|[|]|\"|&amp;"
            .split('|'),
    );
    (0..random.random_range(0..16)).map(|_| *pieces.choose(random).unwrap()).collect()
}

#[test]
fn scores_stay_in_range_and_the_reference_itself_scores_the_maximum() {
    let mut metrics = vec![TextMetric::NormalizedMatch, TextMetric::TokenF1];
    metrics.extend(peers().into_iter().map(|(_, metric)| metric));
    for seed in 0..150 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let [reply, other] = [(); 2].map(|()| random_text(&mut random));
        // ROUGE-2 needs two words.
        let same = format!("two words {reply}");
        for metric in &metrics {
            let found = value(*metric, &reply, &other);
            assert!((0.0..=metric.maximum()).contains(&found), "seed {seed}, {metric:?}: {found}");
            let found = metric.score(&same, &[&other, &same]).unwrap().value;
            assert_eq!(found, metric.maximum(), "seed {seed}, {metric:?}");
        }
        let object = json!({&other: [&reply, seed], "key": {}});
        let fenced = format!("```json\n{object:#}\n```");
        assert_eq!(value(TextMetric::JsonFields, &fenced, &object.to_string()), 1.0, "seed {seed}");
        assert_eq!(value(TextMetric::JsonFields, &reply, &object.to_string()), 0.0, "seed {seed}");
    }
}

#[test]
fn long_lines_get_their_exact_lcs() {
    let numbers = |step| String::from_iter((0..10_000).step_by(step).map(|it| format!("{it} ")));
    for variant in [Rouge::Lcs, Rouge::SummaryLcs] {
        let metric = TextMetric::Rouge { variant, use_stemmer: false };
        assert_eq!(value(metric, &numbers(2), &numbers(1)), 2.0 / 3.0);
    }
}
