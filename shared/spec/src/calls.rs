//! The one comparison of a model's calls with those that a row expects, for evaluations and rewards.
//!
//! Calls are values: the order of parallel calls and of arguments does not count, and neither does `3` for `3.0`. A
//! row of the Berkeley Function Calling Leaderboard (BFCL) lists the accepted values of each argument instead.

use std::borrow::Cow;

use serde_json::{Map, Number, Value, json};

use crate::literal;

/// Column with BFCL's accepted values: `[{"NAME": {"ARGUMENT": [VALUE, …]}}]`. The value `""` accepts no argument.
pub const GROUND_TRUTH: &str = "ground_truth";
/// Marks that begin calls in the notations of chat templates.
const OPENINGS: [&str; 6] = [
    "<tool_call>",
    "<|tool_call>",
    "[TOOL_CALLS]",
    "<|tool_call_start|>",
    "<function_calls>",
    "to=functions.",
];

type Fields = Map<String, Value>;

/// Calls that a reply must make. The default allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedCalls {
    calls: Vec<ExpectedCall>,
    /// Whether each argument is a list of accepted values.
    has_alternatives: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ExpectedCall {
    name: String,
    arguments: Value,
    /// JSON Schema of the arguments; null if the row has none.
    schema: Value,
}

impl ExpectedCalls {
    /// Reads an `expected` message, a list of messages that begins with it, or a list of calls. The other `columns`
    /// of its row give `tools` and [`GROUND_TRUTH`]. Returns `None` if no call is expected.
    #[must_use]
    pub fn of(expected: &Value, columns: &Fields) -> Option<Self> {
        let tools = column(columns, "tools");
        // In a row without tools, such a text is an answer in JSON.
        let expected = if tools.is_some() { parsed(expected) } else { Cow::Borrowed(expected) };
        Self::read(&expected, tools, column(columns, GROUND_TRUTH))
    }

    /// Does the same for a turn that is not the row's answer, to which alone [`GROUND_TRUTH`] applies.
    #[must_use]
    pub fn of_turn(message: &Value, columns: &Fields) -> Option<Self> {
        Self::read(message, column(columns, "tools"), None)
    }

    fn read(expected: &Value, tools: Option<&Value>, truth: Option<&Value>) -> Option<Self> {
        let message = expected.get(0).filter(|it| it["role"].is_string()).unwrap_or(expected);
        let listed = message.get("tool_calls").unwrap_or(message);
        let exact = listed.as_array()?.iter().map(name_and_arguments).collect::<Option<Vec<_>>>();
        if exact.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }
        let accepted = match &exact {
            Some(_) => truth.and_then(|cell| accepted_calls(&parsed(cell))),
            None => accepted_calls(listed),
        };
        let has_alternatives = accepted.is_some();
        let tools = tools.map(parsed).unwrap_or_default();
        let with_schema = |(name, arguments): (String, Value)| {
            let mut functions = tools.as_array().into_iter().flatten().map(function_of);
            let function = functions.find(|it| it["name"] == name.as_str());
            let schema = function.map(|it| it["parameters"].clone()).unwrap_or_default();
            ExpectedCall { name, arguments, schema }
        };
        let calls = accepted.or(exact)?.into_iter().map(with_schema).collect();
        Some(Self { calls, has_alternatives })
    }

    /// Returns whether a reply with these `calls`, and this `text` beside them, makes each expected call once and no other.
    #[must_use]
    pub fn are_made(&self, calls: &[Value], text: &str) -> bool {
        if calls.len() != self.calls.len() || malformed_calls(text) > 0 {
            return false;
        }
        let Some(made) = calls.iter().map(name_and_arguments).collect::<Option<Vec<_>>>() else {
            return false;
        };
        let fits = |expected: usize, at: usize| {
            let (ExpectedCall { name, arguments, schema }, made) =
                (&self.calls[expected], &made[at]);
            let is_right = if self.has_alternatives { are_accepted } else { is_equal };
            *name == made.0 && is_right(&made.1, arguments, schema)
        };
        let mut partners = vec![None; made.len()];
        (0..made.len())
            .all(|it| find_partner(it, &fits, &mut partners, &mut vec![false; made.len()]))
    }
}

