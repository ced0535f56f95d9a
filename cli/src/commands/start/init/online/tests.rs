use serde_json::{Value, json};

use super::super::column_args::ColumnArgs;
use super::super::table::Table;
use super::reward::{Checkable, table_of};
use super::*;

fn replies(texts: &[&str]) -> Vec<ExpectedReply> {
    let reply = |text: &&str| ExpectedReply { column: Some("result".into()), reply: json!(text) };
    texts.iter().map(reply).collect()
}

/// Returns the kind of the answers, their reward, and the warning about them.
fn checked(texts: &[&str]) -> Result<(Checkable, Value, Option<Notice>), Failure> {
    let replies = replies(texts);
    let table = table_of(&replies, None);
    let check = Check::of(&table, &replies, None)?;
    Ok((check.answers, check.entry.clone(), check.unscored_warning(texts.len())))
}

#[test]
fn the_answers_decide_the_reward() {
    let number = json!({"numeric": {"column": "result"}});
    let boxed = json!({"numeric": {"column": "result", "extract": "boxed"}});
    let words = json!("normalized_match");
    for (texts, answers, entry) in [
        (&["12", "-3.5", "$1,200"][..], Checkable::Numbers, &number),
        (&["She has 3 and buys 4 more.\n#### 7"], Checkable::Numbers, &number),
        (&["1", "2"].repeat(10), Checkable::Numbers, &number),
        (&["12", r"x^2+1", r"\frac{\pi}{2}", "Evelyn"], Checkable::Math, &boxed),
        (&[r"Both roots are real, so we get $\boxed{(1, 2)}$."], Checkable::Math, &boxed),
        (&["yes", "no"].repeat(10), Checkable::Labels, &words),
        (&["12", "lamp", "New York"], Checkable::ShortTexts, &words),
        (&["2021-03-04", "1999-12-31"], Checkable::ShortTexts, &words),
        (&[r#"{"a": 1}"#, r#"{"a": 2}"#], Checkable::Json, &json!("json_fields")),
    ] {
        assert_eq!(checked(texts).unwrap(), (answers, entry.clone(), None), "{texts:?}");
    }
}

#[test]
fn answers_that_no_reward_can_check_are_refused() {
    for (text, why) in [
        ("The printer jams whenever it gets thick paper.", "the answers are free text"),
        ("SELECT name FROM shops", "the answers are code"),
        (" ", "the rows have no answers"),
    ] {
        let refused = format!("{:?}", checked(&[text]).unwrap_err());
        assert!(refused.contains(why) && refused.contains("FILE.py:FUNCTION"), "{refused}");
    }
}

#[test]
fn rows_without_a_result_are_counted() {
    let solutions = Vec::from_iter((0..18).map(|n| format!("Add one to the number.\n#### {n}")));
    let mut texts = Vec::from_iter(solutions.iter().map(String::as_str));
    texts.extend(["", "There is no way to tell."]);
    let (answers, _, warning) = checked(&texts).unwrap();
    assert_eq!(answers, Checkable::Numbers);
    assert!(warning.unwrap().to_string().contains("2 of 20 rows have no answer"));
}

#[test]
fn a_completion_has_room_for_reasoning_and_results_within_half_of_the_context() {
    let short = Needs { answer_tokens: Some(6), ..Needs::default() };
    let all = Needs { reasons: true, iterations: Some(2), ..short };
    assert_eq!([short, Needs::default()].map(|it| it.limit(8192).0), [32, 512]);
    let comment = "32 for the reply, 1024 for reasoning, 256 for calls and results";
    assert_eq!(all.limit(8192), (1312, comment.into()));
    assert_eq!(all.limit(2048).0, 1024);
    let observed = Needs { has_environment: true, ..short };
    assert_eq!(
        observed.limit(8192),
        (288, "32 for the reply, 256 for the text from `reset`".into())
    );
}

/// Returns the roles of a row's columns and its `completion_template`; `None` if it is a row of a table.
fn read(row: Value, has_rewards: bool) -> Option<(String, Option<Value>)> {
    let mut table = Table::default();
    table.add(row.as_object().unwrap().clone());
    let (args, given) = (ColumnArgs::default(), RecipeKeys::default());
    let choice = columns::choice(&table, &args, &given, has_rewards).unwrap()?;
    let roles = Vec::from_iter(choice.columns.iter().map(|it| it.role.key())).join(" ");
    Some((roles, choice.keys.first().map(|(_, template, _)| template.clone())))
}

#[test]
fn prompts_as_messages_stay_as_they_are_and_get_the_shortest_answer() {
    let turn = |role| json!([{"role": role, "content": "2"}]);
    let ask = turn("user");
    for (row, roles, template) in [
        (json!({"prompt": ask, "answer": "2", "id": 7}), "prompt answer left_out", None),
        (json!({"prompt": ask, "solution": "so 2", "answer": "2"}), "prompt left_out answer", None),
        (json!({"prompt": ask, "solution": "2"}), "prompt answer", Some("{{ solution }}")),
        (
            json!({"prompt": ask, "completion": turn("assistant")}),
            "prompt answer",
            Some("{{ completion[-1].content }}"),
        ),
        (json!({"messages": ask, "label": "sums"}), "conversation left_out", None),
        (json!({"messages": ask, "answer": "2"}), "conversation answer", Some("{{ answer }}")),
    ] {
        assert_eq!(read(row, false), Some((roles.into(), template.map(Value::from))));
    }
}

#[test]
fn a_question_needs_no_answer_if_the_user_has_a_reward() {
    let row = json!({"question": "Why?", "topic": "life"});
    assert_eq!(read(row.clone(), false), None);
    assert_eq!(read(row, true), Some(("prompt left_out".into(), None)));
}
