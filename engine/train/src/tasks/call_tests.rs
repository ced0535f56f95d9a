//! Evaluations of conversations with calls.

use fleetune_data::{Markup, Reply};
use fleetune_shared::recipe::Prompting;
use serde_json::{Value, json};

use super::item::Item;
use super::options::EvalOptions;
use super::read::TaskSet;
use super::verdict::Verdict;

fn calling(hour: f64) -> Value {
    let call = json!({"function": {"name": "tide", "arguments": {"hour": hour}}});
    json!({"role": "assistant", "content": "I look.", "tool_calls": [call]})
}

/// Returns the tasks of two rows, each with two rounds of calls and the `last` reply.
fn tasks(last: &str, limit: Option<usize>) -> (TaskSet, Vec<Item>) {
    let row = |question: &str| {
        let said = |role, text| json!({"role": role, "content": text});
        let [asked, result] = [said("user", question), said("tool", "3")];
        json!({"messages": [asked, calling(1.0), result, calling(2.0), result, said("assistant", last)]})
    };
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    std::fs::write(&path, format!("{}\n{}\n", row("Brest?"), row("Cork?"))).unwrap();
    let options = EvalOptions { limit, ..EvalOptions::default() };
    let set = TaskSet::preview(&path, &Prompting::default(), &options).unwrap();
    let items = set.items().unwrap();
    (set, items)
}

#[test]
fn a_conversation_is_asked_at_each_call_and_for_a_short_answer() {
    let (set, items) = tasks("3", Some(1));
    assert_eq!(Vec::from_iter(items.iter().map(Item::is_judged)), [true; 3]);
    assert_eq!((set.reached_limit(), set.positions_of(|_| true).len()), (Some(1), 1));
    let hashes = std::collections::BTreeSet::from_iter(items.iter().map(|it| &it.hash));
    assert_eq!(hashes.len(), 3);
    let mut message = calling(2.0);
    message["tool_calls"][0]["function"]["arguments"]["hour"] = 2.into();
    message["content"] = "".into();
    let reply = Reply::of_message(&message, Markup::default());
    let is_right = |item: &Item| {
        let expected = (item.expected.as_ref().unwrap(), item.calls.as_ref());
        Verdict::of(expected, &reply, Markup::default(), &|it| Ok(it.into())).unwrap().is_correct
    };
    assert_eq!(Vec::from_iter(items.iter().map(is_right)), [false, true, false]);
}

#[test]
fn sentences_beside_calls_count_only_for_the_loss() {
    let (set, items) = tasks("It is 3 m.", None);
    assert_eq!(Vec::from_iter(items.iter().map(Item::is_judged)), [true, true, false].repeat(2));
    assert!(items[2].has_loss() && set.notes().join("\n").contains("end in sentences"));
}

#[test]
fn verdicts_on_rows_of_bfcl_are_those_of_its_checker() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/fixtures/bfcl/verdicts.jsonl");
    let set = TaskSet::preview(&path, &Prompting::default(), &EvalOptions::default()).unwrap();
    let call = |it: &Value| {
        let (name, arguments) = it.as_object().unwrap().iter().next().unwrap();
        json!({"name": name, "arguments": arguments})
    };
    let (mut verdicts, mut differing) = (0, Vec::new());
    for Item { calls, columns, .. } in set.items().unwrap() {
        for verdict in columns["verdicts"].as_array().unwrap() {
            let made = Vec::from_iter(verdict[0].as_array().unwrap().iter().map(call));
            verdicts += 1;
            if calls.as_ref().unwrap().are_made(&made, "") != verdict[1] {
                differing.push(format!("{} {verdict} {}", columns["id"], columns["ground_truth"]));
            }
        }
    }
    assert!(verdicts > 500 && differing.is_empty(), "of {verdicts}: {differing:#?}");
}

#[test]
fn a_row_with_tools_and_no_call_expects_that_none_is_made() {
    let row = |answer: Value| json!({"messages": [{"role": "user", "content": "Brest?"}, answer], "tools": [{"name": "tide"}]});
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("rows.jsonl");
    let declining = row(json!({"role": "assistant", "content": "I cannot tell."}));
    std::fs::write(&path, format!("{}\n{declining}\n", row(calling(1.0)))).unwrap();
    let items = TaskSet::preview(&path, &Prompting::default(), &EvalOptions::default())
        .unwrap()
        .items()
        .unwrap();
    let (calls, made) = (items[1].calls.as_ref().unwrap(), calling(1.0));
    assert!(items[1].is_judged() && calls.are_made(&[], "No."));
    assert!(!calls.are_made(made["tool_calls"].as_array().unwrap(), ""));
}

#[test]
fn an_empty_list_of_calls_expects_that_none_is_made() {
    let row =
        |answers: &str| json!({"query": "Brest?", "answers": answers, "tools": [{"name": "tide"}]});
    let said = |text: &str| {
        let messages =
            json!([{"role": "user", "content": "Cork?"}, {"role": "assistant", "content": text}]);
        json!({"messages": messages, "tools": [{"name": "tide"}]})
    };
    let (call, declining) = (row(r#"[{"name": "tide", "arguments": {}}]"#), [true, false, true]);
    // For each row: whether it is judged, has a loss, and is right without a call.
    for (rows, expected) in [
        ([call.clone(), row("[]")], vec![[true, true, false], declining]),
        (
            [json!({"question": "Why?", "answer": "So"}), row("[]")],
            vec![[true, false, false], declining],
        ),
        ([said("It is high today."), row("[]")], vec![[false, true, false], declining]),
        ([call, said("")], vec![[true, true, false]]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows.jsonl");
        std::fs::write(&path, format!("{}\n{}\n", rows[0], rows[1])).unwrap();
        let set = TaskSet::preview(&path, &Prompting::default(), &EvalOptions::default()).unwrap();
        let facts = |it: &Item| [it.is_judged(), it.has_loss(), it.only_declines()];
        assert_eq!(Vec::from_iter(set.items().unwrap().iter().map(facts)), expected, "{}", rows[0]);
    }
}

#[test]
fn a_call_that_stays_text_is_never_taken_for_declining() {
    let said = |role, text| json!({"role": role, "content": text});
    let tagged =
        "<tool_call>{\"name\": \"tide\", \"arguments\": {}}</tool_call> I will look that up.";
    // Tags stay text in a row without tools.
    for (call, tools, is_judged) in [
        ("Action: tide\nAction Input: Brest.", json!([{"name": "tide"}]), false),
        (tagged, json!(null), true),
    ] {
        let [asked, call] = [said("user", "Brest?"), said("assistant", call)];
        let whole = json!([asked, call, said("tool", "3"), said("assistant", "It is 3 m.")]);
        let rows = [whole, json!([asked, call])].map(|it| json!({"messages": it, "tools": tools}));
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows.jsonl");
        std::fs::write(&path, format!("{}\n{}\n", rows[0], rows[1])).unwrap();
        let set = TaskSet::preview(&path, &Prompting::default(), &EvalOptions::default()).unwrap();
        let last = set.items().unwrap().pop().unwrap();
        assert_eq!((last.is_judged(), last.calls), (is_judged, None), "{call}");
    }
}

#[test]
fn a_row_is_trained_if_one_of_its_turns_is() {
    let (set, items) = tasks("3", None);
    let second_turn = items[4].prompt_id.unwrap().written;
    assert_eq!(set.positions_of(|id| id == second_turn), [1].into());
}