/// Returns the number of calls that are left in the `text` of a reply, because they could not be read.
#[must_use]
pub fn malformed_calls(text: &str) -> usize {
    // Llama 3 writes a call without any mark.
    let is_bare = text.trim_start().starts_with("{\"name\"")
        && ["\"parameters\"", "\"arguments\""].iter().any(|key| text.contains(key))
        && literal::first_value(text).is_err();
    OPENINGS.iter().map(|mark| text.matches(mark).count()).sum::<usize>().max(is_bare.into())
}

/// Returns the calls with the first accepted value of each argument, which training learns; `None` unless the cell has
/// the form of [`GROUND_TRUTH`].
#[must_use]
pub fn first_accepted_calls(cell: &Value) -> Option<Vec<Value>> {
    let call = |(name, fields)| json!({"name": name, "arguments": first_accepted(&fields)});
    Some(accepted_calls(&parsed(cell))?.into_iter().map(call).collect())
}

fn first_accepted(value: &Value) -> Value {
    let first = |(key, all): (&String, &Value)| {
        let all = accepted_values(all);
        // An argument that may be left out is not learned as null.
        let is_optional = all.iter().any(|it| *it == "");
        let value = all.iter().find(|it| **it != "" && !(is_optional && it.is_null()))?;
        Some((key.clone(), first_accepted(value)))
    };
    match (value, alternatives_of(value)) {
        (_, Some(fields)) => fields.iter().filter_map(first).collect::<Fields>().into(),
        (Value::Array(items), _) => items.iter().map(first_accepted).collect(),
        _ => value.clone(),
    }
}

/// Returns the values in the list of an argument. Some rows write `[]` for the one value `[]`.
fn accepted_values(list: &Value) -> &[Value] {
    list.as_array().filter(|all| !all.is_empty()).map_or(std::slice::from_ref(list), Vec::as_slice)
}

/// Returns the value of a cell, which a table holds as text.
fn parsed(cell: &Value) -> Cow<'_, Value> {
    cell.as_str().and_then(|text| literal::parse(text).ok()).map_or(Cow::Borrowed(cell), Cow::Owned)
}

fn column<'a>(columns: &'a Fields, name: &str) -> Option<&'a Value> {
    let mut found = columns.iter().filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    found.find_map(|(_, cell)| (!cell.is_null()).then_some(cell))
}

/// Returns the function of a call or a tool, with or without its envelope.
#[must_use]
pub fn function_of(item: &Value) -> &Value {
    item.get("function").unwrap_or(item)
}

fn name_and_arguments(call: &Value) -> Option<(String, Value)> {
    let function = function_of(call);
    Some((function["name"].as_str()?.to_owned(), parsed(function.get("arguments")?).into_owned()))
}

/// Returns the fields of an object whose values are all lists of accepted values.
fn alternatives_of(value: &Value) -> Option<&Fields> {
    value.as_object().filter(|fields| fields.values().all(Value::is_array))
}

fn accepted_calls(cell: &Value) -> Option<Vec<(String, Value)>> {
    let call = |item: &Value| {
        let (name, fields) = item.as_object().filter(|it| it.len() == 1)?.iter().next()?;
        alternatives_of(fields).map(|_| (name.clone(), fields.clone()))
    };
    cell.as_array().filter(|all| !all.is_empty())?.iter().map(call).collect()
}

