//! Scorers that compare a reply with references. `fleetune_analysis` tests their arithmetic.

use fleetune_spec::recipe::settings::text_score::TextMeasure;
use fleetune_spec::recipe::validate::scorers::ScorerList;
use fleetune_spec::{AnswerParts, RewardRequest};
use serde_json::{Value, json};

use super::request;
use crate::text_scores::{LCS_BYTES_MAX, text_scores};

fn of_request(entry: &Value, asked: &RewardRequest, cell: &Value) -> Result<Option<f64>, String> {
    let list = ScorerList::read(vec![entry.clone()]).unwrap();
    let scorer = &list.scorers()[0];
    let text = scorer.text_score().unwrap();
    let input = RewardRequest { expected: vec![cell.clone()], ..asked.clone() };
    let scores = text_scores(&scorer.title(), text, &input);
    let score = scores.map_err(|error| error.to_string())?.remove(0);
    let has_counts = matches!(
        text.measure,
        TextMeasure::Chrf { .. } | TextMeasure::Bleu { .. } | TextMeasure::LabelF1
    );
    assert!(score.iter().all(|it| it.counts.is_some() == has_counts), "{entry}");
    Ok(score.map(|it| (it.value * 1e4).round() / 1e4))
}

fn score(entry: &Value, reply: &str, expected: &Value) -> Result<Option<f64>, String> {
    let columns = json!({"meta": {"gold": ["x", "b a"]}, "blank": " ", "answer": "an input"});
    of_request(entry, &request(&[reply], &columns), expected)
}

#[test]
fn each_kind_and_option_reaches_its_metric() {
    for (entry, reply, expected, value) in [
        (json!("normalized_match"), "The Cat!", json!(["dog", "cat"]), 1.0),
        (json!("normalized_match"), "1.0", json!(1), 1.0),
        (json!("token_f1"), "1", json!("1.00"), 1.0),
        (json!("token_f1"), "1.0 kg", json!("1.0"), 0.6667),
        (json!("rouge1"), "c b a", json!("a b c"), 1.0),
        (json!("rouge2"), "a b d", json!("a b c"), 0.5),
        (json!("rougeL"), "b\na", json!("a\nb"), 0.5),
        (json!("rougeLsum"), "b\na", json!("a\nb"), 1.0),
        (json!("rouge1"), "running", json!("runs"), 0.0),
        (json!({"rouge1": {"use_stemmer": true}}), "running", json!("runs"), 1.0),
        (json!("chrf"), "ab cd", json!("a bcd"), 100.0),
        (json!("bleu"), "a b c", json!("a b c"), 100.0),
        (json!("bleu"), "你好 吗", json!("你 好吗"), 0.0),
        (json!({"bleu": {"tokenize": "zh"}}), "你好 吗", json!("你 好吗"), 100.0),
        (json!("json_fields"), r#"{"a": 1, "b": 3}"#, json!({"a": 1, "b": 2}), 0.5),
        (json!("json_fields"), r#"{"a": 1}"#, json!(["{\"a\": 2}", "{\"a\": 1}"]), 1.0),
        (json!("json_fields"), r#"["x", "z"]"#, json!(["x", "y"]), 0.5),
        (json!("json_fields"), "[]", json!([]), 1.0),
        (json!("label_f1"), "love,1.0", json!("1, joy"), 0.5),
        (json!("label_f1"), "joy", json!(["joy", "love"]), 0.6667),
        (json!("label_f1"), "(none)", json!([]), 1.0),
        (json!({"rouge1": "Meta.gold"}), "a b", json!("other"), 1.0),
    ] {
        assert_eq!(score(&entry, reply, &expected), Ok(Some(value)), "{entry}: {reply}");
    }
    let with_words = score(&json!({"chrf": {"word_order": 2}}), "ab cd", &json!("a bcd"));
    assert!(with_words.unwrap().unwrap() < 100.0);
    for name in TextMeasure::TOKENIZERS {
        assert_eq!(score(&json!({"bleu": {"tokenize": name}}), "a", &json!("a")), Ok(Some(100.0)));
    }
}

#[test]
fn a_row_without_a_reference_has_no_score() {
    for kind in ["token_f1", "bleu", "json_fields", "label_f1"] {
        assert_eq!(score(&json!(kind), "an input", &Value::Null), Ok(None), "{kind}");
        assert_eq!(score(&json!({kind: "blank"}), "1", &json!("1")), Ok(None), "{kind}");
    }
}

#[test]
fn reasoning_is_not_scored() {
    let mut asked = request(&["<think>no</think>yes"], &json!({}));
    let mut parts = AnswerParts::default();
    parts.reply = "yes".into();
    asked.answers[0].parts = Some(parts);
    assert_eq!(of_request(&json!("chrf"), &asked, &json!("yes")), Ok(Some(100.0)));
}

#[test]
fn unusable_references_are_refused_and_a_long_reply_is_cut() {
    let long = format!("a{} b", "é".repeat(LCS_BYTES_MAX / 2));
    for (entry, expected, part) in [
        (json!({"bleu": "gold"}), Value::Null, "scorer `bleu`: the data has no column `gold`"),
        (json!({"chrf": "meta"}), Value::Null, "the column `meta` has nested values"),
        (json!("label_f1"), json!("['a'"), "the expected reply begins as a list"),
        (json!("json_fields"), json!("{a"), "is not JSON"),
        (json!("rougeLsum"), json!(long), "expected at most 65536"),
    ] {
        let error = score(&entry, "", &expected).unwrap_err();
        assert!(error.contains(part), "{entry}: {error}");
    }
    assert_eq!(score(&json!("rougeL"), &long, &json!("b")), Ok(Some(0.0)));
    assert_eq!(score(&json!("rouge1"), &long, &json!("b")), Ok(Some(0.6667)));
}
