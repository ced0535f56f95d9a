use std::time::Duration;

use super::*;
use crate::recipe::reward::{Builtin, External, Target};
use crate::recipe::settings::encoder_score::EncoderMeasure;
use crate::recipe::settings::scorer::ScorerKind;
use crate::recipe::settings::text_score::{RougeUnit, TextMeasure, TextScore};

fn read_under(rules: Rules, list: &str) -> Result<Vec<Scorer>, RecipeError> {
    rewards(rules, &RecipeKeys::read(&format!("task: grpo\nrewards: {list}"))?)
}

fn read(list: &str) -> Vec<Scorer> {
    read_under(Rules::Enforced, list).unwrap()
}

#[test]
fn options_stand_inside_the_key_or_beside_it() {
    let kind = ScorerKind::Builtin(Builtin::Regex("a+".into()));
    let expected = [Scorer { name: "x".into(), weight: 0.2, kind, role: ScorerRole::Reward }];
    assert_eq!(read("[{regex: {pattern: a+, name: x, weight: 0.2}}]"), expected);
    assert_eq!(read("[{name: x, regex: a+, weight: 0.2}]"), expected);
    assert_eq!(read("[json]"), read("[{json: }]"));
    assert_eq!(read("[{model: 'job:7', weight: 2}]")[0].model(), Some("job:7"));
}

#[test]
fn text_scores_have_their_usual_name_in_any_spelling() {
    let rewards = read(
        "[rouge_l, {ROUGE-Lsum: Gold, use_stemmer: true}, normalised_match, chrF, \
         {sacrebleu: {tokenize: none}}, {RougeL: {column: a}}]",
    );
    let names = Vec::from_iter(rewards.iter().map(|it| it.name.as_str()));
    assert_eq!(names, ["rougeL", "rougeLsum", "normalized_match", "chrf", "bleu", "rougeL_2"]);
    let measure = TextMeasure::Rouge { unit: RougeUnit::SummaryLcs, use_stemmer: true };
    assert_eq!(rewards[1].text_score(), Some(&TextScore { measure, column: Some("Gold".into()) }));
    let measure = TextMeasure::Bleu { tokenize: Some("none") };
    assert_eq!(rewards[4].text_score(), Some(&TextScore { measure, column: None }));
    assert!(rewards.iter().all(|it| it.is_builtin()));
}

#[test]
fn a_label_or_a_similarity_names_an_encoder() {
    let rewards = read("[{model: a, label: 1, with_prompt: true}, {similarity: b, column: gold}]");
    let measure = EncoderMeasure::Label {
        label: "1".into(),
        text: crate::recipe::settings::encoder_score::ClassifiedText::Joined,
    };
    assert_eq!(rewards[0].encoder().unwrap().measure, measure);
    assert_eq!(rewards[1].encoder().unwrap().model, "b");
    assert_eq!(rewards[1].text_score().unwrap().column.as_deref(), Some("gold"));
    assert!(rewards.iter().all(|it| it.travels() && it.model().is_none() && !it.is_builtin()));
}

#[test]
fn programs_and_servers_have_a_timeout() {
    let external = |list| read(list)[0].external().unwrap().clone();
    let target = Target::Command(vec!["a".to_owned(), "b".to_owned()].into());
    assert_eq!(
        external("[{command: [a, b]}]"),
        External { target, timeout: Duration::from_secs(60) }
    );
    for (list, ms) in [
        ("[{command: [a], timeout: 5m}]", 300_000),
        ("[{command: {args: [a], timeout: 1.5}}]", 1500),
        ("[{http: {url: 'http://[::1]:9/a?b=c@d', timeout: 250ms}}]", 250),
        ("[{http: 'https://me:pw@judge.example'}]", 60_000),
    ] {
        assert_eq!(external(list).timeout, Duration::from_millis(ms), "{list}");
    }
}