/// Gives the call `expected` a made call that `fits`, and moves earlier `partners` if it must (Kuhn's algorithm).
fn find_partner(
    expected: usize,
    fits: &dyn Fn(usize, usize) -> bool,
    partners: &mut [Option<usize>],
    tried: &mut [bool],
) -> bool {
    for made in 0..partners.len() {
        if tried[made] || !fits(expected, made) {
            continue;
        }
        tried[made] = true;
        if partners[made].is_none_or(|other| find_partner(other, fits, partners, tried)) {
            partners[made] = Some(expected);
            return true;
        }
    }
    false
}

/// Compares numbers by their values, and tells apart the 64-bit integers that round to one float.
#[must_use]
pub fn is_same_number(one: &Number, other: &Number) -> bool {
    let whole_part = |it: &Number| it.as_i128().or_else(|| Some(it.as_f64()? as i128));
    one.as_f64() == other.as_f64() && whole_part(one) == whole_part(other)
}

fn is_equal(made: &Value, expected: &Value, schema: &Value) -> bool {
    match (made, expected) {
        (Value::Number(made), Value::Number(expected)) => {
            let lacks_type = schema["type"] == "integer" && made.is_f64() && !expected.is_f64();
            is_same_number(made, expected) && !lacks_type
        }
        (Value::Array(made), Value::Array(expected)) => {
            made.len() == expected.len()
                && made.iter().zip(expected).all(|(a, b)| is_equal(a, b, &schema["items"]))
        }
        (Value::Object(made), Value::Object(expected)) => {
            let is_made = |(key, value): (&String, &Value)| {
                made.get(key).is_some_and(|it| is_equal(it, value, &schema["properties"][key]))
            };
            made.len() == expected.len() && expected.iter().all(is_made)
        }
        _ => made == expected,
    }
}

/// Compares the arguments of a call with BFCL's lists, and requires those that the `schema` does.
fn are_accepted(made: &Value, fields: &Value, schema: &Value) -> bool {
    let mut required =
        schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    required.all(|key| made.get(key).is_some()) && is_accepted(made, fields, schema)
}

/// Compares a value with one of BFCL's accepted values.
fn is_accepted(made: &Value, accepted: &Value, schema: &Value) -> bool {
    match (made, accepted, alternatives_of(accepted)) {
        (Value::Object(made), _, Some(fields)) => {
            let is_made = |(key, all): (&String, &Value)| {
                let mut all = accepted_values(all).iter();
                match made.get(key) {
                    Some(made) => all.any(|it| is_accepted(made, it, &schema["properties"][key])),
                    None => all.any(|it| *it == ""),
                }
            };
            made.keys().all(|key| fields.contains_key(key)) && fields.iter().all(is_made)
        }
        (Value::String(made), Value::String(accepted), _) => folded(made) == folded(accepted),
        (Value::Array(made), Value::Array(accepted), _) => {
            made.len() == accepted.len()
                && made.iter().zip(accepted).all(|(a, b)| is_accepted(a, b, &schema["items"]))
        }
        (Value::Array(made), Value::String(none), _) => made.is_empty() && none.is_empty(),
        _ => is_equal(made, accepted, schema),
    }
}

