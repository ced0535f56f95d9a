//! Pairing of tool results with their calls. Clients send results as they finish, but most chat
//! templates print no ids, so a model can pair them only by their order.

use std::collections::HashMap;

use serde_json::Value;

use super::conversation::{Message, Role};

/// Puts each run of results into the order of the calls before it.
pub(super) fn order_results(messages: &mut Vec<Message>) {
    let mut rest = std::mem::take(messages).into_iter().peekable();
    while let Some(message) = rest.next() {
        messages.push(message);
        let results =
            Vec::from_iter(std::iter::from_fn(|| rest.next_if(|it| it.role == Role::Tool)));
        if results.is_empty() {
            continue;
        }
        let start = messages.iter().rposition(|it| it.role != Role::Assistant);
        let turn = &messages[start.map_or(0, |at| at + 1)..];
        let calls = turn.iter().filter_map(|it| it.value.get("tool_calls")?.as_array()).flatten();
        let ordered = in_order_of(&Vec::from_iter(calls), results);
        messages.extend(ordered);
    }
}

/// Gives each result to the first open call with its `tool_call_id`, or else with its `name`, or else
/// to the first that is left. A call without a result gets an empty one if a later call has one.
fn in_order_of(calls: &[&Value], results: Vec<Message>) -> Vec<Message> {
    let mut paired: Vec<Option<Message>> = vec![None; calls.len()];
    let ids = calls.iter().map(|call| &call["id"]);
    let results = pair_by("tool_call_id", ids.collect(), results, &mut paired);
    let names = calls.iter().map(|&call| &call.get("function").unwrap_or(call)["name"]);
    let mut results = pair_by("name", names.collect(), results, &mut paired).into_iter();
    for place in paired.iter_mut().filter(|place| place.is_none()) {
        *place = results.next();
    }
    paired.truncate(paired.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
    let filled =
        paired.into_iter().zip(calls).map(|(it, call)| it.unwrap_or_else(|| empty_result(call)));
    filled.chain(results).collect()
}

/// Moves each result to the first open call whose value equals its `key`. Returns the other results.
fn pair_by(
    key: &str,
    of_calls: Vec<&Value>,
    results: Vec<Message>,
    paired: &mut [Option<Message>],
) -> Vec<Message> {
    let mut open: HashMap<String, Vec<usize>> = HashMap::new();
    for (at, value) in of_calls.into_iter().enumerate().rev() {
        if paired[at].is_none() {
            open.entry(value.to_string()).or_default().push(at);
        }
    }
    let mut others = Vec::new();
    for result in results {
        match result.value.get(key).and_then(|value| open.get_mut(&value.to_string())?.pop()) {
            Some(at) => paired[at] = Some(result),
            None => others.push(result),
        }
    }
    others
}

/// Gives each call the first result with its id, or else the first that is left.
/// There must be a result for each call.
pub(super) fn paired_by_first_id(calls: &[Value], mut results: Vec<Message>) -> Vec<Message> {
    let take = |call: &Value| {
        let own = results.iter().position(|it| it.value.get("tool_call_id") == call.get("id"));
        results.remove(own.unwrap_or(0))
    };
    calls.iter().map(take).collect()
}

fn empty_result(call: &Value) -> Message {
    let mut result = Message { number: Some(0), ..Message::new(Role::Tool, "") };
    if !call["id"].is_null() {
        result.value.insert("tool_call_id".into(), call["id"].clone());
    }
    result
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the texts of the results after ordering. A call is an id and a name.
    fn ordered(turns: &[&[(&str, &str)]], results: &[(&str, &str, &str)]) -> Vec<String> {
        let call = |(id, name): &(&str, &str)| json!({"id": id, "function": {"name": name}});
        let turns = turns.iter().map(
            |calls| json!({"role": "assistant", "tool_calls": Vec::from_iter(calls.iter().map(call))}),
        );
        let results = results.iter().map(|(key, value, text)| {
            Value::from_iter([("role", "tool"), ("content", *text), (*key, *value)])
        });
        let mut messages =
            Vec::from_iter(turns.chain(results).map(|it| Message::read(&it).unwrap()));
        order_results(&mut messages);
        messages.iter().filter_map(Message::content).map(str::to_owned).collect()
    }

    #[test]
    fn a_result_finds_its_call_by_id_then_by_name_then_by_order() {
        const ID: &str = "tool_call_id";
        let calls = [("a", "f"), ("b", "f"), ("c", "g")];
        for results in [
            [(ID, "c", "3"), (ID, "a", "1"), (ID, "b", "2")],
            [("name", "g", "3"), ("name", "f", "1"), ("name", "f", "2")],
            [("name", "f", "2"), ("other", "", "3"), (ID, "a", "1")],
            [(ID, "x", "1"), (ID, "y", "2"), (ID, "z", "3")],
        ] {
            assert_eq!(ordered(&[&calls], &results), ["1", "2", "3"]);
            assert_eq!(ordered(&[&calls[..1], &calls[1..]], &results), ["1", "2", "3"]);
        }
        let twice = [(ID, "a", "1"), (ID, "a", "2")];
        assert_eq!(ordered(&[&[("a", "f"), ("a", "g")]], &twice), ["1", "2"]);
        assert_eq!(ordered(&[&calls[..1]], &twice), ["1", "2"]);
        assert_eq!(ordered(&[&calls], &[(ID, "b", "2")]), ["", "2"]);
    }

    #[test]
    fn a_release_pairs_by_id_or_else_takes_the_first_result() {
        let result =
            |id| Message::read(&json!({"role": "tool", "tool_call_id": id, "content": id}));
        let results = ["c", "b", "a"].map(|id| result(id).unwrap());
        let calls = ["a", "x", "c"].map(|id| json!({"id": id}));
        let paired = paired_by_first_id(&calls, results.into());
        assert_eq!(Vec::from_iter(paired.iter().filter_map(Message::content)), ["a", "c", "b"]);
    }
}