#[test]
fn names_are_unique_and_reward_weights_apply() {
    let rewards = read(
        "[json, {json: {weight: 9}}, {regex: a, name: json_2}, get_repetition_penalty_reward, \
         {command: [python3, reward.py, 'mine.py:brief']}]\nreward_weights: [1, 2, 3, 4, -5]",
    );
    let found: Vec<_> =
        rewards.iter().map(|reward| (reward.name.as_str(), reward.weight)).collect();
    let repetition = ("repetition_penalty_reward", 4.0);
    assert_eq!(
        found,
        [("json", 1.0), ("json_3", 2.0), ("json_2", 3.0), repetition, ("brief", -5.0)]
    );
}

#[test]
fn errors_name_the_entry_and_the_remedy() {
    let many = format!("[{}]", ["json"; 33].join(","));
    for (list, part) in [
        ("[]", "`rewards` is missing"),
        (&many, "a list of 33, expected at most 32"),
        ("[json, {weight: 2, regexp: a}]", "did you mean `regex`?"),
        ("[{weight: 2}]", "`rewards[0]` is without a kind, expected one of exact_match,"),
        ("[3]", "`rewards[0]` is 3"),
        ("[{json: , regex: a}]", "both `json` and `regex`"),
        ("[{exact_match: {colum: a}}]", "did you mean `column`?"),
        ("[{regex: {patern: a}}]", "did you mean `pattern`?"),
        ("[json, regex]", "`rewards[1].regex.pattern` is missing"),
        ("[{regex: '('}]", "a regular expression in Python's syntax"),
        ("[{regex: {pattern: a, weight: 1}, weight: 2}]", "set twice"),
        ("[{numeric: {extract: last}}]", "last_number, boxed or"),
        ("[{length: {max: 8, soft: 9}}]", "`rewards[0].length.soft` is 9, expected 0 to 8"),
        ("[ROUGE]", "is `rouge`, expected one of rouge1, rouge2, rougeL, rougeLsum"),
        ("[{f1: , weight: 2}]", "`token_f1` for the words"),
        ("[chrF++]", "`chrf: {word_order: 2}`"),
        ("[{chrf: {word_order: 3}}]", "0 to 2"),
        ("[{bleu: {tokenize: ja-mecab}}]", "one of 13a, intl, zh, char, none"),
        ("[{bleu: {tokenizer: zh}}]", "did you mean `tokenize`?"),
        ("[{repetition: {penalty: 1}}]", "penalty` is 1"),
        ("[{json: schema.json}]", "written into the recipe"),
        ("[{json: , name: a/b}]", "A-Z a-z 0-9"),
        ("[similarity]", "such as `similarity: sentence-transformers/"),
        ("[{model: a, lable: b}]", "did you mean `label`?"),
        ("[{model: {path: a}}]", "such as `model: job:7`"),
        ("[{python: 'a.py:f', files: a.db}]", "[shop.sqlite, tables/]"),
        ("[{python: 'a.py:f', files: ['']}]", "paths of files and folders"),
        ("[{command: []}]", "[python3, score.py]"),
        ("[{command: python3 a.py}]", "a list of texts"),
        ("[{command: [sh, \"a\\nb\"]}]", "without line breaks"),
        ("[{command: [a], timeout: soon}]", "such as 30s"),
        ("[{command: [a], timeout: 2h}]", "1ms to 1h"),
        ("[{http: 'ftp://me:secret@a'}]", "is invalid, expected a URL"),
        ("[{http: 'http://a\\@b/'}]", "is invalid"),
        ("[{http: 'http://a@b@c/'}]", "is invalid"),
        ("[json]\nreward_weights: [1, 2]", "one for each of `rewards`"),
    ] {
        let error = read_under(Rules::Enforced, list).unwrap_err().to_string();
        assert!(error.contains(part) && !error.contains("secret"), "{list}: {error}");
    }
}

#[test]
fn a_stored_recipe_may_break_the_rules() {
    let list = "[{regex: '(', later: 1}, {length: {max: 8, soft: 9}}]\nreward_weights: [3]";
    let rewards = read_under(Rules::Waived, list).unwrap();
    assert_eq!(rewards.iter().map(|reward| reward.weight).collect::<Vec<_>>(), [3.0, 1.0]);
}