/// Removes the differences that BFCL ignores in texts, as between `April 1, 2024` and `april 1 2024`.
fn folded(text: &str) -> String {
    text.replace([' ', ',', '.', '/', '-', '_', '*', '^'], "").to_lowercase().replace('\'', "\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calls(arguments: &[&str]) -> Vec<Value> {
        arguments.iter().map(|it| json!({"function": {"name": "f", "arguments": it}})).collect()
    }

    fn columns(more: &Value) -> Fields {
        let schema = json!({"properties": {"n": {"type": "integer"}}, "required": ["n"]});
        let mut columns = more.as_object().unwrap().clone();
        columns.insert(
            "tools".into(),
            json!([{"name": "f", "parameters": schema}]).to_string().into(),
        );
        columns
    }

    #[test]
    fn calls_are_values_in_any_order() {
        let [first, second] = [r#"{"n": 1, "x": [3.0, "a"]}"#, r#"{"n": 2, "x": 3}"#];
        let message = json!({"role": "assistant", "tool_calls": calls(&[first, second])});
        let expected = ExpectedCalls::of(&message, &columns(&json!({}))).unwrap();
        for (made, is_right) in [
            (&[second, first][..], true),
            (&[r#"{"x": [3, "a"], "n": 1}"#, r#"{"n": 2, "x": 3.0}"#], true),
            (&[first, r#"{"n": 2.0, "x": 3}"#], false),
            (&[first, r#"{"n": 2, "x": "3"}"#], false),
            (&[first, r#"{"n": 2, "x": 3, "y": 0}"#], false),
            (&[r#"{"n": 1, "x": ["a", 3]}"#, second], false),
            (&[r#"{"n": 1, "x": [3, "A"]}"#, second], false),
            (&[first, first], false),
            (&[first], false),
            (&[first, second, second], false),
        ] {
            assert_eq!(expected.are_made(&calls(made), "I look."), is_right, "{made:?}");
        }
        assert!(!expected.are_made(&calls(&[first, second]), "<tool_call>{"));
        assert_eq!(ExpectedCalls::of(&json!([message]), &columns(&json!({}))), Some(expected));
    }

    #[test]
    fn other_cells_expect_no_call() {
        for cell in
            [json!("f"), json!([]), json!(["f"]), json!([{"name": "f"}]), json!({"content": "a"})]
        {
            assert_eq!(ExpectedCalls::of(&cell, &Fields::new()), None, "{cell}");
        }
    }

    #[test]
    fn bfcl_accepts_each_listed_value() {
        let truth = json!([
            {"f": {"n": [1, 2], "city": ["", "New York, NY"], "by": ["", {"unit": ["km", ""]}]}},
            {"f": {"n": [1, ""]}},
        ]);
        let taught = first_accepted_calls(&truth).unwrap();
        let arguments = json!({"n": 1, "city": "New York, NY", "by": {"unit": "km"}});
        assert_eq!(taught[0], json!({"name": "f", "arguments": arguments}));
        let columns = columns(&json!({GROUND_TRUTH: truth}));
        let expected = ExpectedCalls::of(&json!({"tool_calls": taught}), &columns).unwrap();
        assert!(expected.are_made(&taught, ""));
        for (made, is_right) in [
            // The first call fits both, so a greedy pairing would fail.
            ([r#"{"n": 1}"#, r#"{"n": 2}"#], true),
            ([r#"{"n": 2, "city": "new york ny", "by": {}}"#, r#"{"n": 1}"#], true),
            ([r#"{"n": 2, "city": "York"}"#, r#"{"n": 1}"#], false),
            ([r#"{"n": 2, "by": {"unit": "m"}}"#, r#"{"n": 1}"#], false),
            ([r#"{"n": 2}"#, "{}"], false),
        ] {
            assert_eq!(expected.are_made(&calls(&made), ""), is_right, "{made:?}");
        }
        assert_eq!(ExpectedCalls::of(&columns[GROUND_TRUTH], &columns), Some(expected));
    }

    #[test]
    fn what_bfcl_teaches_has_no_optional_null_and_is_right() {
        let truth = json!([{"f": {"a": ["", null], "b": [null], "c": []}}]);
        let taught = first_accepted_calls(&truth).unwrap();
        assert_eq!(taught[0]["arguments"], json!({"b": null, "c": []}));
        assert!(ExpectedCalls::of(&truth, &Fields::new()).unwrap().are_made(&taught, ""));
    }

    #[test]
    fn marks_and_bare_calls_that_are_left_in_a_text_are_malformed() {
        let texts = [
            "It is 3.",
            r#"{"name": "Ann"}"#,
            r#"{"name": "f", "parameters": {"#,
            "<tool_call>{<tool_call>",
        ];
        assert_eq!(texts.map(malformed_calls), [0, 0, 1, 2]);
    }
}
